//! Flow control: which queued session is admitted next, and which step may run under a limit.
//!
//! Keys, priorities and [`permits`] are stored in their sessions, and the queues are derived from those. A key without unfinished sessions
//! therefore costs nothing.
//!
//! Invariants
//! * each key has at most `max_concurrent_per_key` admitted sessions, counting terminated ones that may still run ([`remnants`]);
//! * queued sessions of one key and priority are admitted in the order of their starts.

pub(super) mod buckets;
mod fair_queue;
pub mod permits;
pub(super) mod remnants;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use self::buckets::{BucketId, Deficit};
use self::fair_queue::{FairQueue, Item};
use self::permits::Permit;
use self::remnants::Remnant;
use super::blobs::REFERENCE;
use super::command::{AppReply, Refusal, Start};
use super::revision::RevisionSpec;
use super::session::{AppSession, Phase};
use super::{ApplyContext, Apps, limits};
use crate::ids::{EntryTime, Generation};
use crate::printable::excerpt;
use crate::shared::SharedMap;

/// A session's queueing key and priority, as given at its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Flow {
    /// Empty if the session has no key.
    pub key: String,
    /// Higher ones come first.
    pub priority: i32,
}

/// Delays a start, and lets a later start with the same id or key replace its input and options.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Debounce {
    pub quiet_ms: u64,
    /// The id prefix to which the client is limited. The start cannot replace the input of a session outside it.
    pub scope: String,
}

/// The flow control state that outlives sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FlowState {
    pub(super) deficits: SharedMap<BucketId, Deficit>,
    pub(super) remnants: SharedMap<Generation, Remnant>,
}

/// A session's flow control state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SessionFlow {
    flow: Flow,
    /// The limit of the revision with which the session started.
    max_concurrent_per_key: Option<u64>,
    /// Its place in the round-robin between keys: the log index at which the previous session of its key was admitted. Set only if other
    /// keys were in use.
    turn: u64,
    is_debounced: bool,
    permits: Vec<Permit>,
    /// The number of permits requested so far.
    requested: u64,
}

impl Flow {
    pub fn is_default(&self) -> bool {
        *self == Flow::default()
    }
}

impl AppSession {
    pub fn flow(&self) -> Flow {
        self.flow.as_ref().map(|state| state.flow.clone()).unwrap_or_default()
    }

    fn flow_mut(&mut self) -> &mut SessionFlow {
        self.flow.get_or_insert_default()
    }

    fn key(&self) -> &str {
        self.flow.as_ref().map_or("", |state| &state.flow.key)
    }

    fn priority(&self) -> i32 {
        self.flow.as_ref().map_or(0, |state| state.flow.priority)
    }

    /// The session's lane in the fair queue, which is its key. Sessions without a key share the empty lane.
    fn lane(&self) -> String {
        self.key().to_owned()
    }

    fn queue_item(&self) -> Item<Generation> {
        let state = self.flow.as_deref();
        let turn = state.map_or(0, |state| state.turn).max(self.generation.0);
        Item::new(self.generation, self.priority(), turn, state.and_then(|state| state.max_concurrent_per_key))
    }

    fn is_debouncing(&self) -> bool {
        self.phase == Phase::Delayed && self.flow.as_ref().is_some_and(|state| state.is_debounced)
    }

    /// Applies the key, priority and debounce options of a start to the new session.
    pub(super) fn join_flow(&mut self, start: &Start, spec: &RevisionSpec) {
        let (flow, is_debounced) = (start.flow.clone(), start.debounce.is_some());
        if is_debounced || !flow.is_default() {
            let max_concurrent_per_key = spec.max_concurrent_per_key.filter(|_| !flow.key.is_empty());
            *self.flow_mut() = SessionFlow { flow, max_concurrent_per_key, is_debounced, ..SessionFlow::default() };
        }
        if let Some(debounce) = &start.debounce {
            self.postpone(EntryTime(self.started.0.saturating_add(debounce.quiet_ms)));
        }
    }

    /// Extends its delay. Its timeout counts from the end of the delay.
    fn postpone(&mut self, until: EntryTime) {
        let extension = until.0.saturating_sub(self.not_before.0);
        self.not_before.0 += extension;
        self.deadline = self.deadline.map(|deadline| EntryTime(deadline.0.saturating_add(extension)));
    }

