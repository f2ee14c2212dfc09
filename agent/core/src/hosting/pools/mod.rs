//! Manages the agent's worker processes: decides which one hosts a role's instance, and when they start and end.
//!
//! Each revision has a pool per role, or per copy of a replicated role. Instances whose process crashes repeatedly are split over separate
//! processes, until the instance that causes the crashes is isolated.
//!
//! Invariant: a spare has no instance, so nothing is written to it before it joins a pool.

mod spares;
mod wear;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::revision::roles::{Hosting, RoleSettings};
use rekindle_model::revision::{RevisionId, RevisionSpec};
use rekindle_wire::frames::{InstanceId, STDERR_HEADING};

use self::spares::Spares;
use self::wear::Usage;

/// The pools of a revision end after this long without an instance. Its standbys stay.
const IDLE_TIMEOUT_MS: u64 = 600_000;
/// How long a retiring process whose instances neither finish nor checkpoint can delay the replacement of the next process.
const REPLACEMENT_TIMEOUT_MS: u64 = 30_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProcessId(pub u64);

/// A session, and the engine's number for one of its delegations.
pub(crate) type SiteId = (Generation, u64);

/// The instances that may share a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Group {
    pub(crate) revision: RevisionId,
    /// Indexes the revision's role settings.
    pub(crate) role: usize,
    pub(crate) replica: usize,
    /// The isolation group: set for instances suspected of causing crashes, or for a single instance. Such a process ends with its last
    /// instance.
    pub(crate) isolation: Option<u64>,
    /// Set if the process runs on another agent.
    pub(crate) site: Option<SiteId>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Start a process that loads this role, or a general spare.
    Spawn(ProcessId, RevisionId, Option<usize>),
    Kill(ProcessId),
    Measure(ProcessId, u32),
    /// These instances leave their process at their next checkpoints, for this reason.
    Vacate(Vec<InstanceId>, String),
}

