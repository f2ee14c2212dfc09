//! Starts, cancels and follows child sessions. To the parent, a child's start and end are timers that fire with an outcome.
//!
//! A report only requests a child. A later `Wake` of the parent starts it, because each session takes its generation from an entry of
//! its own. A child with sizes waits for `StartChild` instead, which carries its compiled protocol. The child's id follows from the
//! parent's and from the role's key, so it starts once however often the role replays.
//!
//! A child that finds its queue full stays requested, and the parent retries after a delay.
//!
//! A child gets the labels that its parent has at that moment, and takes turns under its parent's key, unless the request overrides them.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::cluster::features::Feature;
use rekindle_model::command::{Start, StartChild};
use rekindle_model::effect::Effect;
use rekindle_model::ids::{EntryTime, Generation, SessionId};
use rekindle_model::interactions::children::{Child, ChildRequest, ChildStage, Parent};
use rekindle_model::interactions::ledger::{Decision, LeftoverId, STARTED_KEY, Standing, Withdrawn};
use rekindle_model::journal::{ChildOutcome, FiredTimer};
use rekindle_model::limits;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::report::{Record, Report, StopNote};
use rekindle_model::revision::RevisionId;
use rekindle_model::rollback::{Change, Rollbacks};
use rekindle_model::session::lifecycle::Status;
use rekindle_model::session::provenance::{Ancestor, PARENT_LABEL, Provenance, RESTORED_LABEL, Starter};
use rekindle_model::session::{Session, SessionHead, with_suffix};
use rekindle_model::shared::{Listing, Place, Shared};
use rekindle_model::values::payload::{Payload, truncated};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;

use super::context::ApplyContext;
use super::lifecycle::{holds, scheduling, starting};

pub(crate) fn request_child(session: &mut Session, role: RoleId, request: &ChildRequest) {
    if !session.knows_child(role, request) {
        session.bytes += request.input.size() as u64;
        session.children.unfinished.push(Child { role, request: request.clone(), generation: None });
    } else if session.placement.rules().ledger {
        // The role has claimed a child for which it had stopped waiting.
        let known = session.children.unfinished.with_key(&request.id.0).find(|(_, it)| it.role == role);
        if let Some((at, _)) = known {
            session.children.unfinished.get_mut(at).request.on_finish.clone_from(&request.on_finish);
        }
    }
}

/// Drops the child with this key, which a rollback has replaced. [`cancel_dropped`] cancels it if it has started.
pub(crate) fn drop_child(session: &mut Session, role: RoleId, key: &str) {
    let is_its = |own: &str| own.strip_prefix(key).is_some_and(|rest| rest.is_empty() || rest == STARTED_KEY);
    session.timers.remove(role, |timer| is_its(&timer.key));
    let dropped = session.children.unfinished.extract(|it| it.role == role && it.request.keys().any(|own| is_its(own)));
    session.children.dropped.extend(dropped.iter().filter_map(|child| child.generation));
}

/// Announces the children that a rollback has taken out of the run: those among `withdrawn`, and with `has_orphaned` the orphaned ones.
pub(crate) fn announce_replaced(
    session: &Session,
    withdrawn: &[Withdrawn],
    has_orphaned: bool,
    effects: &mut Vec<Effect>,
) {
    let ledger = session.past.ledger().into_iter().filter(|_| has_orphaned);
    let leftovers = ledger.flat_map(Rollbacks::leftovers).map(|(.., leftover)| leftover);
    let orphaned = leftovers.filter(|leftover| leftover.standing == Standing::Orphaned);
    for leftover in orphaned.chain(withdrawn.iter().map(|it| &it.leftover)).filter(|it| it.call.is_child()) {
        let child = SessionId(leftover.call.listed_name().to_owned());
        effects.push(Effect::ChildReplaced { parent: session.generation, child });
    }
}

/// Gives a leftover child, and its outcomes so far, to another member of the pool, which waits for it under this id.
pub(crate) fn transfer_child(session: &mut Session, (owner, old_id): &LeftoverId, role: RoleId, id: &str, child: &str) {
    for suffix in [STARTED_KEY, ""] {
        let old_key = format!("{old_id}{suffix}");
        if let Some(timer) = session.timers.get(*owner, &old_key).cloned() {
            session.timers.remove_key(*owner, &old_key);
            session
                .timers
                .add_fired(role, FiredTimer { key: format!("{id}{suffix}"), time: timer.due, outcome: timer.outcome });
        }
    }
    let unfinished = session.children.unfinished.with_key(child).find(|(_, it)| it.role == *owner).map(|(at, _)| at);
    if let Some(at) = unfinished {
        let mut child = session.children.unfinished.get_mut(at);
        child.role = role;
        child.request.on_start = child.request.on_start.as_ref().map(|_| format!("{id}{STARTED_KEY}"));
        child.request.on_finish = child.request.on_finish.as_ref().map(|_| id.to_owned());
    }
}

