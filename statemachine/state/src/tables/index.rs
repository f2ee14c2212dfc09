//! Maintains the indexes that find unfinished sessions without a scan, for example those that are due, queued, or assigned to an agent.
//! They are derived from the sessions and never stored.

use std::borrow::Borrow;
use std::cmp::Reverse;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::cluster::leases::Host;
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::revision::RevisionId;
use rekindle_model::session::SessionHead;
use rekindle_model::session::binding::Binding;
use rekindle_model::session::flow::Remnant;
use rekindle_model::session::lifecycle::{Phase, Status};

use super::Apps;
use super::admissions::Admissions;
use super::buckets::Buckets;
use super::keys::{Keys, is_same_stage};
use super::networks::RecentNetworks;

const UNFINISHED: [Status; 5] = [Status::Delayed, Status::Queued, Status::Running, Status::Waiting, Status::Paused];

/// Sessions, with the highest priority first.
type ByPriority = BTreeSet<(Reverse<i32>, Generation)>;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Index {
    due: BTreeSet<(EntryTime, Generation)>,
    ready: BTreeMap<RevisionId, BTreeSet<Generation>>,
    hosted: BTreeMap<Host, BTreeSet<Generation>>,
    delegated: BTreeMap<Host, BTreeSet<Generation>>,
    unplaced: BTreeSet<Generation>,
    bound: BTreeMap<Binding, BTreeSet<Generation>>,
    /// By app and role, with their priorities.
    awaiting: BTreeMap<(String, String), ByPriority>,
    sizing: BTreeSet<Generation>,
    /// By app and workflow.
    workflows: BTreeMap<String, BTreeMap<String, BTreeSet<Generation>>>,
    descendants: BTreeSet<Generation>,
    /// By ancestor, which may have finished.
    paused_descendants: BTreeMap<Generation, BTreeSet<Generation>>,
    queues: BTreeMap<String, BTreeSet<Generation>>,
    active: BTreeMap<String, BTreeSet<Generation>>,
    revisions: BTreeMap<RevisionId, u64>,
    /// The session counts of each app and workflow, in the order of [`UNFINISHED`].
    statuses: BTreeMap<(String, String), [u64; UNFINISHED.len()]>,
    pub admissions: Admissions,
    pub buckets: Buckets,
    pub networks: RecentNetworks,
    paused: u64,
    bytes: u64,
    offloaded_bytes: u64,
}

impl Index {
    pub fn of(apps: &Apps) -> Self {
        let mut index = Index { buckets: Buckets::of(apps), ..Index::default() };
        for session in apps.sessions() {
            index.add(session, &apps.spec_of(session).app);
        }
        apps.flow.remnants.values().for_each(|remnant| count_remnant(remnant, &mut index, true));
        index.buckets.refresh(apps, false);
        index
    }

    pub fn add(&mut self, session: &SessionHead, app: &str) {
        self.update(app, None, Some(&Keys::of(session)));
    }

    pub fn remove(&mut self, session: &SessionHead, app: &str) {
        self.update(app, Some(&Keys::of(session)), None);
    }