    /// Why it is in [`Phase::Queued`].
    pub(super) fn queued_reason(&self, spec: &RevisionSpec) -> String {
        if self.flow.as_ref().is_some_and(|state| state.max_concurrent_per_key.is_some()) {
            format!("key `{}` waits for its turn under `max_concurrent_per_key` or `max_concurrent`", self.key())
        } else if !self.workflow.is_empty() && spec.max_concurrent.is_some() {
            "the workflow or its app has reached `max_concurrent`".to_owned()
        } else {
            "the app has reached `max_concurrent`".to_owned()
        }
    }
}

/// The order in which the queued sessions of each app are admitted.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Admissions {
    /// By app and workflow.
    queues: BTreeMap<String, BTreeMap<String, Queue>>,
    /// Debounced sessions that have a key and are still delayed, by app and key.
    bursts: BTreeSet<(String, String, Generation)>,
}

/// The sessions of one workflow.
#[derive(Debug, Default, PartialEq, Eq)]
struct Queue {
    sessions: FairQueue<Generation>,
    active: u64,
}

/// How many more sessions a workflow's own `max_concurrent` admits. The latest revision's limit applies to all revisions.
fn free_slots(apps: &Apps, (app, workflow): (&str, &str), active: u64) -> u64 {
    let spec = apps.latest(app).and_then(|(_, latest)| latest.spec.workflows.get(workflow));
    let limit = spec.filter(|_| !workflow.is_empty()).and_then(|spec| spec.0.max_concurrent);
    limit.map_or(u64::MAX, |limit| limit.saturating_sub(active))
}

impl Admissions {
    pub(super) fn update(&mut self, session: &AppSession, app: &str, is_added: bool) {
        let (has_key, workflow) = (!session.key().is_empty(), &session.workflow);
        if has_key && session.is_debouncing() {
            let burst = (app.to_owned(), session.lane(), session.generation);
            _ = if is_added { self.bursts.insert(burst) } else { self.bursts.remove(&burst) };
        }
        let is_counted = session.admitted && (has_key || !workflow.is_empty());
        if session.phase != Phase::Queued && !is_counted {
            return;
        }
        let queues = self.queues.entry(app.to_owned()).or_default();
        let queue = queues.entry(workflow.clone()).or_default();
        if is_counted {
            queue.active = if is_added { queue.active + 1 } else { queue.active - 1 };
            queue.sessions.set_active(session.lane(), is_added);
        } else {
            queue.sessions.set_waiting(session.lane(), session.queue_item(), is_added);
        }
        if queue.sessions.is_empty() && queues.remove(workflow).is_some() && queues.is_empty() {
            self.queues.remove(app);
        }
    }

    /// Adds a terminated session to the count of its key, or removes it. It does not count against `max_concurrent`.
    fn count_remnant(&mut self, (app, workflow): (&str, &str), key: &str, is_added: bool) {
        let queues = self.queues.entry(app.to_owned()).or_default();
        let queue = queues.entry(workflow.to_owned()).or_default();
        queue.sessions.set_active(key.to_owned(), is_added);
        if queue.sessions.is_empty() && queues.remove(workflow).is_some() && queues.is_empty() {
            self.queues.remove(app);
        }
    }

    /// Up to `max` sessions that an app with `active` active sessions can admit, in admission order.
    pub(super) fn next(&self, apps: &Apps, app: &str, active: u64, max: usize) -> Vec<Generation> {
        let at_most = |free: u64| usize::try_from(free).unwrap_or(usize::MAX).min(max);
        let limit = apps.app(app).and_then(|app| app.max_concurrent).unwrap_or(u64::MAX);
        let count = at_most(limit.saturating_sub(active));
        let queues = self.queues.get(app).into_iter().flatten();
        let own = |(workflow, queue): (&String, &Queue)| {
            queue.sessions.next(count.min(at_most(free_slots(apps, (app, workflow), queue.active))))
        };
        let mut ranks: Vec<_> = queues.flat_map(own).collect();
        ranks.sort_unstable();
        ranks.into_iter().take(count).map(|(.., session)| session).collect()
    }
}