fn tell_parent(session: &mut SessionHead, role: RoleId, key: Option<String>, outcome: ChildOutcome, now: EntryTime) {
    session.bytes += outcome.result.size() as u64;
    if let Some(key) = key {
        session.timers.add_fired(role, FiredTimer { key, time: now, outcome: Some(Box::new(outcome)) });
    }
}

/// Starts the oldest requested child without sizes, if the session has one.
pub(crate) fn start_next(context: &mut ApplyContext<'_>, generation: Generation) -> Result<(), Refusal> {
    let retry_time = context.state.session(generation).and_then(|parent| parent.children.retry_time());
    if retry_time.is_some_and(|at| at <= context.now) {
        context.change_head(generation, |parent, _, _| parent.children.retry())?;
    }
    let parent = context.state.session(generation).ok_or(Refusal::Stale)?;
    let next = parent.children.at(ChildStage::AwaitsWake).next().map(|(at, _)| at);
    next.map_or(Ok(()), |at| start_child(context, generation, at, Ok(None)))
}

pub(crate) fn start_sized(context: &mut ApplyContext<'_>, child: &StartChild) -> Result<Reply, Refusal> {
    let parent = context.state.session(child.parent).ok_or(Refusal::Stale)?;
    let at = parent.children.at(ChildStage::AwaitsProtocol).find(|(_, it)| it.request.id == child.id).map(|(at, _)| at);
    // If a deploy has deleted the revision, the leader compiles the new one.
    let is_current = child.network.iter().all(|(revision, _)| context.state.revision(*revision).is_some());
    let network = child.network.clone().map(Some).map_err(Refusal::Invalid);
    start_child(context, child.parent, at.filter(|_| is_current).ok_or(Refusal::Stale)?, network)?;
    Ok(Reply::Done)
}

/// Gives a child's start the labels and the fair key of its parent, or those of the request. Returns the names of the parent's labels.
fn inherit(start: &mut Start, parent: &Session, request: &ChildRequest) -> BTreeSet<String> {
    let mut inherited = parent.user_labels();
    inherited.retain(|name, _| !request.labels.contains_key(name));
    let names = inherited.keys().cloned().collect();
    for (name, value) in inherited.into_iter().chain(request.labels.clone()) {
        start.labels.entry(name).or_insert(value);
    }
    if start.flow.fair_key.is_empty() {
        start.flow.fair_key = parent.flow.lane();
    }
    names
}

