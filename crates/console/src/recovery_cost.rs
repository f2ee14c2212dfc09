//! Compares the cost of a recovery with the cost of fixed restart strategies.
//!
//! Work is the time that roles had spent on the events that they redo, including waits. It is estimated as those
//! events' share of the role's events, times the age of the session.
//!
//! The baseline is to restart all roles from their last common checkpoint, the stable line. A recovery does not record that line, so the
//! baseline's cost is a lower bound: the line is no later than the positions at which this recovery restarted roles, and no later than the
//! current stable line.

use rekindle_proto::convert::closed::WireEnum;
use rekindle_proto::v1;
use rekindle_statemachine::spec::Strategy;
use serde::Serialize;

use crate::terminal::output::tabulate;

const THIS_STRATEGY: &str = "this";
const RESTART_ALL: &str = "restart-all";

/// The cost of one recovery strategy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Cost {
    /// The strategy's name; `this` for the actual recovery.
    strategy: &'static str,
    restarted: Vec<String>,
    /// Where the restarted roles resume.
    from: &'static str,
    redone_ms: u64,
    /// A role that starts over may wait forever for messages that the others do not send again.
    may_wait_for_ever: bool,
}

/// The costs of this recovery, the baseline and each fixed strategy. Empty if the recovery is undecided or its record was deleted.
pub fn costs(recovery: &v1::Recovery, session: &v1::Session) -> Vec<Cost> {
    // The launch is a recovery without failed roles.
    let is_decided = !recovery.line.is_empty() && !recovery.failed.is_empty();
    let Some(since_start_ms) = recovery.detected_ms.filter(|_| is_decided) else { return Vec::new() };
    let restarted = || recovery.line.iter().filter(|line| line.restarted);
    let this = Cost {
        strategy: THIS_STRATEGY,
        restarted: restarted().map(|line| line.role.clone()).collect(),
        from: "the recovery line",
        redone_ms: restarted().map(|line| work_since(line, line.base, since_start_ms)).sum(),
        may_wait_for_ever: false,
    };
    let has_failed = |line: &v1::RoleLine| recovery.failed.iter().any(|failed| failed.role == line.role);
    let first = recovery.line.iter().position(has_failed).unwrap_or_default();
    let starting_over = |strategy: Strategy| {
        let restarts = |(at, line): &(usize, &v1::RoleLine)| match strategy {
            Strategy::RestForOne => *at >= first,
            _ => has_failed(line),
        };
        let restarted = || recovery.line.iter().enumerate().filter(restarts).map(|(_, line)| line);
        let redone_ms = since_start_ms * restarted().filter(|line| done(line) != Some(0)).count() as u64;
        Cost {
            strategy: strategy.word(),
            restarted: restarted().map(|line| line.role.clone()).collect(),
            from: "the start",
            redone_ms,
            may_wait_for_ever: redone_ms > 0 && restarted().count() < recovery.line.len(),
        }
    };
    let baseline = restart_all(recovery, session, since_start_ms);
    // `all-for-one` also resumes from the stable line, so it costs the same as the baseline.
    let all_for_one = Cost { strategy: Strategy::AllForOne.word(), ..baseline.clone() };
    vec![this, baseline, starting_over(Strategy::OneForOne), starting_over(Strategy::RestForOne), all_for_one]
}

/// A role's position before the recovery, if it was queried.
fn done(line: &v1::RoleLine) -> Option<u64> {
    line.position.map(|position| position + line.undone)
}

/// The part of `since_start_ms` that a role spent after a position.
fn work_since(line: &v1::RoleLine, position: u64, since_start_ms: u64) -> u64 {
    let done = done(line).unwrap_or_default();
    since_start_ms * done.saturating_sub(position) / done.max(1)
}