    /// Moves a session within each index whose keys differ. `None` stands for a session that does not exist.
    pub fn update(&mut self, app: &str, before: Option<&Keys<'_>>, after: Option<&Keys<'_>>) {
        // The keys to remove, and then those to add.
        let changes = |is_same: fn(&Keys<'_>, &Keys<'_>) -> bool| {
            let differs = before.zip(after).is_none_or(|(before, after)| !is_same(before, after));
            let both = before.map(|keys| (keys, false)).into_iter().chain(after.map(|keys| (keys, true)));
            both.filter(move |_| differs)
        };
        for (keys, is_added) in changes(|old, new| old.workflow == new.workflow) {
            if !keys.workflow.is_empty() {
                let list = |workflows: &mut _| set_in(workflows, &*keys.workflow, keys.generation, is_added);
                change_entry(&mut self.workflows, app.to_owned(), list);
            }
        }
        for (keys, is_added) in changes(|old, new| old.may_descend == new.may_descend) {
            set(&mut self.descendants, keys.generation, is_added && keys.may_descend);
        }
        for (keys, is_added) in changes(|old, new| old.due == new.due) {
            if let Some(due) = keys.due {
                set(&mut self.due, (due, keys.generation), is_added);
            }
        }
        for (keys, is_added) in changes(is_same_stage) {
            self.set_stage(keys, app, is_added);
        }
        for (keys, is_added) in changes(|old, new| old.delegates == new.delegates) {
            keys.delegates.iter().for_each(|host| set_in(&mut self.delegated, host, keys.generation, is_added));
        }
        for (keys, is_added) in changes(|old, new| old.binding == new.binding) {
            if *keys.binding != Binding::default() {
                set_in(&mut self.bound, &*keys.binding, keys.generation, is_added);
            }
        }
        for (keys, is_added) in
            changes(|old, new| old.awaited == new.awaited && old.flow.priority() == new.flow.priority())
        {
            let place = (Reverse(keys.flow.priority()), keys.generation);
            for role in &keys.awaited {
                change_entry(&mut self.awaiting, (app.to_owned(), role.clone()), |all| set(all, place, is_added));
            }
        }
        for (keys, is_added) in changes(|old, new| old.has_unplaced_seats == new.has_unplaced_seats) {
            set(&mut self.unplaced, keys.generation, is_added && keys.has_unplaced_seats);
        }
        for (keys, is_added) in changes(|old, new| old.has_sized_children == new.has_sized_children) {
            set(&mut self.sizing, keys.generation, is_added && keys.has_sized_children);
        }
        for (keys, is_added) in changes(|old, new| old.paused_below == new.paused_below) {
            for ancestor in &keys.paused_below {
                set_in(&mut self.paused_descendants, ancestor, keys.generation, is_added);
            }
        }
        for (keys, is_added) in changes(|old, new| old.is_admitted == new.is_admitted) {
            set_in(&mut self.active, app, keys.generation, is_added && keys.is_admitted);
        }
        for (keys, is_added) in
            changes(|old, new| is_same_stage(old, new) && old.is_admitted == new.is_admitted && old.flow == new.flow)
        {
            self.admissions.update(keys, app, is_added);
            self.buckets.update(keys, if is_added { before } else { after }, app, is_added);
        }
        self.bytes = self.bytes + after.map_or(0, |keys| keys.bytes) - before.map_or(0, |keys| keys.bytes);
        self.offloaded_bytes += after.map_or(0, |keys| keys.offloaded_bytes);
        self.offloaded_bytes -= before.map_or(0, |keys| keys.offloaded_bytes);
    }

    fn set_stage(&mut self, keys: &Keys<'_>, app: &str, is_added: bool) {
        let count = |count: &mut u64| *count = if is_added { *count + 1 } else { *count - 1 };
        match &*keys.phase {
            Phase::Ready => set_in(&mut self.ready, &keys.revision, keys.generation, is_added),
            Phase::Running(host) => set_in(&mut self.hosted, host, keys.generation, is_added),
            Phase::Queued => set_in(&mut self.queues, app, keys.generation, is_added),
            Phase::Paused => count(&mut self.paused),
            Phase::Delayed | Phase::Waiting => {}
        }
        for revision in keys.revisions.into_iter().flatten() {
            change_entry(&mut self.revisions, revision, count);
        }
        change_entry(&mut self.statuses, (app.to_owned(), keys.workflow.to_string()), |counts| {
            let own = UNFINISHED.iter().zip(counts).filter(|(status, _)| **status == Status::of(&keys.phase));
            own.map(|(_, sessions)| sessions).for_each(count);
        });
    }

    /// The number of an app's sessions with each unfinished status.
    pub fn statuses(&self, app: &str) -> impl Iterator<Item = (Status, u64)> + use<> {
        let own = self.statuses.range((app.to_owned(), String::new())..).take_while(|((its, _), _)| its == app);
        let totals: [u64; UNFINISHED.len()] = std::array::from_fn(|at| own.clone().map(|(_, counts)| counts[at]).sum());
        UNFINISHED.into_iter().zip(totals)
    }

