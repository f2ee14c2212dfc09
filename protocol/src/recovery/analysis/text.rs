//! Formats an analysis as a short report: what a crash costs, which roles restart, and what to change.

use std::fmt::Write as _;

use super::named::{NamedAdvice, NamedAnalysis, NamedCost, NamedEffect, NamedRole};
use crate::graph::cells;
use crate::network::{declared_name, folded};

/// From this share of repeated work upwards, the gain is negligible.
const NO_GAIN_THRESHOLD: f64 = 0.95;
/// Up to this many crash points get a row each; with more, there is one row per role.
const MAX_STATE_ROWS: usize = 16;

pub fn analysis_text(analysis: &NamedAnalysis) -> String {
    let NamedAnalysis { protocol, unit, longest_run, cost, roles, advice } = analysis;
    let (redone, all) = (work(cost.redone, unit), work(cost.restarting_all, unit));
    let (restarted, count) = (cost.restarted, roles.len());
    let mut text =
        format!("{protocol}: a crash restarts {restarted:.1} of {count} roles on average, and {redone} are repeated\n");
    let _ = match cost.share {
        Some(share) if share < NO_GAIN_THRESHOLD => {
            writeln!(text, "restarting all would repeat {all}: this is {} of it\n", percent(share))
        }
        _ => writeln!(text, "no gain over restarting all, which would repeat {all}\n"),
    };
    text.push_str(&columns(&rows(analysis)));
    text.push('\n');
    text.push_str(&advice.as_ref().map_or_else(
        || "no single change of the deployment would help much\n".to_owned(),
        |advice| advice_text(advice, unit),
    ));
    if has_row_per_state(analysis) {
        text.push_str(
            "a role's state is shown as its next interactions, as `protocol graph` numbers them; `in 70 %` is the \
             share of its crashes in that state\n",
        );
    }
    let _ = writeln!(text, "estimated by crashing every role throughout simulated runs of up to {longest_run} events");
    text
}

fn advice_text(advice: &NamedAdvice, unit: &str) -> String {
    let role = match &advice.role {
        Some(role) if advice.key.contains("replay") => format!(" for {role}, if its worker is deterministic"),
        Some(role) if advice.with_other_roles => format!(" for {role} and every other role in mode `restart`"),
        Some(role) => format!(" for {role}"),
        None => String::new(),
    };
    let (now, then) = (work(advice.redone, unit), work(advice.redone_then, unit));
    format!("what would help most: `{}`{role}: {then} repeated instead of {now}\n", advice.key)
}

/// A row for each place where a role can crash, or for each role if those are too many.
fn rows(analysis: &NamedAnalysis) -> Vec<Vec<String>> {
    let NamedAnalysis { unit, roles, .. } = analysis;
    let all = roles.len();
    let row = |crash: String, cost: &NamedCost, restarts: &[NamedEffect]| {
        let share = match cost.share {
            Some(share) if share < NO_GAIN_THRESHOLD => percent(share),
            Some(share) => format!("{}, no gain", percent(share)),
            None => "-".to_owned(),
        };
        vec![crash, work(cost.redone, unit), share, restarted_text(restarts, all)]
    };
    let headings = ["CRASH OF", "EXTRA WORK", "OF RESTARTING ALL", "RESTARTED ROLES, WORST CASE"];
    let mut rows = vec![headings.map(str::to_owned).to_vec()];
    if has_row_per_state(analysis) {
        for role in roles {
            let of = |state: &str| format!("{} at {state}", role.role);
            rows.extend(role.states.iter().map(|state| row(of(&state.state), &state.cost, &state.restarts)));
        }
    } else {
        // Members of a family share a row unless the cost of one differs from that of its neighbour by more than a fifth.
        let alike = |one: &NamedRole, next: &NamedRole| {
            let (less, more) = (one.cost.redone.min(next.cost.redone), one.cost.redone.max(next.cost.redone));
            declared_name(&one.role) == declared_name(&next.role)
                && one.restarts.len() == next.restarts.len()
                && less >= 0.8 * more
        };
        rows.extend(roles.chunk_by(alike).map(|run| {
            let names: Vec<&str> = run.iter().map(|role| role.role.as_str()).collect();
            let name = if run.len() > 1 { format!("{}, such as {}", folded(&names), names[0]) } else { folded(&names) };
            row(name, &run[0].cost, &run[0].restarts)
        }));
    }
    rows
}

fn has_row_per_state(analysis: &NamedAnalysis) -> bool {
    let has_families = analysis.roles.iter().any(|role| declared_name(&role.role) != role.role);
    !has_families && analysis.roles.iter().map(|role| role.states.len()).sum::<usize>() <= MAX_STATE_ROWS
}

/// Lists the restarted roles, grouping those that restart equally often and roll back equally far.
fn restarted_text(effects: &[NamedEffect], all: usize) -> String {
    let mut groups: Vec<(String, &str, Vec<&str>)> = Vec::new();
    for effect in effects {
        let frequency_text = frequency_text(effect.in_cases);
        match groups.iter_mut().find(|(known, worst, _)| (known, *worst) == (&frequency_text, effect.worst)) {
            Some((.., names)) => names.push(&effect.role),
            None => groups.push((frequency_text, effect.worst, vec![&effect.role])),
        }
    }
    let group = |(frequency_text, worst, names): &(String, &str, Vec<&str>)| {
        let names = if names.len() == all && all > 2 { format!("all {all}") } else { folded(names) };
        format!("{names} from {worst}{frequency_text}")
    };
    groups.iter().map(group).collect::<Vec<_>>().join("; ")
}

/// Rounds to tens of percent; the JSON output has the exact figure.
fn frequency_text(in_cases: f64) -> String {
    match in_cases {
        0.95.. => String::new(),
        0.05.. => format!(" in {:.0} %", (in_cases * 10.0).round() * 10.0),
        _ => " seldom".to_owned(),
    }
}

/// Formats a share as a percentage, without rounding a small one to zero.
fn percent(share: f64) -> String {
    if share > 0.0 && share < 0.005 { "< 1 %".to_owned() } else { format!("{:.0} %", share * 100.0) }
}

fn work(amount: f64, unit: &str) -> String {
    match unit {
        "ms" if amount >= 1_000.0 => format!("{:.1} s", amount / 1_000.0),
        "ms" => format!("{amount:.1} ms"),
        _ => format!("{amount:.1} events"),
    }
}

fn columns(rows: &[Vec<String>]) -> String {
    let width =
        |column: usize| rows.iter().filter_map(|row| row.get(column)).map(|cell| cells(cell)).max().unwrap_or(0);
    let widths: Vec<usize> = (0..rows.first().map_or(0, Vec::len)).map(width).collect();
    let mut text = String::new();
    for row in rows {
        let padded = row.iter().zip(&widths).map(|(cell, width)| format!("{cell}{}", " ".repeat(width - cells(cell))));
        text.push_str(padded.collect::<Vec<_>>().join("  ").trim_end());
        text.push('\n');
    }
    text
}
