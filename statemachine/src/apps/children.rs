//! Sessions that a role starts. To the parent, a child's start and end are timers that fire with an outcome.
//!
//! A report only requests a child. A later `Wake` of the parent starts it, because each session takes its generation from an entry of
//! its own. A child with sizes waits for `StartChild` instead, which carries its compiled protocol. The child's id follows from the
//! parent's and from the role's key, so it starts once however often the role replays.
//!
//! A child that finds its queue full stays requested, and the parent retries after a delay.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;
use serde::{Deserialize, Serialize};

use super::command::{AppEffect, AppReply, Refusal, Start, StartChild};
use super::journal::{ChildOutcome, ChildRequest};
use super::payload::{Payload, truncated};
use super::revision::RevisionId;
use super::session::{AppSession, Timer};
use super::summary::Status;
use super::{ApplyContext, limits, scheduling};
use crate::features::Feature;
use crate::ids::{EntryTime, Generation, SessionId};
use crate::shared::Shared;

/// The label of a child that names its parent.
const PARENT_LABEL: &str = "parent";
/// A refused child start is retried after the time since the first refusal divided by this, clamped to the two bounds below.
const RETRY_FRACTION: u64 = 8;
const MIN_RETRY_MS: u64 = 100;
const MAX_RETRY_MS: u64 = 30_000;

/// The backoff state of a session whose child starts have been refused since the last successful one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Refused {
    since: EntryTime,
    retry_at: EntryTime,
    /// No child of these apps starts before the retry.
    apps: BTreeSet<String>,
}

/// Appended to a child's key to form the key under which the parent waits for the child's start.
const STARTED_KEY: &str = "/started";

/// A parent's record of an unfinished child.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Child {
    role: RoleId,
    /// The input is removed once the child has started.
    pub(super) request: ChildRequest,
    generation: Option<Generation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Parent {
    generation: Generation,
    /// The child's nesting depth: 1 if its parent is a top-level session.
    depth: u16,
}

impl AppSession {
    pub(super) fn has_unstarted_child(&self, id: &SessionId) -> bool {
        self.children.iter().any(|child| child.request.id == *id && child.generation.is_none())
    }

    fn is_refused(&self, child: &Child) -> bool {
        let refused = self.refused_children.as_ref();
        child.generation.is_none() && refused.is_some_and(|it| it.apps.contains(&child.request.app))
    }

    fn awaits_wake(&self, child: &Child) -> bool {
        child.generation.is_none() && child.request.sizes.is_empty() && !self.is_refused(child)
    }

    fn awaits_protocol(&self, child: &Child) -> bool {
        child.generation.is_none() && !child.request.sizes.is_empty() && !self.is_refused(child)
    }

    /// The name of an app whose full queue delays one of the session's children.
    pub(super) fn full_queue(&self) -> Option<&str> {
        self.children.iter().find(|child| self.is_refused(child)).map(|child| child.request.app.as_str())
    }

    pub(super) fn child_retry_time(&self) -> Option<EntryTime> {
        self.refused_children.as_ref().filter(|it| !it.apps.is_empty()).map(|it| it.retry_at)
    }

    fn postpone_children(&mut self, app: String, now: EntryTime) {
        let first = || Box::new(Refused { since: now, retry_at: now, apps: BTreeSet::new() });
        let refused = self.refused_children.get_or_insert_with(first);
        let delay_ms = (now.0.saturating_sub(refused.since.0) / RETRY_FRACTION).clamp(MIN_RETRY_MS, MAX_RETRY_MS);
        refused.retry_at = EntryTime(now.0.saturating_add(delay_ms));
        refused.apps.insert(app);
    }

    /// Children without sizes that are requested and not started. Each takes one `Wake`.
    pub fn requested_children(&self) -> usize {
        self.children.iter().filter(|child| self.awaits_wake(child)).count()
    }

    /// The id of the child that the next `Wake` starts, after `earlier` others.
    pub(super) fn requested_child(&self, earlier: usize) -> Option<&SessionId> {
        self.children.iter().filter(|child| self.awaits_wake(child)).map(|child| &child.request.id).nth(earlier)
    }

    /// The id that a child gets, and the one that it gets if an earlier session holds the first.
    pub(super) fn possible_child_ids(&self, id: &SessionId) -> [SessionId; 2] {
        [id.clone(), with_suffix(id, self.generation)]
    }

    /// Children with sizes that are requested and not started. Each takes one `StartChild`.
    pub fn sized_children(&self) -> impl Iterator<Item = &ChildRequest> {
        self.children.iter().filter(|child| self.awaits_protocol(child)).map(|child| &child.request)
    }

    pub(super) fn awaited_children(&self) -> impl Iterator<Item = (RoleId, String)> {
        self.children.iter().flat_map(|child| child.request.keys().map(|key| (child.role, key.clone())))
    }