    /// The number of a workflow's sessions with each unfinished status.
    pub fn workflow_statuses(&self, app: &str, workflow: &str) -> impl Iterator<Item = (Status, u64)> + use<> {
        let counts = self.statuses.get(&(app.to_owned(), workflow.to_owned())).copied();
        UNFINISHED.into_iter().zip(counts.unwrap_or_default())
    }

    /// A workflow's sessions, from this one to the oldest.
    pub fn of_workflow_from(&self, app: &str, workflow: &str, newest: Generation) -> impl Iterator<Item = Generation> {
        let sessions = self.workflows.get(app).and_then(|workflows| workflows.get(workflow));
        sessions.into_iter().flat_map(move |sessions| sessions.range(..=newest).rev().copied())
    }

    /// The sessions that may have a parent or an original, from this one to the oldest.
    pub fn descendants_from(&self, newest: Generation) -> impl Iterator<Item = Generation> {
        self.descendants.range(..=newest).rev().copied()
    }

    /// The held and the awaited permits of a limit, over all its keys.
    pub fn permits(&self, app: &str, limit: &str) -> (u64, u64) {
        self.buckets.usage(app, limit)
    }

    /// Delays, timers and timeouts, earliest first.
    pub fn due(&self) -> impl Iterator<Item = (EntryTime, Generation)> {
        self.due.iter().copied()
    }

    /// The next time at which a session has to be woken, for a timer or for a permit.
    pub fn next_due(&self) -> Option<EntryTime> {
        self.due.first().map(|(at, _)| *at).into_iter().chain(self.buckets.next_due()).min()
    }

    /// Whether no session waits to be admitted, placed or granted a permit, and [`Index::next_due`] is `due`.
    pub fn is_idle_until(&self, due: Option<EntryTime>) -> bool {
        let has_backlog = !(self.queues.is_empty() && self.ready.is_empty() && self.unplaced.is_empty());
        !has_backlog && self.sizing.is_empty() && self.buckets.next_due().is_none() && self.next_due() == due
    }

    /// Sessions that can be admitted or granted a permit now, in the order in which they have to be woken. `max` applies to each app's
    /// queue separately, and to all step limits together.
    pub fn admissible(&self, apps: &Apps, now: EntryTime, max: usize) -> Vec<Generation> {
        let admitted = self.queues.keys().flat_map(|app| self.admissions.next(apps, app, self.active(app), max));
        admitted.chain(self.buckets.grantees(apps, now, max)).collect()
    }

    /// Sessions that wait for an agent, by revision and oldest first.
    pub fn ready(&self) -> impl Iterator<Item = (RevisionId, &BTreeSet<Generation>)> {
        self.ready.iter().map(|(revision, sessions)| (*revision, sessions))
    }

    /// The sessions that have a pin or the version of a service, by their binding.
    pub fn bound(&self) -> impl Iterator<Item = (&Binding, &BTreeSet<Generation>)> {
        self.bound.iter()
    }

    /// By app and role, the sessions on no agent that wait for a worker: the highest priority first, and then the oldest.
    pub fn awaiting(&self) -> impl Iterator<Item = (&(String, String), impl ExactSizeIterator<Item = Generation>)> {
        self.awaiting.iter().map(|(role, sessions)| (role, sessions.iter().map(|(_, session)| *session)))
    }

    /// Agents that have sessions or delegations. Their leases may have ended.
    pub fn hosts(&self) -> impl Iterator<Item = &Host> {
        self.hosted.keys().chain(self.delegated.keys().filter(|host| !self.hosted.contains_key(host)))
    }

    pub fn hosted(&self, host: &Host) -> impl Iterator<Item = Generation> {
        self.hosted.get(host).into_iter().flatten().copied()
    }

