//! The restart budget.
//!
//! What counts is each failure that a local supervisor reports and that opens a recovery. The loss of an agent does not
//! count: it says nothing about the workers, and each takes at least a lease. Neither does the loss of a keeper, nor the launch, nor
//! what an operator asks for.
//!
//! Within the window, up to `max_restarts` failures are answered with the recovery line, and the next one pauses the session.
//! With `widen`, two more come before that: one sends every role in the table's row back to its start, or to the stable line,
//! the other every role of the session.
//!
//! A dependency that is away takes everybody down who needs it, again and again. That is one cause, and counts once each time:
//! a failure does not count if another one did in the same moment, or since its role failed last.
//!
//! With `max_restarts` 0 no worker ever runs twice unasked: the first failure pauses the session, the loss of an agent as well.

use crate::ids::EntryTime;
use crate::recovery::{FailedRole, Scope};
use crate::spec::{RestartBudget, Rules, SessionSpec};

/// Moments in a window: one lasts a second, if nothing else is said.
const WINDOW_BUCKETS: u64 = 300;

/// What the budget says to one more failure.
pub(super) enum Verdict {
    /// Recover that widely.
    Within(Scope),
    /// Too many: that many failures in the window.
    Exhausted(usize),
}

/// Whether what cannot go on ends the session, as it did before there were pauses.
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

/// Whether a failure has its cause in common with one that was counted. `before` is when its role failed last.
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
    // To answer ever more widely, each one counts.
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

/// Why a session cannot go on after one failure too many.
pub(super) fn exhausted(spec: &SessionSpec, name: &str, last: &FailedRole, count: usize) -> String {
    let (budget, cause) = (spec.budget, last.cause.describe(spec.rules));
    if forbids_restarts(budget) {
        return format!("no worker may run twice (`max_restarts` is 0), and role `{name}` {cause}");
    }
    format!(
        "restart budget exhausted: {count} failures within {}, {} allowed; the last: role `{name}` {cause}",
        span(budget.window_ms, spec.rules),
        budget.max_restarts
    )
}

/// A time as a deployment file would say it.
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
