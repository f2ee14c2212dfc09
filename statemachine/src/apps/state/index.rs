//! Indexes of the sessions that are due, queued, and assigned to each agent. They are derived from the sessions and never stored.

use std::collections::{BTreeMap, BTreeSet};

use super::Apps;
use super::admissions::Admissions;
use super::buckets::Buckets;
use crate::apps::model::{AppSession, Binding, Phase, Remnant, RevisionId, Status};
use crate::cluster::leases::Host;
use crate::ids::{EntryTime, Generation};

const UNFINISHED: [Status; 5] = [Status::Delayed, Status::Queued, Status::Running, Status::Waiting, Status::Paused];

#[derive(Debug, Default, PartialEq, Eq)]
pub struct AppIndex {
    due: BTreeSet<(EntryTime, Generation)>,
    ready: BTreeMap<RevisionId, BTreeSet<Generation>>,
    hosted: BTreeMap<Host, BTreeSet<Generation>>,
    delegated: BTreeMap<Host, BTreeSet<Generation>>,
    unplaced: BTreeSet<Generation>,
    bound: BTreeMap<Binding, BTreeSet<Generation>>,
    sizing: BTreeSet<Generation>,
    queues: BTreeMap<String, BTreeSet<Generation>>,
    active: BTreeMap<String, BTreeSet<Generation>>,
    revisions: BTreeMap<RevisionId, u64>,
    /// The session counts of each app and workflow, in the order of [`UNFINISHED`].
    statuses: BTreeMap<(String, String), [u64; UNFINISHED.len()]>,
    pub(crate) admissions: Admissions,
    pub(crate) buckets: Buckets,
    paused: u64,
    bytes: u64,
}

impl AppIndex {
    pub(crate) fn of(apps: &Apps) -> Self {
        let mut index = AppIndex { buckets: Buckets::of(apps), ..AppIndex::default() };
        for session in apps.sessions.values() {
            index.add(session, &apps.spec_of(session).app);
        }
        apps.flow.remnants.values().for_each(|remnant| remnant.count(&mut index, true));
        index.buckets.refresh(apps, false);
        index
    }

    pub(crate) fn add(&mut self, session: &AppSession, app: &str) {
        let generation = session.generation;
        self.due.extend(session.due().map(|due| (due, generation)));
        match &session.lifecycle.phase {
            Phase::Ready => _ = self.ready.entry(session.revision).or_default().insert(generation),
            Phase::Running(host) => _ = self.hosted.entry(host.clone()).or_default().insert(generation),
            Phase::Queued => _ = self.queues.entry(app.to_owned()).or_default().insert(generation),
            Phase::Paused => self.paused += 1,
            Phase::Delayed | Phase::Waiting => {}
        }
        for delegation in session.placement.delegations() {
            self.delegated.entry(delegation.share.host.clone()).or_default().insert(generation);
        }
        if session.binding != Binding::default() {
            self.bound.entry(session.binding.clone()).or_default().insert(generation);
        }
        self.unplaced.extend(session.placement.unplaced().next().map(|_| generation));
        self.sizing.extend(session.children.sized().next().map(|_| generation));
        if session.lifecycle.admitted {
            self.active.entry(app.to_owned()).or_default().insert(generation);
        }
        for revision in session.revisions().into_iter().flatten() {
            *self.revisions.entry(revision).or_default() += 1;
        }
        self.count_status(session, app, 1);
        self.admissions.update(session, app, true);
        self.buckets.update(session, app, true);
        self.bytes += session.bytes;
    }

    pub(crate) fn remove(&mut self, session: &AppSession, app: &str) {
        let generation = session.generation;
        if let Some(due) = session.due() {
            self.due.remove(&(due, generation));
        }
        match &session.lifecycle.phase {
            Phase::Ready => take(&mut self.ready, &session.revision, generation),
            Phase::Running(host) => take(&mut self.hosted, host, generation),
            Phase::Queued => take(&mut self.queues, app, generation),
            Phase::Paused => self.paused -= 1,
            Phase::Delayed | Phase::Waiting => {}
        }
        session.placement.delegations().iter().for_each(|it| take(&mut self.delegated, &it.share.host, generation));
        take(&mut self.bound, &session.binding, generation);
        self.unplaced.remove(&generation);
        self.sizing.remove(&generation);
        if session.lifecycle.admitted {
            take(&mut self.active, app, generation);
        }
        session.revisions().iter().flatten().for_each(|revision| decrement(&mut self.revisions, revision));
        self.count_status(session, app, -1);
        self.admissions.update(session, app, false);
        self.buckets.update(session, app, false);
        self.bytes -= session.bytes;
    }

    fn count_status(&mut self, session: &AppSession, app: &str, change: i64) {
        let counts = self.statuses.entry((app.to_owned(), session.workflow.clone())).or_default();
        for (_, count) in
            UNFINISHED.iter().zip(&mut *counts).filter(|(it, _)| **it == Status::of(&session.lifecycle.phase))
        {
            *count = count.saturating_add_signed(change);
        }
        if counts.iter().all(|count| *count == 0) {
            self.statuses.remove(&(app.to_owned(), session.workflow.clone()));
        }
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

    /// Whether no session waits to be admitted, placed or granted a permit, and [`AppIndex::next_due`] is `due`.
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

    /// The [`AppIndex::active`] sessions, newest first.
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
}

impl Remnant {
    pub(crate) fn count(&self, index: &mut AppIndex, is_added: bool) {
        if let Some(key) = &self.key {
            index.admissions.count_remnant((&self.app, &self.workflow), key, is_added);
        }
        for limit in &self.limits {
            index.buckets.count_remnant(&self.app, limit, is_added);
        }
    }
}

fn take<K, Q>(sets: &mut BTreeMap<K, BTreeSet<Generation>>, key: &Q, generation: Generation)
where
    K: Ord + std::borrow::Borrow<Q>,
    Q: Ord + ?Sized,
{
    if sets.get_mut(key).is_some_and(|set| set.remove(&generation) && set.is_empty()) {
        sets.remove(key);
    }
}

fn decrement<K: Ord + std::borrow::Borrow<Q>, Q: Ord + ?Sized>(counts: &mut BTreeMap<K, u64>, key: &Q) {
    match counts.get_mut(key) {
        Some(count) if *count > 1 => *count -= 1,
        _ => drop(counts.remove(key)),
    }
}