    /// The sessions that are assigned to an agent, and those that have a delegation to it.
    pub fn involving(&self, host: &Host) -> impl Iterator<Item = Generation> {
        let (hosted, delegated) = (self.hosted.get(host), self.delegated.get(host).into_iter().flatten());
        self.hosted(host).chain(delegated.filter(move |it| hosted.is_none_or(|hosted| !hosted.contains(it))).copied())
    }

    pub fn delegations(&self, host: &Host) -> usize {
        self.delegated.get(host).map_or(0, BTreeSet::len)
    }

    /// Running sessions with seats that wait for an agent, oldest first.
    pub fn unplaced(&self) -> impl Iterator<Item = Generation> {
        self.unplaced.iter().copied()
    }

    /// Sessions with children that wait for their protocol to be compiled, oldest first.
    pub fn sizing(&self) -> impl Iterator<Item = Generation> {
        self.sizing.iter().copied()
    }

    /// The descendants of a session that have a pause of their own, oldest first.
    pub fn paused_descendants(&self, ancestor: Generation) -> impl Iterator<Item = Generation> {
        self.paused_descendants.get(&ancestor).into_iter().flatten().copied()
    }

    pub fn load(&self, host: &Host) -> usize {
        self.hosted.get(host).map_or(0, BTreeSet::len)
    }

    /// The apps that have a queue, with their queued sessions, oldest first.
    pub fn queues(&self) -> impl Iterator<Item = (&String, &BTreeSet<Generation>)> {
        self.queues.iter()
    }

    pub fn queue(&self, app: &str) -> Option<&BTreeSet<Generation>> {
        self.queues.get(app)
    }

    /// Sessions of an app that count against `max_concurrent`.
    pub fn active(&self, app: &str) -> u64 {
        self.active.get(app).map_or(0, |sessions| sessions.len() as u64)
    }

    /// The [`Index::active`] sessions, newest first.
    pub(super) fn admitted(&self, app: &str) -> impl Iterator<Item = Generation> {
        self.active.get(app).into_iter().flatten().rev().copied()
    }

    pub fn sessions_of(&self, revision: RevisionId) -> u64 {
        self.revisions.get(&revision).copied().unwrap_or(0)
    }

    pub fn paused(&self) -> u64 {
        self.paused
    }

    /// An estimate of the memory of all unfinished sessions.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// An estimate of the size of all unfinished sessions, with their offloaded pasts.
    pub fn whole_bytes(&self) -> u64 {
        self.bytes + self.offloaded_bytes
    }
}

pub fn count_remnant(remnant: &Remnant, index: &mut Index, is_added: bool) {
    if let Some(key) = &remnant.key {
        index.admissions.count_remnant((&remnant.app, &remnant.workflow), key, is_added);
    }
    for limit in &remnant.limits {
        index.buckets.count_remnant(&remnant.app, limit, is_added);
    }
}

fn set<T: Ord>(items: &mut BTreeSet<T>, item: T, is_member: bool) {
    _ = if is_member { items.insert(item) } else { items.remove(&item) };
}

/// Keeps no empty set.
fn set_in<K, Q>(sets: &mut BTreeMap<K, BTreeSet<Generation>>, key: &Q, generation: Generation, is_member: bool)
where
    K: Ord + Borrow<Q>,
    Q: Ord + ToOwned<Owned = K> + ?Sized,
{
    if let Some(sessions) = sets.get_mut(key) {
        set(sessions, generation, is_member);
        if sessions.is_empty() {
            sets.remove(key);
        }
    } else if is_member {
        sets.insert(key.to_owned(), BTreeSet::from([generation]));
    }
}

/// Keeps no default value.
fn change_entry<K: Ord, V: Default + PartialEq>(map: &mut BTreeMap<K, V>, key: K, change: impl FnOnce(&mut V)) {
    let mut entry = match map.entry(key) {
        Entry::Occupied(entry) => entry,
        Entry::Vacant(entry) => entry.insert_entry(V::default()),
    };
    change(entry.get_mut());
    if *entry.get() == V::default() {
        entry.remove();
    }
}
