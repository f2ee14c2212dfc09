//! Keeps the queues of sessions that wait for `max_concurrent` or `max_concurrent_per_key`, and decides which are admitted next.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use rekindle_model::ids::Generation;
use rekindle_model::session::SessionHead;
use rekindle_model::session::flow::SessionFlow;
use rekindle_model::session::lifecycle::Phase;

use super::Apps;
use super::fair_queue::{FairQueue, Item};
use super::keys::Keys;

/// The order in which the queued sessions of each app are admitted.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Admissions {
    /// By app and workflow.
    queues: BTreeMap<String, BTreeMap<String, Queue>>,
    /// Debounced sessions that have a key and are still delayed, by app and key.
    bursts: BTreeSet<(String, String, Generation)>,
}

impl Admissions {
    pub fn update(&mut self, session: &Keys<'_>, app: &str, is_added: bool) {
        let (has_key, workflow) = (!session.flow.key().is_empty(), &*session.workflow);
        if has_key && session.flow.is_debouncing(&session.phase) {
            let burst = (app.to_owned(), session.flow.key().to_owned(), session.generation);
            _ = if is_added { self.bursts.insert(burst) } else { self.bursts.remove(&burst) };
        }
        let lane = session.flow.admission_lane();
        let is_counted = session.is_admitted && (!lane.is_empty() || !workflow.is_empty());
        if *session.phase != Phase::Queued && !is_counted {
            return;
        }
        let queues = self.queues.entry(app.to_owned()).or_default();
        let queue = queues.entry(workflow.to_owned()).or_default();
        if is_counted {
            let holder = (lane.clone(), session.generation);
            _ = if is_added { queue.holders.insert(holder) } else { queue.holders.remove(&holder) };
            queue.sessions.set_active(lane, is_added);
        } else {
            queue.sessions.set_waiting(lane, queue_item(session.generation, &session.flow), is_added);
        }
        if queue.sessions.is_empty() && queues.remove(workflow).is_some() && queues.is_empty() {
            self.queues.remove(app);
        }
    }

    /// Adds a terminated session to the count of its key, or removes it. It does not count against `max_concurrent`.
    pub(crate) fn count_remnant(&mut self, (app, workflow): (&str, &str), key: &str, is_added: bool) {
        let queues = self.queues.entry(app.to_owned()).or_default();
        let queue = queues.entry(workflow.to_owned()).or_default();
        queue.sessions.set_active(key.to_owned(), is_added);
        if queue.sessions.is_empty() && queues.remove(workflow).is_some() && queues.is_empty() {
            self.queues.remove(app);
        }
    }

    /// Up to `max` sessions that an app with `active` active sessions can admit, in admission order.
    pub fn next(&self, apps: &Apps, app: &str, active: u64, max: usize) -> Vec<Generation> {
        let at_most = |free: u64| usize::try_from(free).unwrap_or(usize::MAX).min(max);
        let limit = apps.app(app).and_then(|app| app.max_concurrent).unwrap_or(u64::MAX);
        let count = at_most(limit.saturating_sub(active));
        let queues = self.queues.get(app).into_iter().flatten();
        let own = |(workflow, queue): (&String, &Queue)| {
            queue.sessions.next(count.min(at_most(free_slots(apps, (app, workflow), queue.active()))))
        };
        let mut ranks: Vec<_> = queues.flat_map(own).collect();
        ranks.sort_unstable();
        ranks.into_iter().take(count).map(|(.., session)| session).collect()
    }

    /// Whether a new, delayed or queued session may be admitted now.
    pub fn may_admit(&self, apps: &Apps, session: &SessionHead, app: &str, active: u64) -> bool {
        let limit = apps.app(app).and_then(|app| app.max_concurrent);
        let allows = |(workflow, queue): (&String, &Queue)| {
            let lane = session.flow.admission_lane();
            let item = queue_item(session.generation, &session.flow);
            let free = free_slots(apps, (app, workflow), queue.active());
            // Keys compete only for a `max_concurrent`, and workflows only for that of their app.
            if *workflow != session.workflow {
                return limit.is_none() || free == 0 || queue.sessions.leads_others(None, &item);
            }
            let competes = limit.is_some() || free < u64::MAX;
            free > 0
                && queue.sessions.leads_lane(&lane, &item)
                && (!competes || queue.sessions.leads_others(Some(&lane), &item))
        };
        limit.is_none_or(|limit| active < limit) && self.queues.get(app).into_iter().flatten().all(allows)
    }

    /// The next queued session of this session's key, if other keys or workflows compete with it.
    pub fn successor(&self, session: &SessionHead, app: &str) -> Option<Generation> {
        let queues = self.queues.get(app)?;
        let queue = queues.get(&session.workflow).filter(|queue| queue.sessions.lanes() > 1 || queues.len() > 1)?;
        queue.sessions.first_in(&session.flow.admission_lane())
    }

    /// Whether a workflow has reached its own `max_concurrent`.
    pub fn is_full(&self, apps: &Apps, (app, workflow): (&str, &str)) -> bool {
        let queue = self.queues.get(app).and_then(|queues| queues.get(workflow));
        free_slots(apps, (app, workflow), queue.map_or(0, Queue::active)) == 0
    }

    /// The admitted sessions of a workflow, or of one of its keys. Within a key, the newest comes first.
    pub fn holders(&self, (app, workflow): (&str, &str), key: Option<&str>) -> impl Iterator<Item = Generation> {
        let bound =
            |generation| key.map_or(Bound::Unbounded, |key| Bound::Included((key.to_owned(), Generation(generation))));
        let queue = self.queues.get(app).and_then(|queues| queues.get(workflow));
        let holders = queue.map_or_default(|queue| queue.holders.range((bound(0), bound(u64::MAX))));
        holders.rev().map(|(_, generation)| *generation)
    }

    pub fn bursts(&self, app: &str, key: &str) -> impl Iterator<Item = Generation> {
        let bound = |generation| (app.to_owned(), key.to_owned(), Generation(generation));
        self.bursts.range(bound(0)..=bound(u64::MAX)).map(|(.., generation)| *generation)
    }
}

/// The sessions of one workflow.
#[derive(Debug, Default, PartialEq, Eq)]
struct Queue {
    sessions: FairQueue<Generation>,
    /// The admitted sessions, by key.
    holders: BTreeSet<(String, Generation)>,
}

impl Queue {
    fn active(&self) -> u64 {
        self.holders.len() as u64
    }
}

fn queue_item(session: Generation, flow: &SessionFlow) -> Item<Generation> {
    Item::new(session, flow.priority(), flow.turn().max(session.0), flow.max_concurrent_per_key())
}

/// How many more sessions a workflow's own `max_concurrent` admits. The latest revision's limit applies to all revisions.
fn free_slots(apps: &Apps, (app, workflow): (&str, &str), active: u64) -> u64 {
    let spec = apps.latest(app).and_then(|(_, latest)| latest.spec.workflows.get(workflow));
    // A workflow may exist only in a script, whose revision does not become the latest.
    let of_runs = apps.revisions_of(app).filter(|(_, revision)| revision.spec.is_from_run());
    let of_run = || of_runs.filter_map(|(_, revision)| revision.spec.workflows.get(workflow)).last();
    let spec = if workflow.is_empty() { None } else { spec.or_else(of_run) };
    let limit = spec.and_then(|spec| spec.0.max_concurrent);
    limit.map_or(u64::MAX, |limit| limit.saturating_sub(active))
}
