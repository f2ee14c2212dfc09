//! Tells the leader when no code of an ended session runs any more, which frees the session's key and permits.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::directive::ToLeader;
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_wire::frames::InstanceId;

use super::ProcessId;

#[derive(Debug, Default)]
pub(super) struct Remnants {
    /// The sessions whose end the leader is waiting for.
    awaited: BTreeSet<Generation>,
    /// The instances that did not confirm their `abort` in time and may still run, with their sessions.
    overdue: BTreeMap<(ProcessId, InstanceId), Generation>,
    /// The instances that have left the code of a step running.
    stragglers: BTreeMap<(ProcessId, InstanceId), Straggler>,
    /// The instances that know that their session is stopping.
    pub(super) warned: BTreeSet<InstanceId>,
}

#[derive(Debug)]
struct Straggler {
    session: Generation,
    /// From when its process is replaced, if it holds the key or a permit of an ended session.
    deadline: Option<EntryTime>,
}

impl Remnants {
    pub(super) fn add_straggler(&mut self, id: (ProcessId, InstanceId), session: Generation, deadline: EntryTime) {
        self.stragglers.insert(id, Straggler { session, deadline: Some(deadline) });
    }

    /// Returns its session.
    pub(super) fn remove_straggler(&mut self, id: (ProcessId, InstanceId)) -> Option<Generation> {
        self.stragglers.remove(&id).map(|straggler| straggler.session)
    }

    pub(super) fn has_stragglers(&self, session: Generation) -> bool {
        self.stragglers.values().any(|straggler| straggler.session == session)
    }

    pub(super) fn deadline(&self) -> Option<EntryTime> {
        self.stragglers.values().filter(|it| self.awaited.contains(&it.session)).filter_map(|it| it.deadline).min()
    }

    /// The processes that have to end, because that is the only way to stop a thread.
    pub(super) fn take_expired(&mut self, now: EntryTime) -> Vec<ProcessId> {
        let holders = self.stragglers.iter_mut().filter(|(_, it)| self.awaited.contains(&it.session));
        holders.filter_map(|((process, _), it)| it.deadline.take_if(|at| *at <= now).map(|_| *process)).collect()
    }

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

    /// Returns the sessions that had stragglers in the process.
    pub(super) fn note_exit(&mut self, process: ProcessId) -> Vec<Generation> {
        self.overdue.retain(|(its, _), _| *its != process);
        let ended: Vec<_> = self.stragglers.keys().filter(|(its, _)| *its == process).copied().collect();
        ended.into_iter().filter_map(|id| self.remove_straggler(id)).collect()
    }

    /// The confirmations for awaited sessions of which no code runs any more. `running` yields the session of each live instance.
    pub(super) fn answers(&mut self, running: impl Iterator<Item = Generation>) -> Vec<ToLeader> {
        if self.awaited.is_empty() {
            return Vec::new();
        }
        let running =
            running.chain(self.overdue.values().copied()).chain(self.stragglers.values().map(|it| it.session));
        let mut ended = std::mem::take(&mut self.awaited);
        self.awaited = running.filter(|session| ended.remove(session)).collect();
        ended.into_iter().map(ToLeader::Vacated).collect()
    }
}
