//! Tells the leader when no code of a terminated session runs any more, which frees the session's key and permits.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_statemachine::apps::directive::ToLeader;
use rekindle_statemachine::ids::Generation;
use rekindle_wire::frames::InstanceId;

use super::ProcessId;

#[derive(Debug, Default)]
pub(super) struct Remnants {
    /// The sessions whose end the leader is waiting for.
    awaited: BTreeSet<Generation>,
    /// The instances that did not confirm their `abort` in time and may still run, with their sessions.
    overdue: BTreeMap<(ProcessId, InstanceId), Generation>,
}

impl Remnants {
    pub(super) fn await_end(&mut self, session: Generation) {
        self.awaited.insert(session);
    }

    pub(super) fn note_overdue(&mut self, process: ProcessId, instance: InstanceId, session: Generation) {
        self.overdue.insert((process, instance), session);
    }

    /// Records a late confirmation of `abort`. Waiting for the process to exit instead could take long, because it may still serve other
    /// sessions.
    pub(super) fn note_aborted(&mut self, process: ProcessId, instance: InstanceId) {
        self.overdue.remove(&(process, instance));
    }

    pub(super) fn note_exit(&mut self, process: ProcessId) {
        self.overdue.retain(|(its, _), _| *its != process);
    }

    /// The confirmations for awaited sessions of which no code runs any more. `running` yields the session of each live instance.
    pub(super) fn answers(&mut self, running: impl Iterator<Item = Generation>) -> Vec<ToLeader> {
        if self.awaited.is_empty() {
            return Vec::new();
        }
        let running = running.chain(self.overdue.values().copied());
        let mut ended = std::mem::take(&mut self.awaited);
        self.awaited = running.filter(|session| ended.remove(session)).collect();
        ended.into_iter().map(ToLeader::Vacated).collect()
    }
}
