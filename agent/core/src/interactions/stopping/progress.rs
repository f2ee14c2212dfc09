//! Tracks how far the cancellation of a session has progressed in one running role, from its delivery to the worker's confirmation.
//!
//! Only the roles of edition 3 confirm a cancellation.

use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::ledger::EditionRules;

/// How long an instance that has started after the stop may take to return to its calls.
const RETURN_TIMEOUT_MS: u64 = 10_000;

/// What the worker of an instance has registered about its role's edition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Registration {
    /// Its SDK is of release 0.6 or earlier, or the instance has no single worker on this agent.
    #[default]
    Absent,
    /// The worker is still loading the app.
    Pending,
    Edition(EditionRules),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Arrival {
    /// The instance has not run live before the stop. It is still replaying, or has started later.
    #[default]
    Behind,
    Live,
    /// A live instance was sent the stop, but may have continued with an early result before that. Its next frames show the order.
    Unrecorded,
    /// The requests that arrive until the worker confirms have crossed the stop.
    Sent {
        /// That of the event.
        position: u64,
        /// The number of requests without an answer so far, if this instance has recorded the event.
        requests: Option<u32>,
        was_live: bool,
    },
    Confirmed,
}

impl Arrival {
    pub(crate) fn is_sent(self) -> bool {
        matches!(self, Arrival::Unrecorded | Arrival::Sent { .. } | Arrival::Confirmed)
    }

    /// When an instance that is behind gets the stop, wherever it is.
    pub(crate) fn deadline(self, stopping_since: Option<EntryTime>) -> Option<EntryTime> {
        let since = stopping_since.filter(|_| self == Arrival::Behind)?;
        Some(EntryTime(since.0.saturating_add(RETURN_TIMEOUT_MS)))
    }
}