pub(super) fn check(start: &Start) -> Result<(), Refusal> {
    let key = &start.flow.key;
    if key.len() > limits::FLOW_KEY_BYTES || key.chars().any(char::is_control) {
        let (key, limit) = (excerpt(key, limits::NAME_BYTES), limits::FLOW_KEY_BYTES);
        return Err(Refusal::Invalid(format!(
            "`{key}` cannot be a key: use at most {limit} bytes without control characters"
        )));
    }
    if start.debounce.is_some() && start.signal.is_some() {
        return Err(Refusal::Invalid("a start cannot have both `debounce` and `signal`".to_owned()));
    }
    // A blob belongs to one session id, and a debounced input may go to another.
    if start.debounce.is_some() && start.input.content_type == REFERENCE {
        let limit = limits::VALUE_BYTES;
        return Err(Refusal::Limit(format!("the input of a debounced start has at most {limit} bytes")));
    }
    Ok(())
}

/// Whether a new, delayed or queued session may be admitted now.
pub(super) fn may_admit(context: &ApplyContext<'_>, session: &AppSession, app: &str) -> bool {
    let limit = context.state.app(app).and_then(|app| app.max_concurrent);
    let allows = |(workflow, queue): (&String, &Queue)| {
        let (lane, item) = (session.lane(), session.queue_item());
        let free = free_slots(context.state, (app, workflow), queue.active);
        // Keys compete only for a `max_concurrent`, and workflows only for that of their app.
        if *workflow != session.workflow {
            return limit.is_none() || free == 0 || queue.sessions.leads_others(None, &item);
        }
        let competes = limit.is_some() || free < u64::MAX;
        free > 0
            && queue.sessions.leads_lane(&lane, &item)
            && (!competes || queue.sessions.leads_others(Some(&lane), &item))
    };
    limit.is_none_or(|limit| context.index.active(app) < limit)
        && context.index.admissions.queues.get(app).into_iter().flatten().all(allows)
}

/// Moves a session's key behind the other keys, after the session was admitted.
pub(super) fn pass_turn(context: &mut ApplyContext<'_>, generation: Generation) -> Result<(), Refusal> {
    let session = context.state.session(generation).ok_or(Refusal::Stale)?;
    let queues = context.index.admissions.queues.get(&context.state.spec_of(session).app);
    let has_rivals = |queue: &&Queue| queue.sessions.lanes() > 1 || queues.is_some_and(|queues| queues.len() > 1);
    let queue = queues.and_then(|queues| queues.get(&session.workflow)).filter(has_rivals);
    let (next, entry) = (queue.and_then(|queue| queue.sessions.first_in(session.key())), context.entry);
    next.map_or(Ok(()), |next| context.change(next, |next, _, _| next.flow_mut().turn = entry))
}

/// If a debounced session is still waiting for this id or key, gives it the input, labels, priority, timeout and trace of the new start.
pub(super) fn debounce(context: &mut ApplyContext<'_>, start: &Start) -> Option<AppReply> {
    let (Debounce { quiet_ms, scope }, now) = (start.debounce.as_ref()?, context.now);
    let ((_, spec), key) = (context.state.resolve(&start.app).ok()?, &start.flow.key);
    let is_open = |session: &&AppSession| {
        session.is_debouncing()
            && session.not_before > now
            && session.id.0.starts_with(scope)
            && session.key() == key
            && context.state.spec_of(session).name() == spec.name()
    };
    let session = match context.state.find(&start.id) {
        Some(session) => Some(session).filter(is_open),
        None if context.state.history.in_state(&start.id).is_some() => None,
        None => {
            let bound = |generation| (spec.app.clone(), key.clone(), Generation(generation));
            let bursts = context.index.admissions.bursts.range(bound(0)..=bound(u64::MAX));
            bursts.filter_map(|(.., generation)| context.state.session(*generation)).find(is_open)
        }
    }?;
    let replace = |session: &mut AppSession, spec: &RevisionSpec, _: &mut Vec<_>| {
        (session.input, session.labels) = (start.input.clone(), start.labels.clone());
        session.flow_mut().flow.priority = start.flow.priority;
        session.join_trace(start.trace.as_ref());
        // The app's name has both prefixes, so the longer one implies the other.
        if start.apps.len() > session.apps.len() {
            session.apps.clone_from(&start.apps);
        }
        session.not_before = EntryTime(now.0.saturating_add(start.delay_ms.max(*quiet_ms)));
        let timeout_ms = start.timeout_ms.or(spec.timeout_ms);
        session.deadline = timeout_ms.map(|ms| EntryTime(session.not_before.0.saturating_add(ms)));
        session.measure();
        AppReply::Debounced { id: session.id.clone() }
    };
    context.change(session.generation, replace).ok()
}
