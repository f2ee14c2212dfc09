//! Credits each gain to its mechanism, holds the cells against the paper's bound, and summarises them.
//!
//! The paper's recovery beats Erlang's `one_for_all` where part of the protocol can be kept, and loses at most 7% where all must restart.

use std::fmt::Write as _;

use serde::Serialize;

use super::BUILD;
use super::cells::{Cell, Contender, crashes_text};
use crate::strategies::pipes::Strategy;
use crate::strategies::report::{name, table};
use crate::strategies::workload::Kind;
use crate::strategies::{Outcome, Run};

/// The loss against restarting all that the talk reports where every role depends on all others.
const MAX_LOSS_PERCENT: f64 = 7.0;

/// A cell is the mean of few runs, so a gain of up to this much, as it is printed, is a tie.
const TIE_PERCENT: f64 = 2.0;

/// The runs with crashes, by strategy.
#[derive(Serialize)]
pub(super) struct Soundness {
    app: Stuck,
    one_for_one: Stuck,
}

#[derive(Serialize)]
struct Stuck {
    stuck: usize,
    runs: usize,
}

impl Soundness {
    /// Counts only the cases that both strategies have run.
    pub(super) fn of(runs: &[Run]) -> Self {
        let unit_ms = runs.iter().find(|run| run.strategy == Strategy::OneForOne.name()).map(|run| run.unit_ms);
        let count = |strategy: &str| {
            let own = || {
                runs.iter().filter(|run| run.strategy == strategy && run.crashes > 0 && Some(run.unit_ms) == unit_ms)
            };
            Stuck { stuck: own().filter(|run| run.outcome != Outcome::Done).count(), runs: own().count() }
        };
        Soundness { app: count(Contender::App.strategy()), one_for_one: count(Strategy::OneForOne.name()) }
    }
}

pub(super) fn text(cells: &[Cell], soundness: &Soundness) -> String {
    let Some(first) = cells.first() else { return String::new() };
    let baseline = first.baseline().0.label();
    let shown: Vec<_> =
        Contender::APPS.into_iter().chain([Contender::Limit]).filter(|it| first.of(*it).is_some()).collect();
    let row = |cell: &Cell| {
        let time = format!("{:.0}", cell.baseline().1.ms);
        let setting = [cell.unit_ms.to_string(), name(cell.workload), cell.crashes.to_string(), time];
        let excesses = shown.iter().filter_map(|it| cell.excess(*it)).map(|it| format!("{it:+.0}%"));
        setting.into_iter().chain(excesses).collect()
    };
    let labels = shown.iter().map(|it| it.label()).collect::<Vec<_>>().join("|");
    let mut text = format!(
        "5. What each mechanism saves\n\nTimes against {baseline}, on the {BUILD} build. Units and its own times are in milliseconds.\n\n{}\n",
        table(&format!("unit|workload|crashes|time|{labels}").to_uppercase(), cells.iter().map(row)),
    );
    for cell in cells.iter().filter(|cell| cell.workload == Kind::Ring && cell.crashes > 0) {
        let Some(loss) = cell.excess(Contender::App) else { continue };
        let verdict = if loss <= MAX_LOSS_PERCENT { "within" } else { "beyond" };
        let (unit_ms, crashes) = (cell.unit_ms, crashes_text(cell.crashes));
        let _ = writeln!(
            text,
            "In the ring with {unit_ms} ms units and {crashes}, the recovery line alone takes {}: {verdict} the paper's {MAX_LOSS_PERCENT}%.",
            difference(&[loss]),
        );
    }
    format!("{text}\n6. Summary\n\n{}", summary(cells, soundness))
}

/// The sentences that `make evaluation` copies to the README.
fn summary(cells: &[Cell], Soundness { app, one_for_one }: &Soundness) -> String {
    let mut text = String::new();
    for size in cells.chunk_by(|one, other| one.unit_ms == other.unit_ms).rev() {
        let default = if size[0].python_steps.is_some() { Contender::PythonSteps } else { Contender::Steps };
        let excesses = |contender, has_crashes: bool| -> Vec<f64> {
            let own = size.iter().filter(|cell| (cell.crashes > 0) == has_crashes);
            own.filter_map(|cell| cell.excess(contender)).collect()
        };
        let verdict = |contender| {
            let all = excesses(contender, true);
            format!("in {} of {} cases, and takes {}", wins(&all), all.len(), difference(&all))
        };
        let _ = writeln!(
            text,
            "* With {} ms tasks and crashes, an app with {} finishes before {} {}. Without a crash, it takes {}. \
             The recovery line alone wins {}.",
            size[0].unit_ms,
            default.label(),
            size[0].baseline().0.label(),
            verdict(default),
            difference(&excesses(default, false)),
            verdict(Contender::App),
        );
    }
    let _ = writeln!(
        text,
        "* If only the crashed role restarts, {} of {} runs get stuck. With the recovery line, {} of {} do.",
        one_for_one.stuck, one_for_one.runs, app.stuck, app.runs
    );
    text
}

fn wins(excesses: &[f64]) -> usize {
    excesses.iter().filter(|it| it.round() < -TIE_PERCENT).count()
}

/// The range of some excesses, in words.
fn difference(excesses: &[f64]) -> String {
    let Some(least) = excesses.iter().copied().reduce(f64::min) else { return "no time".to_owned() };
    let (least, most) = (least.round(), excesses.iter().copied().fold(least, f64::max).round());
    let range = |from: f64, to: f64| {
        if (to - from).abs() < 1.0 { format!("{}%", to.abs()) } else { format!("{} to {}%", from.abs(), to.abs()) }
    };
    if least >= 0.0 {
        format!("{} more time", range(least, most))
    } else if most <= 0.0 {
        format!("{} less time", range(most, least))
    } else {
        format!("from {}% less to {most}% more time", -least)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_gain_is_a_tie() {
        assert_eq!(wins(&[-41.0, -2.6, -2.4, -0.3, 2.0]), 2);
    }

    #[test]
    fn a_range_says_who_is_faster() {
        assert_eq!(difference(&[-70.2, -38.0, -55.0]), "38 to 70% less time");
        assert_eq!(difference(&[9.0, 2.6]), "3 to 9% more time");
        assert_eq!(difference(&[-20.0, 24.0]), "from 20% less to 24% more time");
        assert_eq!(difference(&[5.1, 4.9]), "5% more time");
    }
}
