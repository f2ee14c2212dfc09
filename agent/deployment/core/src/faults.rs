//! Faults injected on purpose, to show and to test recovery.

use std::collections::BTreeSet;

use rekindle_statemachine::ids::SessionId;

/// Kill the worker of a role with SIGKILL, together with its process group, when it has done so many events.
///
/// Happens once per session, whichever process of the role gets there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CrashAt {
    /// In which session; in every one if `None`.
    pub session: Option<SessionId>,
    /// Name of the role.
    pub role: String,
    /// Completed events, at least 1.
    pub events: u64,
}

/// The faults of one session that have not happened yet, by role name and number of events.
#[derive(Debug)]
pub(crate) struct Faults(BTreeSet<(u64, String)>);

impl Faults {
    pub(crate) fn new(faults: &[CrashAt], session: &SessionId) -> Self {
        let own = faults.iter().filter(|fault| fault.session.as_ref().is_none_or(|only| only == session));
        Faults(own.map(|fault| (fault.events, fault.role.clone())).collect())
    }

    /// Whether the role crashes after this many events. It does so once.
    pub(crate) fn fires(&mut self, role: &str, events: u64) -> bool {
        !self.0.is_empty() && self.0.remove(&(events, role.to_owned()))
    }
}