    /// Whether the request is a duplicate. A replaying role repeats the requests that are still unanswered.
    pub(super) fn knows_child(&self, role: RoleId, request: &ChildRequest) -> bool {
        self.children.iter().any(|child| child.role == role && child.request.id == request.id)
            || self.timers.iter().any(|timer| timer.role == role && request.keys().any(|key| *key == timer.key))
    }

    pub(super) fn request_child(&mut self, role: RoleId, request: &ChildRequest) {
        if !self.knows_child(role, request) {
            self.bytes += request.input.size() as u64;
            self.children.push(Child { role, request: request.clone(), generation: None });
        }
    }

    /// Records that the role no longer waits for this key.
    pub(super) fn ignore_child(&mut self, role: RoleId, key: &str) {
        for child in self.children.iter_mut().filter(|child| child.role == role) {
            child.request.on_start.take_if(|own| own == key);
            child.request.on_finish.take_if(|own| own == key);
        }
    }

    /// Drops the child with this key, which a rollback has replaced. [`cancel_dropped`] cancels it if it has started.
    pub(super) fn drop_child(&mut self, role: RoleId, key: &str) {
        let is_its = |own: &str| own.strip_prefix(key).is_some_and(|rest| rest.is_empty() || rest == STARTED_KEY);
        self.timers.retain(|timer| timer.role != role || !is_its(&timer.key));
        let dropped = self.children.extract_if(.., |it| it.role == role && it.request.keys().any(|own| is_its(own)));
        self.dropped_children.extend(dropped.filter_map(|child| child.generation));
    }

    fn answer(&mut self, role: RoleId, key: Option<String>, outcome: ChildOutcome, now: EntryTime) {
        self.bytes += outcome.result.size() as u64;
        let outcome = Some(Box::new(outcome));
        self.timers.extend(key.map(|key| Timer { role, key, due: now, fired: true, outcome }));
    }
}

/// Starts the oldest requested child without sizes, if the session has one.
pub(super) fn start_next(context: &mut ApplyContext<'_>, generation: Generation) -> Result<(), Refusal> {
    if context.state.session(generation).and_then(AppSession::child_retry_time).is_some_and(|at| at <= context.now) {
        context.change(generation, |parent, _, _| {
            parent.refused_children.iter_mut().for_each(|refused| refused.apps.clear());
        })?;
    }
    let parent = context.state.session(generation).ok_or(Refusal::Stale)?;
    parent
        .children
        .iter()
        .position(|child| parent.awaits_wake(child))
        .map_or(Ok(()), |at| start(context, generation, at, Ok(None)))
}

pub(super) fn start_sized(context: &mut ApplyContext<'_>, child: &StartChild) -> Result<AppReply, Refusal> {
    let parent = context.state.session(child.parent).ok_or(Refusal::Stale)?;
    let at = parent.children.iter().position(|it| parent.awaits_protocol(it) && it.request.id == child.id);
    // If a deploy has deleted the revision, the leader compiles the new one.
    let is_current = child.network.iter().all(|(revision, _)| context.state.revision(*revision).is_some());
    let network = child.network.clone().map(Some).map_err(Refusal::Invalid);
    start(context, child.parent, at.filter(|_| is_current).ok_or(Refusal::Stale)?, network)?;
    Ok(AppReply::Done)
}

