//! What a recovery cost, and what it would have cost to restart by a fixed rule instead.
//!
//! Work is the time that roles had spent on what they do again, waits included: the part of the time since the session began that
//! those events are of all that the role had done. Whoever restarts by a fixed rule starts over.

use rekindle_client::terminal::output::columns;
use rekindle_proto::convert::closed::Closed;
use rekindle_proto::v1;
use rekindle_statemachine::spec::Strategy;
use serde::Serialize;

/// What one way to recover costs.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Cost {
    /// `this` for what was done.
    strategy: &'static str,
    restarted: Vec<String>,
    redone_ms: u64,
    /// Whoever starts over may wait for ever for what the others do not say again.
    may_wait_for_ever: bool,
}

/// What was done and each fixed rule; nothing before the decision, or if the session has forgotten it.
pub(super) fn costs(recovery: &v1::Recovery) -> Vec<Cost> {
    // The launch is a recovery in which nobody failed.
    let is_decided = !recovery.line.is_empty() && !recovery.failed.is_empty();
    let Some(since_start_ms) = recovery.detected_ms.filter(|_| is_decided) else { return Vec::new() };
    let done = |line: &v1::RoleLine| line.position.map(|position| position + line.undone);
    let this = recovery.line.iter().filter(|line| line.restarted);
    let redone = this.clone().map(|line| {
        let done = done(line).unwrap_or_default();
        since_start_ms * done.saturating_sub(line.base) / done.max(1)
    });
    let this = Cost {
        strategy: "this",
        redone_ms: redone.sum(),
        restarted: this.map(|line| line.role.clone()).collect(),
        may_wait_for_ever: false,
    };
    let has_failed = |line: &v1::RoleLine| recovery.failed.iter().any(|failed| failed.role == line.role);
    let first = recovery.line.iter().position(has_failed).unwrap_or_default();
    let rule = |strategy: Strategy| {
        let restarts = |(at, line): &(usize, &v1::RoleLine)| match strategy {
            Strategy::Protocol | Strategy::OneForOne => has_failed(line),
            Strategy::RestForOne => *at >= first,
            Strategy::AllForOne => true,
        };
        let restarted = || recovery.line.iter().enumerate().filter(restarts).map(|(_, line)| line);
        let redone_ms = since_start_ms * restarted().filter(|line| done(line) != Some(0)).count() as u64;
        Cost {
            strategy: strategy.word(),
            redone_ms,
            restarted: restarted().map(|line| line.role.clone()).collect(),
            may_wait_for_ever: redone_ms > 0 && restarted().count() < recovery.line.len(),
        }
    };
    let rules = [Strategy::OneForOne, Strategy::RestForOne, Strategy::AllForOne].map(rule);
    std::iter::once(this).chain(rules).collect()
}

/// As a table.
pub(super) fn text(costs: &[Cost], took_ms: Option<u64>) -> String {
    let Some(all) = costs.last().map(|all| all.restarted.len()) else { return String::new() };
    let heading = ["STRATEGY", "RESTARTS", "WORK DONE AGAIN", ""].map(str::to_owned).to_vec();
    let rows = costs.iter().map(|cost| {
        let restarts = if cost.restarted.len() == all { format!("all {all}") } else { cost.restarted.join(", ") };
        let waits = if cost.may_wait_for_ever { "may wait for ever for what others do not say again" } else { "" };
        vec![cost.strategy.to_owned(), restarts, format!("{:.1} s", seconds(cost.redone_ms)), waits.to_owned()]
    });
    let mut text = columns(&std::iter::once(heading).chain(rows).collect::<Vec<_>>());
    text.push_str("work is the time of all restarted roles together, their waits included\n");
    if let Some(took_ms) = took_ms {
        text.push_str(&format!("from the crash until all went on: {took_ms} ms\n"));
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
    fn a_recovery_is_compared_with_what_fixed_rules_would_have_done() {
        let failed = vec![v1::FailedRole { role: "B".to_owned(), ..Default::default() }];
        // B had done 10 events and does one again, C 20 and 5. Nobody asked A and D.
        let roles = [line("A", None, false, 0), line("B", Some(9), true, 1), line("C", Some(15), true, 5)];
        let roles = roles.into_iter().chain([line("D", None, false, 0)]).collect();
        let recovery = v1::Recovery { failed, line: roles, detected_ms: Some(2_000), ..Default::default() };
        assert_eq!(
            text(&costs(&recovery), Some(40)),
            "\
STRATEGY      RESTARTS  WORK DONE AGAIN
this          B, C      0.7 s
one-for-one   B         2.0 s            may wait for ever for what others do not say again
rest-for-one  B, C, D   6.0 s            may wait for ever for what others do not say again
all-for-one   all 4     8.0 s
work is the time of all restarted roles together, their waits included
from the crash until all went on: 40 ms
"
        );
    }

    #[test]
    fn of_what_is_not_decided_nothing_is_said() {
        assert_eq!(costs(&v1::Recovery { detected_ms: Some(1), ..Default::default() }), []);
        assert_eq!(text(&[], None), "");
    }
}