/// Starts the child at this position of its parent's list, or tells the parent why it cannot start.
fn start_child(
    context: &mut ApplyContext<'_>,
    generation: Generation,
    at: Place,
    network: Result<Option<(RevisionId, Shared<Network>)>, Refusal>,
) -> Result<(), Refusal> {
    let parent = context.loaded(generation).ok_or(Refusal::Stale)?;
    let request = &parent.children.unfinished[at].request;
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
    // A fork has its original's seed, and may have the id of a deleted fork.
    let fork = parent.past.ledger().and_then(|it| it.originals.last()).map_or("", |it| &it.next_execution);
    let seed =
        blake3::Hasher::new().update(&parent.seed).update(request.id.0.as_bytes()).update(fork.as_bytes()).finalize();
    let mut start = Start {
        app: request.app.clone(),
        id,
        input: request.input.clone(),
        timeout_ms: request.timeout_ms,
        labels: BTreeMap::from([(PARENT_LABEL.to_owned(), parent.id.0.clone())]),
        seed: seed.as_bytes().first_chunk().copied().unwrap_or_default(),
        network: network.clone().unwrap_or_default(),
        trace: parent.traces.of_child(&request.id),
        flow: request.flow.clone(),
        pin: parent.binding.pin.clone(),
        choice: context.state.choice_for_child(parent),
        sessions: parent.session_prefix().to_owned(),
        ..Start::default()
    };
    let inherits = context.level.has(Feature::Inheritance);
    let inherited = if inherits { inherit(&mut start, parent, request) } else { BTreeSet::new() };
    let is_detached = request.detached;
    let depth = parent.children.parent.map_or(1, |parent| parent.depth + 1);
    let deployer = context.state.revision(parent.revision).map(|revision| &revision.spec.apps);
    let prefixes = || deployer.into_iter().chain([&parent.apps]);
    // If the child's app has both prefixes, the longer one implies the other.
    start.apps = prefixes().max_by_key(|prefix| prefix.len()).cloned().unwrap_or_default();
    let confined =
        context.state.revision(parent.revision).map(|revision| &revision.spec).filter(|spec| spec.confines_children);
    let started = if let Some(spec) = confined.filter(|spec| context.state.split_name(&start.app).0 != spec.app) {
        Err(Refusal::Invalid(format!("the workers of its parent are limited to app `{}`", spec.app)))
    } else if let Some(prefix) = prefixes().find(|prefix| !start.app.starts_with(*prefix)) {
        Err(Refusal::Invalid(format!(
            "the token that deployed or started its parent is limited to apps whose names begin with `{prefix}`"
        )))
    } else if depth > limits::CHILD_DEPTH {
        Err(Refusal::Limit(format!("child sessions nest at most {} deep", limits::CHILD_DEPTH)))
    } else {
        let source = Ancestor { id: parent.id.clone(), generation };
        let provenance = Provenance::below(Starter::Parent, source, parent.provenance.as_deref());
        network.and_then(|_| starting::start_as(context, &start, provenance)).and_then(|reply| match reply {
            Reply::Started { created: true } => Ok(Generation(context.entry)),
            _ => Err(Refusal::Invalid(format!("a session `{}` already exists", start.id))),
        })
    };
    if let Ok(child) = started {
        context.change(child, |child, _, _| {
            child.children.parent = Some(Parent { generation, depth });
            child.mark_inherited(inherited);
        })?;
        if !is_detached {
            holds::inherit(context, generation, child);
        }
    }
    let now = context.now;
    if matches!(started, Err(Refusal::QueueFull(_))) && context.level.has(Feature::Extensions) {
        return context.change(generation, |parent, _, _| parent.children.postpone(start.app, now));
    }
    context.change(generation, |parent, _, effects| {
        parent.children.end_backoff();
        parent.children.has_started |= inherits && started.is_ok();
        parent.traces.forget_child(&parent.children.unfinished[at].request.id.clone());
        let mut child = parent.children.unfinished.get_mut(at);
        (child.generation, child.request.input) = (started.as_ref().ok().copied(), Payload::default());
        child.request.labels.clear();
        let (role, on_start, detached) = (child.role, child.request.on_start.take(), child.request.detached);
        let ledger = parent.past.ledger_mut().filter(|_| start.id != child.request.id);
        if let Some(calls) = ledger.and_then(|it| it.effects.get_mut(&role)) {
            calls.rename_child(&child.request.id.0, &start.id.0);
        }
        drop(child);
        let (status, reason) = match &started {
            Ok(_) => (Status::Queued, String::new()),
            Err(refusal) => (Status::Failed, truncated(format!("it could not start: {refusal}"))),
        };
        let outcome = ChildOutcome { id: start.id, status, reason, result: Payload::default() };
        let must_notify = on_start.is_some() || started.is_err();
        tell_parent(parent, role, on_start, outcome.clone(), now);
        if detached || started.is_err() {
            let on_finish = parent.children.unfinished.remove(at).request.on_finish;
            tell_parent(parent, role, on_finish, outcome, now);
        }
        if must_notify {
            parent.notify(effects);
        }
    })?;
    holds::follow_repair(context, generation);
    Ok(())
}

/// Handles a finished session: passes its outcome to its parent, and cancels its children.
pub(crate) fn finished(context: &mut ApplyContext<'_>, session: &Session, outcome: ChildOutcome) {
    let now = context.now;
    let outcome_status = outcome.status;
    let tell = |parent: &mut SessionHead, effects: &mut Vec<Effect>| {
        let Some(at) = parent.children.unfinished.find(ChildStage::Started(session.generation)) else {
            return;
        };
        let Child { role, request, .. } = parent.children.unfinished.remove(at);
        if request.on_finish.is_some() {
            tell_parent(parent, role, request.on_finish, outcome, now);
            parent.notify(effects);
        }
    };
    if let Some(parent) = session.children.parent {
        // The parent may have finished first.
        drop(context.change_head(parent.generation, |parent, _, effects| tell(parent, effects)));
    }
    // A restored child may have completed since the backup, and a cancellation would compensate it.
    let spares_restored = outcome_status == Status::Terminated && context.level.has(Feature::ExplicitChoices);
    let awaits_operator =
        |child: &SessionHead| child.lifecycle.pause.is_some() && child.labels.contains_key(RESTORED_LABEL);
    for child in session.children.unfinished.iter().filter_map(|child| child.generation) {
        if !(spares_restored && context.state.session(child).is_some_and(awaits_operator)) {
            scheduling::cancel(context, child, format!("its parent `{}` stopped", session.id));
        }
    }
    // No call can claim a detached child that its repair holds any more.
    for child in session.lifecycle.holds.iter().flat_map(|holds| &holds.children) {
        if context.state.session(*child).is_some_and(|it| !it.lifecycle.is_stopping()) {
            scheduling::cancel(context, *child, format!("its parent `{}` has ended during a repair", session.id));
        }
    }
}

