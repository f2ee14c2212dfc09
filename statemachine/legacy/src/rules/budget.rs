//! Counts a session's failures against its `max_restarts`.
//!
//! It counts each failure that an agent reports and that opens a recovery. The loss of an agent does not count, because
//! it is not the workers' fault and takes at least a lease each time. Neither does the loss of a keeper, the launch, or
//! an operator's request.
//!
//! Within the window, up to `max_restarts` failures are recovered with the recovery line, and the next one pauses the
//! session. With `widen`, two more recoveries come first: one rolls back every role in the table's row to its start or
//! to the stable line, and the next does so for every role of the session.
//!
//! An unavailable dependency repeatedly crashes every role that needs it. Each such round counts once: a failure is not
//! counted if another was counted at about the same time, or since its own role last failed.
//!
//! With `max_restarts` 0, no worker is restarted without an operator: the first failure pauses the session, and so does
//! the loss of an agent.

use rekindle_model::ids::EntryTime;

use crate::reasons::StopReason;
use crate::recovery::{FailedRole, Scope};
use crate::spec::{RestartBudget, Rules, SessionSpec};

/// Failures within this fraction of the window count as simultaneous: one second by default.
const WINDOW_BUCKETS: u64 = 300;

/// The budget's verdict on one more failure.
pub(super) enum Verdict {
    /// Recover with this scope.
    Within(Scope),
    /// The budget is exhausted, with this many failures in the window.
    Exhausted(usize),
}

/// Whether a session that cannot continue fails instead of pausing, as it did before pauses existed.
pub(super) fn ends_sessions(budget: RestartBudget) -> bool {
    budget.backoff.is_none()
}

/// Counts one failure.
pub(super) fn charge(budget: RestartBudget, failures: &mut Vec<EntryTime>, now: EntryTime) -> Verdict {
    forget_old(budget, failures, now);
    failures.push(now);
    let answered = if budget.widen { 2 } else { 0 };
    if over(budget, failures) > answered || forbids_restarts(budget) {
        return Verdict::Exhausted(failures.len());
    }
    Verdict::Within(scope_of(budget, failures))
}

/// Whether a failure shares its cause with one that was counted. `before` is the time of its role's previous failure.
pub(super) fn has_common_cause(
    budget: RestartBudget,
    failures: &[EntryTime],
    before: Option<EntryTime>,
    now: EntryTime,
) -> bool {
    let bucket_ms = budget.window_ms / WINDOW_BUCKETS;
    let in_common = |last: &EntryTime| match before {
        Some(before) => *last > before,
        None => now.0.saturating_sub(last.0) < bucket_ms,
    };
    // Widening needs every failure to count.
    !budget.widen && failures.last().is_some_and(in_common)
}

/// Whether no worker may run twice.
pub(super) fn forbids_restarts(budget: RestartBudget) -> bool {
    budget.max_restarts == 0
}

/// How widely to recover after the failures counted so far.
pub(super) fn scope(budget: RestartBudget, failures: &mut Vec<EntryTime>, now: EntryTime) -> Scope {
    forget_old(budget, failures, now);
    scope_of(budget, failures)
}

/// Why a session whose budget is exhausted stops.
pub(super) fn exhausted(spec: &SessionSpec, name: &str, last: &FailedRole, count: usize) -> StopReason {
    let (budget, role, failure) = (spec.budget, name.to_owned(), Box::new(last.cause.describe(spec.rules)));
    if forbids_restarts(budget) {
        return StopReason::RestartsForbidden { role, failure };
    }
    let (window, allowed) = (span(budget.window_ms, spec.rules), budget.max_restarts);
    StopReason::BudgetExhausted { count, window, allowed, role, failure }
}

/// Formats a duration as a deployment file would spell it.
fn span(ms: u64, rules: Rules) -> String {
    match rules {
        Rules::Current if ms > 0 && ms.is_multiple_of(60_000) => format!("{} min", ms / 60_000),
        Rules::Current if ms > 0 && ms.is_multiple_of(1_000) => format!("{} s", ms / 1_000),
        Rules::Current | Rules::Before5 => format!("{ms} ms"),
    }
}

fn scope_of(budget: RestartBudget, failures: &[EntryTime]) -> Scope {
    match over(budget, failures) {
        1 if budget.widen => Scope::Affected,
        2.. if budget.widen => Scope::All,
        _ => Scope::Minimal,
    }
}

fn over(budget: RestartBudget, failures: &[EntryTime]) -> usize {
    failures.len().saturating_sub(budget.max_restarts as usize)
}

fn forget_old(budget: RestartBudget, failures: &mut Vec<EntryTime>, now: EntryTime) {
    failures.retain(|failure| now.0.saturating_sub(failure.0) < budget.window_ms);
}