#[derive(Debug)]
pub(crate) struct Process {
    revision: RevisionId,
    state: ProcessState,
    pub(crate) instances: BTreeSet<InstanceId>,
    pub(crate) site: Option<SiteId>,
    /// Whether it has loaded the app.
    pub(crate) ready: bool,
    pub(crate) pid: Option<u32>,
    /// Those that it has registered, by workflow.
    pub(crate) editions: BTreeMap<String, u32>,
    /// The session of its latest instance.
    session: Option<Generation>,
    wear: Usage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProcessState {
    Spare(Option<usize>),
    Serving(Group),
    /// The process gets no new instance, and ends with its last one. No other process of its role is replaced before this time.
    Retiring(Group, EntryTime),
    /// An attached worker, which belongs to no pool and to no revision.
    Attached,
    Killed,
}

#[derive(Debug)]
struct Revision {
    spec: Arc<RevisionSpec>,
    spares: Spares,
    last_used: Option<EntryTime>,
}

#[derive(Debug, Default)]
pub(crate) struct Pools {
    revisions: BTreeMap<RevisionId, Revision>,
    processes: BTreeMap<ProcessId, Process>,
    /// The processes that are serving.
    groups: BTreeMap<Group, Vec<ProcessId>>,
    numbers: u64,
    maintain_at: Option<EntryTime>,
    pub(crate) changes: Vec<Change>,
}

impl Pools {
    pub(crate) fn new_isolation(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    pub(crate) fn get(&self, id: ProcessId) -> Option<&Process> {
        self.processes.get(&id)
    }

    /// The cause of a process's death as its sessions may see it: without output that another session may have written.
    pub(crate) fn cause_for_sessions(&self, id: ProcessId, cause: &str) -> String {
        let is_shared = self.get(id).is_some_and(|process| process.ready && process.wear.is_shared());
        match cause.split_once(STDERR_HEADING).filter(|_| is_shared) {
            Some((end, _)) => {
                format!("{end}; it has served other sessions, so its standard error is only in the agent's log")
            }
            None => cause.to_owned(),
        }
    }

    pub(crate) fn at_site(&self, site: SiteId) -> Vec<ProcessId> {
        self.processes.iter().filter(|(_, process)| process.site == Some(site)).map(|(id, _)| *id).collect()
    }

    pub(crate) fn spec(&self, revision: RevisionId) -> Option<&Arc<RevisionSpec>> {
        self.revisions.get(&revision).map(|revision| &revision.spec)
    }

    fn touch(&mut self) {
        self.maintain_at = Some(EntryTime(0));
    }

    pub(crate) fn add_revision(&mut self, id: RevisionId, spec: Arc<RevisionSpec>) {
        self.revisions.entry(id).or_insert_with(|| Revision { spec, spares: Spares::default(), last_used: None });
        self.touch();
    }

    pub(crate) fn retain_revisions(&mut self, live: &BTreeSet<RevisionId>) {
        self.revisions.retain(|id, _| live.contains(id));
        self.kill_all(|process| process.state != ProcessState::Attached && !live.contains(&process.revision));
    }

    /// Puts an instance into the least loaded of at most `size` processes of a group.
    pub(crate) fn place(
        &mut self,
        (instance, session): (InstanceId, Generation),
        group: Group,
        size: usize,
        now: EntryTime,
    ) -> ProcessId {
        let members = self.groups.get(&group).map_or(&[][..], Vec::as_slice);
        let least = members.iter().map(|id| (self.processes[id].instances.len(), *id)).min();
        let id = match least {
            Some((load, id)) if load == 0 || members.len() >= size => id,
            _ => self.add(group),
        };
        let (Some(process), Some(revision)) = (self.processes.get_mut(&id), self.revisions.get_mut(&group.revision))
        else {
            return id;
        };
        process.instances.insert(instance);
        let is_new_session = process.session.replace(session) != Some(session);
        let is_first = process.wear.count(is_new_session);
        let is_spent = process.wear.has_reached_session_limit(&revision.spec.roles[group.role]);
        if revision.last_used.replace(now).is_none() || is_first {
            self.touch();
        }
        if is_spent {
            self.set_state(id, ProcessState::Retiring(group, now));
        }
        id
    }

    /// Adds a process that already runs these instances on another agent.
    pub(crate) fn inherit(&mut self, group: Group, instances: BTreeSet<InstanceId>, ready: bool) -> ProcessId {
        self.numbers += 1;
        let (id, Group { revision, site, .. }) = (ProcessId(self.numbers), group);
        let (state, session, wear) = (ProcessState::Killed, site.map(|(session, _)| session), Usage::default());
        self.processes.insert(
            id,
            Process { revision, state, instances, site, ready, pid: None, session, wear, editions: BTreeMap::new() },
        );
        self.set_state(id, ProcessState::Serving(group));
        id
    }

    pub(crate) fn attach(&mut self) -> ProcessId {
        self.register(RevisionId::default(), ProcessState::Attached, None)
    }

    /// The number of instances in an attached worker, unless it is being stopped.
    pub(crate) fn attached_load(&self, id: ProcessId) -> Option<usize> {
        self.get(id).filter(|process| process.state == ProcessState::Attached).map(|process| process.instances.len())
    }

    /// Whether the process is attached, or a member of a shared pool on this agent.
    pub(crate) fn is_lasting(&self, id: ProcessId) -> bool {
        self.get(id).is_some_and(|process| {
            matches!(
                process.state,
                ProcessState::Attached | ProcessState::Serving(Group { isolation: None, site: None, .. })
            )
        })
    }

    pub(crate) fn place_in(&mut self, instance: InstanceId, id: ProcessId) {
        self.processes.entry(id).and_modify(|process| _ = process.instances.insert(instance));
    }

    /// Adds a process to a group: a spare if there is one.
    fn add(&mut self, group: Group) -> ProcessId {
        let is_ready = |id: ProcessId| self.processes.get(&id).is_some_and(|process| process.ready);
        let revision = self.revisions.get_mut(&group.revision).filter(|_| group.site.is_none());
        let spare = revision.and_then(|it| it.spares.take(group.role, &it.spec.roles[group.role], is_ready));
        let id = spare.unwrap_or_else(|| self.spawn(group.revision, Some(group.role), group.site));
        self.set_state(id, ProcessState::Serving(group));
        id
    }

    fn spawn(&mut self, revision: RevisionId, role: Option<usize>, site: Option<SiteId>) -> ProcessId {
        let id = self.register(revision, ProcessState::Spare(role), site);
        self.changes.push(Change::Spawn(id, revision, role));
        id
    }

    fn register(&mut self, revision: RevisionId, state: ProcessState, site: Option<SiteId>) -> ProcessId {
        self.numbers += 1;
        let (id, ready) = (ProcessId(self.numbers), state == ProcessState::Attached);
        let (instances, pid, editions, session, wear) = Default::default();
        self.processes.insert(id, Process { revision, state, instances, site, ready, pid, editions, session, wear });
        id
    }

    /// Returns the previous state.
    fn set_state(&mut self, id: ProcessId, state: ProcessState) -> Option<ProcessState> {
        let process = self.processes.get_mut(&id)?;
        let before = std::mem::replace(&mut process.state, state);
        match before {
            ProcessState::Spare(role) => {
                _ = self.revisions.entry(process.revision).and_modify(|it| it.spares.remove(role, id));
            }
            ProcessState::Serving(group) => {
                let members = self.groups.entry(group).or_default();
                members.retain(|member| *member != id);
                if members.is_empty() {
                    self.groups.remove(&group);
                }
            }
            ProcessState::Retiring(..) | ProcessState::Attached | ProcessState::Killed => {}
        }
        if let ProcessState::Serving(group) = state {
            self.groups.entry(group).or_default().push(id);
        }
        self.touch();
        Some(before)
    }

    pub(crate) fn mark_started(&mut self, id: ProcessId, pid: u32) {
        self.processes.entry(id).and_modify(|process| process.pid = Some(pid));
    }

    pub(crate) fn mark_forked(&mut self, id: ProcessId) {
        if let Some(revision) = self.processes.get(&id).and_then(|process| self.revisions.get_mut(&process.revision)) {
            revision.spares.are_forked = true;
        }
    }

    pub(crate) fn mark_ready(&mut self, id: ProcessId) {
        self.processes.entry(id).and_modify(|process| process.ready = true);
        self.touch();
    }

    pub(crate) fn note_editions(&mut self, id: ProcessId, editions: BTreeMap<String, u32>) {
        self.processes.entry(id).and_modify(|process| process.editions = editions);
    }

    pub(crate) fn note_memory(&mut self, id: ProcessId, bytes: u64) {
        self.processes.entry(id).and_modify(|process| process.wear.memory_bytes = bytes);
        self.touch();
    }

    pub(crate) fn remove(&mut self, instance: InstanceId, id: ProcessId) {
        let Some(process) = self.processes.get_mut(&id) else { return };
        process.instances.remove(&instance);
        let is_temporary = matches!(
            process.state,
            ProcessState::Serving(Group { isolation: Some(_), .. }) | ProcessState::Retiring(..)
        );
        if process.instances.is_empty() && is_temporary {
            self.kill(id);
        }
    }

    /// Takes a process out of its pool, and asks its instances to move.
    pub(crate) fn vacate(&mut self, id: ProcessId, reason: String, turn_ends: EntryTime) {
        let Some(Process { state: ProcessState::Serving(group) | ProcessState::Retiring(group, _), instances, .. }) =
            self.get(id)
        else {
            return;
        };
        let (group, instances) = (*group, instances.iter().copied().collect::<Vec<_>>());
        if instances.is_empty() {
            self.kill(id);
        } else {
            self.set_state(id, ProcessState::Retiring(group, turn_ends));
            self.processes.entry(id).and_modify(|process| process.wear.is_vacating = true);
            self.changes.push(Change::Vacate(instances, reason));
        }
    }

    /// Kills a process. Its instances stay assigned to it until it has exited.
    pub(crate) fn kill(&mut self, id: ProcessId) {
        if self.set_state(id, ProcessState::Killed).is_some_and(|before| before != ProcessState::Killed) {
            self.changes.push(Change::Kill(id));
        }
    }

    fn kill_all(&mut self, is_unwanted: impl Fn(&Process) -> bool) {
        let unwanted = self.processes.iter().filter(|(_, process)| is_unwanted(process));
        unwanted.map(|(id, _)| *id).collect::<Vec<_>>().into_iter().for_each(|id| self.kill(id));
    }

    /// Returns the instances of a process that has exited, and whether it had loaded the app.
    pub(crate) fn mark_dead(&mut self, id: ProcessId, now: EntryTime) -> Option<(BTreeSet<InstanceId>, bool)> {
        let before = self.set_state(id, ProcessState::Killed)?;
        let process = self.processes.get_mut(&id)?;
        match (before, self.revisions.get_mut(&process.revision)) {
            (ProcessState::Spare(role), Some(revision)) => revision.spares.note_death(role, now),
            (ProcessState::Serving(_), Some(revision)) if process.ready => revision.spares.note_worker_death(),
            _ => {}
        }
        Some((std::mem::take(&mut process.instances), process.ready))
    }

    pub(crate) fn forget(&mut self, id: ProcessId) {
        self.processes.remove(&id);
    }

    /// Ends idle pools, replaces processes that have reached a restart limit, and starts spares. Returns when to call it again.
    pub(crate) fn maintain(&mut self, now: EntryTime) -> Option<EntryTime> {
        while self.maintain_at.take_if(|at| *at <= now).is_some() {
            let mut deadlines = Vec::new();
            self.end_unused(now, &mut deadlines);
            let successors = self.rejuvenate(now, &mut deadlines);
            self.replenish(&successors, now, &mut deadlines);
            self.maintain_at = deadlines.into_iter().chain(self.maintain_at).min();
        }
        self.maintain_at
    }

    fn end_unused(&mut self, now: EntryTime, deadlines: &mut Vec<EntryTime>) {
        let mut idle = BTreeSet::new();
        for (id, revision) in &mut self.revisions {
            if revision.last_used.take_if(|used| used.0 + IDLE_TIMEOUT_MS <= now.0).is_some() {
                let is_busy = self.processes.values().any(|it| it.revision == *id && !it.instances.is_empty());
                revision.last_used = is_busy.then_some(now);
                idle.extend((!is_busy).then_some(*id));
            }
            deadlines.extend(revision.last_used.map(|used| EntryTime(used.0 + IDLE_TIMEOUT_MS)));
        }
        let retiring =
            |process: &Process| if let ProcessState::Retiring(group, _) = process.state { Some(group) } else { None };
        let awaited: BTreeSet<Group> = self.processes.values().filter_map(retiring).collect();
        self.kill_all(|process| match process.state {
            // A successor stays empty if its instance finishes instead of moving.
            ProcessState::Serving(group) if group.isolation.is_some() => {
                process.instances.is_empty() && !awaited.contains(&group)
            }
            ProcessState::Serving(group) => idle.contains(&group.revision),
            ProcessState::Spare(_) | ProcessState::Retiring(..) | ProcessState::Attached | ProcessState::Killed => {
                false
            }
        });
    }

    fn settings(&self, group: Group) -> Option<&RoleSettings> {
        self.spec(group.revision).map(|spec| &spec.roles[group.role])
    }

    /// The processes that are replaced one at a time: a role's pools, or the processes of a family in one session.
    fn replacement_group(&self, group: Group, process: &Process) -> (RevisionId, usize, Option<Generation>) {
        let is_own = self.settings(group).is_some_and(|settings| settings.hosting == Hosting::Process);
        (group.revision, group.role, process.session.filter(|_| is_own))
    }

    /// Replaces the processes that have reached a restart limit with loaded spares, one at a time per replacement group. Returns the groups
    /// that still wait for a spare.
    fn rejuvenate(&mut self, now: EntryTime, deadlines: &mut Vec<EntryTime>) -> Vec<Group> {
        let mut worn = Vec::new();
        for (id, process) in self.processes.iter_mut().filter(|(_, it)| it.ready && !it.wear.is_vacating) {
            let (ProcessState::Serving(group) | ProcessState::Retiring(group, _)) = process.state else { continue };
            let Some(settings) = self.revisions.get(&group.revision).map(|it| &it.spec.roles[group.role]) else {
                continue;
            };
            if let Some(reason) = process.wear.reason(settings, now) {
                worn.push((*id, group, reason));
                continue;
            }
            // Another agent measures its processes without being asked.
            if let Some(pid) =
                process.pid.filter(|_| process.wear.take_measurement(settings, now) && group.site.is_none())
            {
                self.changes.push(Change::Measure(*id, pid));
            }
            deadlines.extend(process.wear.next_check(settings, now));
        }
        let mut taken = BTreeSet::new();
        for process in self.processes.values().filter(|_| !worn.is_empty()) {
            if let ProcessState::Retiring(group, turn_ends) = process.state
                && turn_ends > now
            {
                taken.insert(self.replacement_group(group, process));
                deadlines.push(turn_ends);
            }
        }
        let mut waiting = Vec::new();
        for (id, group, reason) in worn {
            if !taken.insert(self.replacement_group(group, &self.processes[&id])) {
                continue;
            }
            // Resources pass to the next process only when this one has exited, so no successor can load in advance.
            let holds_resources = self.settings(group).is_some_and(|settings| !settings.resources.is_empty());
            let needs_successor =
                self.processes[&id].state == ProcessState::Serving(group) && !holds_resources && group.site.is_none();
            let mut spares = self.revisions[&group.revision].spares.of(Some(group.role)).iter();
            if needs_successor && !spares.any(|spare| self.processes[spare].ready) {
                waiting.push(group);
                continue;
            }
            self.vacate(id, reason, EntryTime(now.0 + REPLACEMENT_TIMEOUT_MS));
            if needs_successor {
                self.add(group);
            }
        }
        waiting
    }

    fn replenish(&mut self, successors: &[Group], now: EntryTime, deadlines: &mut Vec<EntryTime>) {
        let serving: BTreeSet<_> =
            self.groups.keys().filter(|group| group.site.is_none()).map(|group| (group.revision, group.role)).collect();
        let (mut missing, mut surplus) = (Vec::new(), Vec::new());
        for (&id, revision) in &mut self.revisions {
            let (spec, is_used) = (&*revision.spec, revision.last_used.is_some());
            let of_roles = (0..spec.roles.len()).map(|role| {
                let successors = successors.iter().filter(|it| (it.revision, it.role) == (id, role)).count();
                (Some(role), spares::target_count(spec, role, is_used, serving.contains(&(id, role))) + successors)
            });
            let general = (None, usize::from(is_used && spec.roles.iter().any(spares::uses_general)));
            for (role, target_count) in of_roles.chain([general]) {
                let (count, deadline) = revision.spares.missing(role, target_count, now);
                missing.extend(std::iter::repeat_n((id, role), count));
                surplus.extend(revision.spares.of(role).iter().skip(target_count).copied());
                deadlines.extend(deadline);
            }
        }
        for (revision, role) in missing {
            let id = self.spawn(revision, role, None);
            self.revisions.entry(revision).and_modify(|it| it.spares.insert(role, id));
        }
        for id in surplus {
            self.kill(id);
        }
    }
}