fn restart_all(recovery: &v1::Recovery, session: &v1::Session, since_start_ms: u64) -> Cost {
    // The stable line is not kept after a session has ended.
    let phase = session.summary.as_ref().map(v1::SessionSummary::phase);
    let ended =
        matches!(phase, Some(v1::SessionPhase::Completed | v1::SessionPhase::Failed | v1::SessionPhase::Cancelled));
    let saves_nothing = session.roles.iter().any(|role| role.mode() == v1::Mode::Restart);
    let stable = |line: &v1::RoleLine| {
        let now = session.roles.iter().find(|role| role.name == line.role && !ended).map(|role| role.stable_position);
        let bound = if saves_nothing { 0 } else { now.unwrap_or(u64::MAX) };
        if line.restarted { bound.min(line.base) } else { bound }
    };
    let own_work = |line: &v1::RoleLine| work_since(line, stable(line), since_start_ms);
    let checkpoint_age_ms = recovery.line.iter().map(own_work).max().unwrap_or_default();
    let work = |line: &v1::RoleLine| match done(line) {
        Some(0) => 0,
        _ if stable(line) == 0 => since_start_ms,
        _ if line.restarted => own_work(line),
        _ => checkpoint_age_ms,
    };
    let from_start = recovery.line.iter().all(|line| stable(line) == 0);
    Cost {
        strategy: RESTART_ALL,
        restarted: recovery.line.iter().map(|line| line.role.clone()).collect(),
        from: if from_start { "the start (no common checkpoint)" } else { "the last common checkpoint" },
        redone_ms: recovery.line.iter().map(work).sum(),
        may_wait_for_ever: false,
    }
}

/// Formats the costs as a table.
pub fn text(costs: &[Cost], took_ms: Option<u64>) -> String {
    let Some(all) = costs.last().map(|all| all.restarted.len()) else { return String::new() };
    let rows = costs.iter().map(|cost| {
        let restarts = if cost.restarted.len() == all { format!("all {all}") } else { cost.restarted.join(", ") };
        let work = format!("{:.1} s", seconds(cost.redone_ms));
        let waits = if cost.may_wait_for_ever { "may wait forever for messages that are not sent again" } else { "" };
        vec![cost.strategy.to_owned(), restarts, cost.from.to_owned(), work, waits.to_owned()]
    });
    let mut text = tabulate(&["STRATEGY", "RESTARTS", "FROM", "WORK REPEATED", ""], rows);
    text.push_str(
        "work is the total time of all restarted roles, including their waits; from a common checkpoint it is a low \
         estimate\n",
    );
    if let Some(took_ms) = took_ms {
        text.push_str(&format!("from the crash until all roles resumed: {took_ms} ms\n"));
    }
    text
}

#[expect(clippy::cast_precision_loss, reason = "a figure for people")]
fn seconds(ms: u64) -> f64 {
    ms as f64 / 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(role: &str, position: Option<u64>, restarted: bool, undone: u64) -> v1::RoleLine {
        let base = position.unwrap_or_default();
        v1::RoleLine { role: role.to_owned(), position, restarted, base, undone, ..Default::default() }
    }

    #[test]
    fn a_recovery_is_compared_with_fixed_strategies() {
        let failed = vec![v1::FailedRole { role: "B".to_owned(), ..Default::default() }];
        // B had done 10 events and redoes 1; C had done 20 and redoes 5. A and D were not queried.
        let roles = [line("A", None, false, 0), line("B", Some(9), true, 1), line("C", Some(15), true, 5)];
        let roles = roles.into_iter().chain([line("D", None, false, 0)]).collect();
        let recovery = v1::Recovery { failed, line: roles, detected_ms: Some(2_000), ..Default::default() };
        let table = |phase: v1::SessionPhase, mode: v1::Mode, stable_position| {
            let role = |name: &str| v1::Role {
                name: name.to_owned(),
                mode: mode.into(),
                stable_position,
                ..Default::default()
            };
            let summary = Some(v1::SessionSummary { phase: phase.into(), ..Default::default() });
            costs(
                &recovery,
                &v1::Session { summary, roles: ["A", "B", "C", "D"].map(role).into(), ..Default::default() },
            )
        };
        let ended = table(v1::SessionPhase::Completed, v1::Mode::Checkpoint, 0);
        let figures: Vec<_> =
            ended.iter().map(|cost| (cost.strategy, cost.redone_ms, cost.may_wait_for_ever)).collect();
        let expected = [
            ("this", 700, false),
            ("restart-all", 1_700, false),
            ("one-for-one", 2_000, true),
            ("rest-for-one", 6_000, true),
            ("all-for-one", 1_700, false),
        ];
        assert_eq!(figures, expected);
        assert!(text(&ended, Some(40)).contains("restart-all   all 4     the last common checkpoint  1.7 s"));
        assert_eq!(table(v1::SessionPhase::Running, v1::Mode::Checkpoint, 5)[1].redone_ms, 5_500);
        assert_eq!(table(v1::SessionPhase::Completed, v1::Mode::Restart, 0)[1].redone_ms, 8_000);
    }

    #[test]
    fn an_undecided_recovery_has_no_costs() {
        assert_eq!(costs(&v1::Recovery { detected_ms: Some(1), ..Default::default() }, &v1::Session::default()), []);
        assert_eq!(text(&[], None), "");
    }
}
