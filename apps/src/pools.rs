//! Worker processes: which one hosts an instance, and when they start and end.
//!
//! Each revision has a pool per role, and one spare process that can replace a process of any of them. Instances that were present at
//! repeated deaths are split over processes of their own until the one that kills its process is alone.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_statemachine::apps::revision::RevisionId;
use rekindle_statemachine::ids::EntryTime;

use crate::frames::InstanceId;

/// A spare starts this long after a pool process, so that the two do not compete for the CPU.
const SPARE_DELAY_MS: u64 = 1_000;
/// The processes of a revision end after this long without an instance.
const IDLE_MS: u64 = 600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProcessId(pub u64);

/// The instances that may share a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Group {
    Spare,
    /// Of a role or family, by its index in the revision's settings.
    Pool(u16),
    /// Suspects, or a single instance. Its process ends with its last instance.
    Isolated(u64),
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Spawn(ProcessId, RevisionId),
    Kill(ProcessId),
}

#[derive(Debug)]
pub(crate) struct Process {
    revision: RevisionId,
    group: Group,
    pub(crate) instances: BTreeSet<InstanceId>,
    /// Whether it has loaded the app.
    pub(crate) ready: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Pools {
    processes: BTreeMap<ProcessId, Process>,
    /// Without the processes that are being killed.
    groups: BTreeMap<(RevisionId, Group), Vec<ProcessId>>,
    spare_at: BTreeMap<RevisionId, EntryTime>,
    last_used: BTreeMap<RevisionId, EntryTime>,
    numbers: u64,
    pub(crate) changes: Vec<Change>,
}

impl Pools {
    pub(crate) fn new_group(&mut self) -> Group {
        self.numbers += 1;
        Group::Isolated(self.numbers)
    }

    pub(crate) fn count(&self) -> usize {
        self.processes.len()
    }

    /// Puts an instance into the least loaded of at most `size` processes of a group.
    pub(crate) fn place(
        &mut self,
        instance: InstanceId,
        (revision, group): (RevisionId, Group),
        size: usize,
        now: EntryTime,
    ) -> ProcessId {
        let members = self.groups.get(&(revision, group)).map_or(&[][..], Vec::as_slice);
        let least = members.iter().map(|id| (self.processes[id].instances.len(), *id)).min();
        let id = match least {
            Some((load, id)) if load == 0 || members.len() >= size => id,
            _ => self.add(revision, group, now),
        };
        self.processes.entry(id).and_modify(|process| _ = process.instances.insert(instance));
        self.last_used.insert(revision, now);
        id
    }

    fn add(&mut self, revision: RevisionId, group: Group, now: EntryTime) -> ProcessId {
        let spare = self.groups.remove(&(revision, Group::Spare)).and_then(|mut spares| spares.pop());
        let id = spare.unwrap_or_else(|| {
            self.numbers += 1;
            self.changes.push(Change::Spawn(ProcessId(self.numbers), revision));
            ProcessId(self.numbers)
        });
        let new = || Process { revision, group, instances: BTreeSet::new(), ready: false };
        self.processes.entry(id).or_insert_with(new).group = group;
        self.groups.entry((revision, group)).or_default().push(id);
        if group != Group::Spare {
            self.spare_at.entry(revision).or_insert(EntryTime(now.0 + SPARE_DELAY_MS));
        }
        id
    }

    pub(crate) fn mark_ready(&mut self, id: ProcessId) {
        self.processes.entry(id).and_modify(|process| process.ready = true);
    }

    pub(crate) fn remove(&mut self, instance: InstanceId, id: ProcessId) {
        let Some(process) = self.processes.get_mut(&id) else { return };
        process.instances.remove(&instance);
        if process.instances.is_empty() && matches!(process.group, Group::Isolated(_)) {
            self.kill(id);
        }
    }

    /// Its instances stay until it has exited.
    pub(crate) fn kill(&mut self, id: ProcessId) {
        if self.leave_group(id) {
            self.changes.push(Change::Kill(id));
        }
    }

    fn leave_group(&mut self, id: ProcessId) -> bool {
        let Some(key) = self.processes.get(&id).map(|process| (process.revision, process.group)) else { return false };
        let Some(members) = self.groups.get_mut(&key).filter(|members| members.contains(&id)) else { return false };
        members.retain(|member| *member != id);
        if members.is_empty() {
            self.groups.remove(&key);
        }
        true
    }

    pub(crate) fn exited(&mut self, id: ProcessId) -> Option<Process> {
        self.leave_group(id);
        self.processes.remove(&id)
    }

    pub(crate) fn retire(&mut self, revision: RevisionId) {
        self.spare_at.remove(&revision);
        self.last_used.remove(&revision);
        let own = self.processes.iter().filter(|(_, process)| process.revision == revision);
        own.map(|(id, _)| *id).collect::<Vec<_>>().into_iter().for_each(|id| self.kill(id));
    }

    /// Starts spares and ends idle pools. Returns when to call it again.
    pub(crate) fn maintain(&mut self, now: EntryTime) -> Option<EntryTime> {
        let due: Vec<_> = self.spare_at.extract_if(.., |_, at| *at <= now).collect();
        for (revision, _) in due {
            self.add(revision, Group::Spare, now);
        }
        let idle: Vec<_> = self.last_used.extract_if(.., |_, used| used.0 + IDLE_MS <= now.0).collect();
        for (revision, _) in idle {
            if self.processes.values().any(|process| process.revision == revision && !process.instances.is_empty()) {
                self.last_used.insert(revision, now);
            } else {
                self.retire(revision);
            }
        }
        let idle_at = self.last_used.values().map(|used| EntryTime(used.0 + IDLE_MS));
        self.spare_at.values().copied().chain(idle_at).min()
    }
}