/// Cancels the children that a session had when it began to stop. Children that its cleanup starts keep running.
pub(crate) fn follow_stop(context: &mut ApplyContext<'_>, generation: Generation) {
    let is_due = |session: &SessionHead| session.lifecycle.stop.as_ref().is_some_and(|stop| !stop.reached_children);
    if !context.state.session(generation).is_some_and(is_due) {
        return;
    }
    holds::follow_stop(context, generation);
    let taken = context.change_head(generation, |session, _, _| {
        session.lifecycle.stop.iter_mut().for_each(|stop| stop.reached_children = true);
        let replays = session.lifecycle.stop.as_ref().is_some_and(|stop| !stop.cuts_replay);
        let can_await = replays && session.placement.rules().stops;
        // A role's cleanup waits for the ends of its children.
        let is_awaited =
            |it: &Child| it.request.on_finish.is_some() && can_await && session.past.settles_calls(it.role);
        let dropped: Listing<Child> = session.children.unfinished.extract(|it| !is_awaited(it)).into_iter().collect();
        let awaited = session.children.unfinished.iter().filter(|it| !it.request.is_protected);
        let awaited: Vec<SessionId> = awaited.map(|it| it.request.id.clone()).collect();
        (session.id.clone(), dropped, awaited)
    });
    if let Ok((id, dropped, awaited)) = taken {
        cancel(context, &id, &dropped);
        for child in awaited {
            cancel_awaited(context, generation, &child, format!("its parent `{id}` stopped"));
        }
    }
}

/// Cancels the children whose callers have stopped waiting.
pub(crate) fn cancel_abandoned(context: &mut ApplyContext<'_>, report: &Report) {
    for record in &report.records {
        if let Record::Stop { note, .. } = record
            && let StopNote::CancelChild(child) = &**note
        {
            cancel_awaited(context, report.session, child, "its caller has stopped waiting for it".to_owned());
        }
    }
}

/// Cancels a child whose outcome its parent still gets. One that is only requested never starts.
fn cancel_awaited(context: &mut ApplyContext<'_>, parent: Generation, id: &SessionId, reason: String) {
    let found = context.state.session(parent).and_then(|it| it.children.unfinished.with_key(&id.0).next());
    let Some((at, started)) = found.map(|(at, child)| (at, child.generation)) else { return };
    if let Some(child) = started {
        // Another request would lift a pause of its cleanup.
        if context.state.session(child).is_some_and(|it| !it.lifecycle.is_stopping()) {
            scheduling::cancel(context, child, reason);
        }
        return;
    }
    let now = context.now;
    drop(context.change_head(parent, |parent, _, effects| {
        let Child { role, request, .. } = parent.children.unfinished.remove(at);
        parent.traces.forget_child(&request.id);
        let outcome = ChildOutcome { id: request.id, status: Status::Cancelled, reason, result: Payload::default() };
        tell_parent(parent, role, request.on_start, outcome.clone(), now);
        tell_parent(parent, role, request.on_finish, outcome, now);
        parent.notify(effects);
    }));
}

/// Cancels the children that a report has dropped.
pub(crate) fn cancel_dropped(context: &mut ApplyContext<'_>, generation: Generation) {
    if context.state.session(generation).is_none_or(|session| session.children.dropped.is_empty()) {
        return;
    }
    let dropped = context.change(generation, |session, _, _| std::mem::take(&mut session.children.dropped));
    for child in dropped.unwrap_or_default() {
        scheduling::cancel(context, child, "its parent was rolled back, and has started another child".to_owned());
    }
}

/// Cancels the children that a report has given up. The parent does not list a detached one, so they are found by their ids.
pub(crate) fn cancel_orphans(context: &mut ApplyContext<'_>, report: &Report) {
    for record in &report.records {
        let Record::Rollback(change) = record else { continue };
        let Change::Ledger(Decision::Cancel { child, .. }) = &**change else { continue };
        for id in [child.clone(), with_suffix(child, report.session)] {
            let own = context
                .state
                .find(&id)
                .filter(|it| it.children.parent.is_some_and(|parent| parent.generation == report.session));
            if let Some(generation) = own.filter(|it| it.lifecycle.stop.is_none()).map(|it| it.generation) {
                scheduling::cancel(
                    context,
                    generation,
                    "its parent was rolled back, and has not requested it again".to_owned(),
                );
            }
        }
    }
}

fn cancel(context: &mut ApplyContext<'_>, parent: &SessionId, children: &Listing<Child>) {
    for child in children.iter().filter_map(|child| child.generation) {
        scheduling::cancel(context, child, format!("its parent `{parent}` stopped"));
    }
}
