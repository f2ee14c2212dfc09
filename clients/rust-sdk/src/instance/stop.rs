//! Delivers a session's cancellation to a role. From then on, only the calls inside
//! [`Context::cleanup`](crate::Context::cleanup) run.

use std::collections::BTreeSet;

use crate::frames::{Port, ToAgent};

/// A role that has had so many calls refused is ended. Only a count is the same in a replay. A fan-out has all its remaining calls
/// refused before it reaches its cleanup, and nothing but their number tells it from a loop.
const MAX_REFUSALS: usize = 100_000;
/// The same for refusals between which the role has waited, as for a cleanup. Those cost more than CPU time.
const MAX_REFUSED_TURNS: usize = 1_000;
const MAX_LISTED: usize = 1_000;
/// A loop that awaits nothing can only be unwound.
const UNWINDING_REFUSALS: usize = 2 * MAX_REFUSALS;
/// The name under which a session lists a cleanup that did not finish.
const CLEANUP: &str = "cleanup";

tokio::task_local! {
    static IN_CLEANUP: ();
}

/// Whether a cleanup is being polled.
pub(crate) fn is_in_cleanup() -> bool {
    IN_CLEANUP.try_with(|()| ()).is_ok()
}

pub(crate) fn as_cleanup<T>(poll: impl FnOnce() -> T) -> T {
    IN_CLEANUP.sync_scope((), poll)
}

/// What becomes of a step or child that loses its caller.
#[derive(Clone, Copy)]
pub(crate) struct Abandonment<'a> {
    /// `None` if the agent is not told.
    pub(crate) port: Option<&'a Port>,
    /// False in a journal of edition 1 or 2.
    pub(crate) settles: bool,
    pub(crate) is_stopped: bool,
    /// Something other than an answer has woken the role.
    pub(crate) is_raced: bool,
}

impl Abandonment<'_> {
    /// `attempt` is 0 for a child.
    pub(crate) fn report(self, key: &str, attempt: u32, grace_ms: u64) {
        if let Some(port) = self.port {
            let grace_ms = self.settles.then_some(grace_ms);
            port.write(ToAgent::Abandon { key: key.to_owned(), attempt, grace_ms, interrupted: self.is_raced });
        }
    }

    /// Whether a call of a cleanup runs on without its future. The stop itself may have dropped that, through `try_join!`.
    pub(crate) fn spares(self, is_by_cleanup: bool) -> bool {
        self.settles && self.is_stopped && !is_by_cleanup
    }
}

#[derive(Default)]
pub(crate) struct Stop {
    pub(crate) reason: Option<String>,
    /// The number of cleanups that have begun and not ended.
    pub(crate) cleanups: usize,
    /// An error that ends the role has cut its cleanup short.
    pub(crate) is_cleaning_up: bool,
    /// The calls that were open at the stop. Each of their branches may clean up and then ask once more.
    pub(crate) branches: usize,
    refusals: usize,
    refused_turns: usize,
    has_refused_in_turn: bool,
    listed: BTreeSet<String>,
}

impl Stop {
    /// Whether the calling code may make no call.
    pub(crate) fn refuses(&self) -> bool {
        self.reason.is_some() && !is_in_cleanup()
    }

    /// Counts a refused call, and lists its `effect`.
    pub(crate) fn note_refusal(&mut self, port: &Port, effect: Option<&str>) {
        self.refusals += 1;
        self.refused_turns += usize::from(!std::mem::replace(&mut self.has_refused_in_turn, true));
        if self.refusals >= UNWINDING_REFUSALS {
            self.is_cleaning_up = true;
            std::panic::resume_unwind(Box::new(self.ending()));
        }
        let may_list = !self.is_exhausted() && self.listed.len() < MAX_LISTED;
        if let Some(name) = effect.filter(|name| may_list && self.listed.insert((*name).to_owned())) {
            port.write(ToAgent::Omitted { name: name.to_owned(), error: None });
        }
    }

    /// Whether refused calls no longer return.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.refusals > MAX_REFUSALS || self.refused_turns > MAX_REFUSED_TURNS + self.branches
    }

    /// The role has blocked. Returns the error with which one that keeps asking is ended, once its cleanups have finished.
    pub(crate) fn end_turn(&mut self) -> Option<String> {
        self.has_refused_in_turn = false;
        let is_due = self.is_exhausted() && self.cleanups == 0;
        self.is_cleaning_up |= is_due;
        is_due.then(|| self.ending())
    }

    fn ending(&self) -> String {
        format!(
            "the role was ended, because it kept making calls after its stop; return at `ErrorKind::Cancelled`, and clean up in \
         `ctx.cleanup` ({} calls were refused)",
            self.refusals
        )
    }
}

/// `step` is the one that has failed, if that is known.
pub(crate) fn list_failed_cleanup(port: &Port, step: Option<&str>, error: String) {
    port.write(ToAgent::Omitted { name: step.unwrap_or(CLEANUP).to_owned(), error: Some(error) });
}