/// Starts the child at this position of its parent's list, or tells the parent why it cannot start.
fn start(
    context: &mut ApplyContext<'_>,
    generation: Generation,
    at: usize,
    network: Result<Option<(RevisionId, Shared<Network>)>, Refusal>,
) -> Result<(), Refusal> {
    let parent = context.state.session(generation).ok_or(Refusal::Stale)?;
    let request = &parent.children[at].request;
    if !parent.possible_child_ids(&request.id).iter().all(|id| context.state.history.knows(id)) {
        // The leader expected another child to be next. This one stays requested, so the leader proposes its start again.
        return Ok(());
    }
    // An earlier session with the parent's id may have left a child with this id.
    let unfinished = context.state.find(&request.id).map(|session| session.generation);
    let holder = unfinished.or_else(|| context.state.history.in_state(&request.id).map(|finished| finished.generation));
    let id = match holder {
        Some(holder) if holder < generation => with_suffix(&request.id, generation),
        _ => request.id.clone(),
    };
    let seed = blake3::Hasher::new().update(&parent.seed).update(request.id.0.as_bytes()).finalize();
    let mut start = Start {
        app: request.app.clone(),
        id,
        input: request.input.clone(),
        timeout_ms: request.timeout_ms,
        labels: BTreeMap::from([(PARENT_LABEL.to_owned(), parent.id.0.clone())]),
        seed: seed.as_bytes().first_chunk().copied().unwrap_or_default(),
        network: network.clone().unwrap_or_default(),
        trace: parent.trace_of_child(&request.id),
        flow: request.flow.clone(),
        ..Start::default()
    };
    let depth = parent.parent.map_or(1, |parent| parent.depth + 1);
    let deployer = context.state.revision(parent.revision).map(|revision| &revision.spec.apps);
    let prefixes = || deployer.into_iter().chain([&parent.apps]);
    // If the child's app has both prefixes, the longer one implies the other.
    start.apps = prefixes().max_by_key(|prefix| prefix.len()).cloned().unwrap_or_default();
    let started = if let Some(prefix) = prefixes().find(|prefix| !start.app.starts_with(*prefix)) {
        Err(Refusal::Invalid(format!(
            "the token that deployed or started its parent is limited to apps whose names begin with `{prefix}`"
        )))
    } else if depth > limits::CHILD_DEPTH {
        Err(Refusal::Limit(format!("child sessions nest at most {} deep", limits::CHILD_DEPTH)))
    } else {
        network.and_then(|_| scheduling::start(context, &start)).and_then(|reply| match reply {
            AppReply::Started { created: true } => Ok(Generation(context.entry)),
            _ => Err(Refusal::Invalid(format!("a session `{}` already exists", start.id))),
        })
    };
    if let Ok(child) = started {
        context.change(child, |child, _, _| child.parent = Some(Parent { generation, depth }))?;
    }
    let now = context.now;
    if matches!(started, Err(Refusal::QueueFull(_))) && context.level.has(Feature::Extensions) {
        return context.change(generation, |parent, _, _| parent.postpone_children(start.app, now));
    }
    context.change(generation, |parent, _, effects| {
        parent.refused_children.take_if(|refused| refused.apps.is_empty());
        parent.forget_trace_of_child(&parent.children[at].request.id.clone());
        let child = &mut parent.children[at];
        (child.generation, child.request.input) = (started.as_ref().ok().copied(), Payload::default());
        let (role, on_start, detached) = (child.role, child.request.on_start.take(), child.request.detached);
        let (status, reason) = match &started {
            Ok(_) => (Status::Queued, String::new()),
            Err(refusal) => (Status::Failed, truncated(format!("it could not start: {refusal}"))),
        };
        let outcome = ChildOutcome { id: start.id, status, reason, result: Payload::default() };
        let must_notify = on_start.is_some() || started.is_err();
        parent.answer(role, on_start, outcome.clone(), now);
        if detached || started.is_err() {
            let on_finish = parent.children.remove(at).request.on_finish;
            parent.answer(role, on_finish, outcome, now);
        }
        if must_notify {
            parent.notify(effects);
        }
    })
}

/// Appends the parent's generation to an id. If the result would be too long, a hash replaces the end of the id.
fn with_suffix(id: &SessionId, parent: Generation) -> SessionId {
    let mut suffix = format!("@{}", parent.0);
    if id.0.len() + suffix.len() > limits::ID_BYTES {
        suffix.insert_str(0, &blake3::hash(id.0.as_bytes()).to_hex()[..32]);
    }
    SessionId(format!("{}{suffix}", &id.0[..id.0.floor_char_boundary(limits::ID_BYTES - suffix.len())]))
}

/// Handles a finished session: passes its outcome to its parent, and cancels its children.
pub(super) fn finished(context: &mut ApplyContext<'_>, session: &AppSession, outcome: ChildOutcome) {
    let now = context.now;
    let tell = |parent: &mut AppSession, effects: &mut Vec<AppEffect>| {
        let Some(at) = parent.children.iter().position(|child| child.generation == Some(session.generation)) else {
            return;
        };
        let Child { role, request, .. } = parent.children.remove(at);
        if request.on_finish.is_some() {
            parent.answer(role, request.on_finish, outcome, now);
            parent.notify(effects);
        }
    };
    if let Some(parent) = session.parent {
        // The parent may have finished first.
        drop(context.change(parent.generation, |parent, _, effects| tell(parent, effects)));
    }
    cancel(context, &session.id, &session.children);
}

/// Cancels the children that a session had when it began to stop. Children that its cleanup starts keep running.
pub(super) fn follow_stop(context: &mut ApplyContext<'_>, generation: Generation) {
    let is_due = |session: &AppSession| session.stop.as_ref().is_some_and(|stop| !stop.reached_children);
    if !context.state.session(generation).is_some_and(is_due) {
        return;
    }
    let taken = context.change(generation, |session, _, _| {
        session.stop.iter_mut().for_each(|stop| stop.reached_children = true);
        (session.id.clone(), std::mem::take(&mut session.children))
    });
    if let Ok((id, children)) = taken {
        cancel(context, &id, &children);
    }
}

/// Cancels the children that a report has dropped.
pub(super) fn cancel_dropped(context: &mut ApplyContext<'_>, generation: Generation) {
    if context.state.session(generation).is_none_or(|session| session.dropped_children.is_empty()) {
        return;
    }
    let dropped = context.change(generation, |session, _, _| std::mem::take(&mut session.dropped_children));
    for child in dropped.unwrap_or_default() {
        scheduling::cancel(context, child, "its parent was rolled back, and has started another child".to_owned());
    }
}

fn cancel(context: &mut ApplyContext<'_>, parent: &SessionId, children: &[Child]) {
    for child in children.iter().filter_map(|child| child.generation) {
        scheduling::cancel(context, child, format!("its parent `{parent}` stopped"));
    }
}
