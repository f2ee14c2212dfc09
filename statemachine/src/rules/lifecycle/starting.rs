//! Starts a session, from the beginning or from a saved copy.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use rekindle_model::cluster::features::{Feature, Level};
use rekindle_model::command::{Restore, Start};
use rekindle_model::encoding::bytes;
use rekindle_model::ids::{EntryTime, Epoch, Generation, SessionId};
use rekindle_model::journal::{Journal, Question};
use rekindle_model::printable::excerpt;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::revision::{RevisionId, RevisionSpec, validation};
use rekindle_model::session::binding::Pin;
use rekindle_model::session::lifecycle::{Lifecycle, Pause};
use rekindle_model::session::past::Past;
use rekindle_model::session::provenance::{CLUSTER_LABELS, Provenance, Starter, is_reserved_label};
use rekindle_model::session::saved::Saved;
use rekindle_model::session::{Outputs, RoleState, Session};
use rekindle_model::shared::Shared;
use rekindle_model::{effect, limits};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_state::history::{Kind, app_hash};
use rekindle_state::tables::Apps;
use rekindle_state::tables::index::Index;

use super::scheduling::wake;
use super::{holds, moves};
use crate::rules::context::ApplyContext;
use crate::rules::signals::{self, check_first_signal};
use crate::rules::supervision::{revocations, rewind};
use crate::rules::{flow, observations};

const SNAPSHOT_PAUSE: &str =
    "started from a snapshot: the original may have got further since, and resuming repeats that work";

fn is_consistent(saved: &Saved) -> bool {
    let mut named = saved.timers.iter().map(|timer| timer.role).chain(saved.signals.iter().map(|signal| signal.role));
    let rollbacks = saved.rollbacks.iter();
    let mut affected =
        rollbacks.flat_map(|it| it.effects.keys().copied().chain(it.held_outputs().map(|(role, _)| role)));
    let mut cuts = saved.rollbacks.iter().flat_map(|it| &it.history).flat_map(|rollback| &rollback.cuts);
    saved.roles.len() == saved.network.roles.len()
        && (!saved.starts_fork || cuts.all(|cut| cut.role.index() < saved.roles.len()))
        && affected.all(|role| role.index() < saved.roles.len())
        && named.all(|role| role.index() < saved.roles.len())
        && saved.version < u64::MAX / 2
}

/// The session that this is a copy of, as far as a trial replay needs it. `None` if the copy is damaged.
pub fn session_for_trial(saved: &Saved, id: SessionId) -> Option<Session> {
    if !is_consistent(saved) {
        return None;
    }
    let mut session = Session {
        id,
        network: Some(saved.network.clone()),
        seed: saved.seed,
        past: Past { input: saved.input.clone(), ..Past::default() },
        workflow: saved.workflow.clone(),
        stable_keys: saved.stable_keys,
        ..Session::default()
    };
    copy_into(saved, &mut session, saved.started);
    for (role, journal) in session.past.roles.iter_mut().zip(saved.journals()) {
        role.journal.failures = journal.failures;
    }
    Some(session)
}

/// Gives a new session this progress. Its outputs are numbered from 1, and its roles' failures are counted from zero.
pub(crate) fn copy_into(saved: &Saved, session: &mut Session, now: EntryTime) {
    let role = |(journal, question): &(Journal, Option<Box<Question>>)| RoleState {
        journal: Journal { failures: <_>::default(), ..journal.clone() },
        question: question.clone(),
        outputs: Outputs::default(),
    };
    session.past.roles = saved.roles.iter().map(role).collect();
    session.has_unchecked_past = saved.has_unchecked_past;
    if saved.scheduled_at.is_some() {
        session.provenance.get_or_insert_default().scheduled_at = saved.scheduled_at;
    }
    if let Some(labels) = &saved.labels {
        session.adopt_start_labels(labels);
    }
    session.timers.clone_from(&saved.timers);
    session.signals.buffered.clone_from(&saved.signals);
    session.signals.inbox.clone_from(&saved.inbox);
    session.past.activity.past_steps.clone_from(&saved.past_steps);
    (session.signals.count, session.steps, session.version) = (saved.signalled, saved.steps, saved.version);
    session.lifecycle.not_before = saved.started.min(now);
    if saved.rollbacks.is_some() {
        session.past.rollbacks = saved.rollbacks.clone().map(Into::into);
        session.placement.level = Feature::Extensions.since();
        separate_from_original(session);
    }
    if saved.starts_fork {
        rewind::note_fork(session, &saved.network);
    }
    // The session counts as having run, so that a cancellation compensates its steps.
    session.placement.epoch = Epoch(1);
    session.measure();
}

pub(crate) fn start(context: &mut ApplyContext<'_>, start: &Start) -> Result<Reply, Refusal> {
    start_from(context, start, (None, None), None)
}

/// Starts a session for a parent or a schedule.
pub(crate) fn start_as(
    context: &mut ApplyContext<'_>,
    start: &Start,
    provenance: Provenance,
) -> Result<Reply, Refusal> {
    start_from(context, start, (None, Some(Box::new(provenance))), None)
}

/// A revision, and the spec of one of its workflows.
pub(super) type Target = (RevisionId, Arc<RevisionSpec>);

/// Applies a start that was accepted earlier, so neither a full queue nor a later deploy refuses it.
pub(super) fn repeat(context: &mut ApplyContext<'_>, start: &Start, target: &Target) -> Result<Reply, Refusal> {
    start_from(context, start, (None, None), Some(target))
}

fn start_from(
    context: &mut ApplyContext<'_>,
    start: &Start,
    (saved, provenance): (Option<&Saved>, Option<Box<Provenance>>),
    accepted_for: Option<&Target>,
) -> Result<Reply, Refusal> {
    check(start, context.level)?;
    flow::check(start)?;
    if let Some(reply) = flow::debounce(context, start) {
        return Ok(reply);
    }
    let resolved = match accepted_for {
        Some((id, spec)) => Ok((*id, spec)),
        None => context.state.resolve_for(&start.app, start.pin.as_deref(), start.choice.as_deref()),
    };
    let name = resolved.as_ref().map_or_else(|_| start.app.clone(), |(_, spec)| spec.name());
    let is_reused = start.reuses_finished && context.state.history.in_state(&start.id).is_some();
    match owner(context, &start.id, &name) {
        Some(false) => {
            let unknown = resolved.err().filter(|refusal| matches!(refusal, Refusal::UnknownWorkflow(_)));
            return Err(unknown.unwrap_or_else(|| Refusal::IdInUse(start.id.clone())));
        }
        Some(true) if !is_reused => return signal_existing(context, start),
        Some(true) | None => {}
    }
    let (id, spec) = resolved?;
    // The leader compiled the sizes for the revision that was the latest then.
    let (id, spec) = match &start.network {
        Some((compiled_for, network)) => {
            let retry = || Refusal::QueueFull(format!("app `{}` was deployed during the start", start.app));
            let revision = context.state.revision(*compiled_for).ok_or_else(retry)?;
            let spec = revision.spec.workflow(&spec.workflow).ok_or_else(retry)?;
            if (saved.is_some() || accepted_for.is_some()) && context.level.has(Feature::Moves) {
                validation::check_saved_roles(&spec.roles, network)?;
            } else {
                validation::check_roles(&spec.roles, network)?;
            }
            (*compiled_for, spec)
        }
        None => match spec.needs_sizes.first() {
            Some(family) if context.level.has(Feature::SharedProtocols) => {
                return Err(spec.missing_size_with_services(family));
            }
            Some(family) => return Err(spec.missing_size(family)),
            None => (id, spec),
        },
    };
    // Concurrent starts would all count on the same free resources, so the scheduler places such a session.
    let host = start.host.as_ref().filter(|_| !spec.constrains_placement());
    let generation = Generation(context.entry);
    let mut session = new_session(start, generation, (id, spec), context.now);
    session.stable_keys = context.level.has(Feature::Extensions) && saved.is_none_or(|saved| saved.stable_keys);
    if accepted_for.is_none() {
        check_capacity(context.state, context.index, &session, spec)?;
    } else if context.level.has(Feature::Moves) {
        moves::drop_absent_roles(&mut session, spec)?;
    }
    if context.level.has(Feature::Provenance) {
        let is_ambiguous = CLUSTER_LABELS.iter().any(|label| start.labels.contains_key(*label));
        session.provenance = provenance.or_else(|| is_ambiguous.then(|| Box::new(Provenance::by(Starter::Client))));
    }
    if start.scheduled_at.is_some() {
        session.provenance.get_or_insert_default().scheduled_at = start.scheduled_at;
    }
    session.apps.clone_from(&start.apps);
    if !start.sessions.is_empty() {
        session.outgoing_signals.get_or_insert_default().sessions.clone_from(&start.sessions);
    }
    if let Some(saved) = saved {
        copy_into(saved, &mut session, context.now);
    }
    if let Some(delivery) = &start.signal {
        check_first_signal(delivery, &session, spec)?;
    }
    context.index.add(&session, &spec.app);
    context.effects.push(observations::event(&session, spec, context.now, effect::Kind::Started));
    if is_reused {
        context.state.history.delete(&start.id, context.effects);
    }
    context.state.ids.insert(start.id.clone(), generation);
    context.state.sessions.insert(Reverse(generation), Shared::new(session));
    send_signal(context, start)?;
    wake(context, generation, host)?;
    Ok(Reply::Started { created: true })
}

/// Handles a start whose id is in use. See `succession` for a signal that the session does not receive.
fn signal_existing(context: &mut ApplyContext<'_>, start: &Start) -> Result<Reply, Refusal> {
    send_signal(context, start)?;
    let is_tracked = start.signal.is_some() && context.level.has(Feature::Successors);
    if let Some(session) =
        context.state.find(&start.id).filter(|_| is_tracked).and_then(|it| context.loaded(it.generation))
    {
        let signal = session.signals.count;
        if start.reuses_finished {
            context.change(session.generation, |session, _, _| note_successor(session, start))?;
        } else if session.late_since(signal, context.level.has(Feature::ExactReplay)).is_some() {
            return Ok(Reply::Late { session: session.generation, signal });
        }
    }
    Ok(Reply::Started { created: false })
}

fn note_successor(session: &mut Session, start: &Start) {
    let successor = session.signals.successor.get_or_insert_default();
    let before = successor.bytes() as u64;
    successor.start = bytes::encode(&Start { input: <_>::default(), signal: None, host: None, ..start.clone() }).into();
    successor.input = start.input.clone();
    successor.add(session.signals.count, &session.signals.buffered);
    session.bytes = (session.bytes + successor.bytes() as u64).saturating_sub(before);
}

/// Sends the start's signal, if it has one.
fn send_signal(context: &mut ApplyContext<'_>, start: &Start) -> Result<(), Refusal> {
    start.signal.iter().try_for_each(|delivery| signals::send(context, &start.id, delivery).map(drop))
}

/// Whether the session with this id belongs to the app or workflow `name`. `None` if the id is free.
fn owner(context: &ApplyContext<'_>, id: &SessionId, name: &str) -> Option<bool> {
    if let Some(session) = context.state.find(id) {
        return Some(context.state.spec_of(session).name() == name);
    }
    let finished = context.state.history.in_state(id).filter(|_| !Mutant::IdRunsTwice.is_injected());
    match finished.map(|finished| finished.kind) {
        Some(Kind::App { app, .. } | Kind::Archived { app, .. } | Kind::Erased { app }) => Some(app == app_hash(name)),
        Some(Kind::Deployment { .. }) => Some(false),
        None => (context.is_reserved)(id).then_some(false),
    }
}

pub(super) fn check(start: &Start, level: Level) -> Result<(), Refusal> {
    let id = &start.id.0;
    if !(1..=limits::ID_BYTES).contains(&id.len()) || id.chars().any(char::is_control) {
        let (id, limit) = (excerpt(id, limits::NAME_BYTES), limits::ID_BYTES);
        return Err(Refusal::Invalid(format!(
            "`{id}` cannot be a session id: use 1 to {limit} bytes without control characters"
        )));
    }
    if id == "." || id == ".." {
        return Err(Refusal::Invalid(format!("`{id}` cannot be a session id, because no URL can name it")));
    }
    let is_too_long = |(key, value): (&String, &String)| key.len().max(value.len()) > limits::LABEL_BYTES;
    // A child must be able to inherit all labels of its parent, besides getting the cluster's.
    let counted = start.labels.keys().filter(|name| !(level.has(Feature::Inheritance) && is_reserved_label(name)));
    if counted.count() > limits::LABELS || start.labels.iter().any(is_too_long) {
        let (count, bytes) = (limits::LABELS, limits::LABEL_BYTES);
        return Err(Refusal::Limit(format!(
            "a session has at most {count} labels, with keys and values of at most {bytes} bytes"
        )));
    }
    start.input.check_inline("the input")
}

/// How many such starts would not find a full queue now: at least one. They may be rejected for another reason.
pub(super) fn capacity(apps: &Apps, index: &Index, start: &Start) -> Result<usize, Refusal> {
    let Ok((id, spec)) = apps.resolve(&start.app) else { return Ok(1) };
    check_capacity(apps, index, &new_session(start, Generation(u64::MAX), (id, spec), EntryTime(0)), spec)?;
    let limit = usize::try_from(spec.max_queued).unwrap_or(usize::MAX);
    Ok(limit.saturating_sub(index.queue(&spec.app).map_or(0, BTreeSet::len)).max(1))
}

fn check_capacity(apps: &Apps, index: &Index, session: &Session, spec: &RevisionSpec) -> Result<(), Refusal> {
    let (app, limit) = (&spec.app, spec.max_queued);
    let queued = index.queue(app).map_or(0, BTreeSet::len) as u64;
    if queued >= limit && !index.admissions.may_admit(apps, session, app, index.active(app)) {
        return Err(Refusal::QueueFull(format!("the queue of app `{app}` is full (`max_queued` is {limit})")));
    }
    if apps.unfinished() >= limits::SESSIONS || index.bytes() >= limits::LIVE_BYTES {
        let (count, bytes) = (limits::SESSIONS, limits::LIVE_BYTES);
        return Err(Refusal::QueueFull(format!(
            "the cluster has reached its limit for unfinished sessions ({count} sessions or {bytes} bytes)"
        )));
    }
    Ok(())
}

/// Gives the new steps of a fork idempotency keys that differ from those of its original and of other forks.
fn separate_from_original(session: &mut Session) {
    let (execution, roles) = (format!("{}.0", session.generation), session.past.roles.len());
    let rollbacks = session.rollbacks_mut();
    if rollbacks.request.as_ref().is_some_and(|request| request.is_fork) {
        (0..).map(RoleId).take(roles).for_each(|role| rollbacks.of(role).execution.clone_from(&execution));
    }
}

pub(crate) fn restore(context: &mut ApplyContext<'_>, restore: &Restore) -> Result<Reply, Refusal> {
    let reply = start_saved(context, restore)?;
    if restore.saved.starts_fork {
        revocations::register(context, Generation(context.entry));
    } else if reply == (Reply::Started { created: true }) && context.level.has(Feature::Holds) {
        pause_at_start(context, SNAPSHOT_PAUSE.to_owned())?;
    }
    Ok(reply)
}

pub(super) fn start_saved(context: &mut ApplyContext<'_>, restore: &Restore) -> Result<Reply, Refusal> {
    let Restore { id, revision, timeout_ms, labels, saved } = restore;
    if !is_consistent(saved) {
        return Err(Refusal::Invalid("the snapshot is damaged: its roles are not those of its protocol".to_owned()));
    }
    let spec = context.state.revision(*revision).and_then(|it| it.spec.workflow(&saved.workflow));
    let has_other_externals = |spec: &Arc<RevisionSpec>| {
        // A role that only a patch has may be missing from the session.
        let counts =
            |name: &&String| !context.level.has(Feature::Moves) || saved.network.declared().contains(&name.as_str());
        !spec.external_roles().iter().filter(counts).eq(saved.external.iter().filter(counts))
    };
    if spec.is_some_and(has_other_externals) {
        return Err(Refusal::Invalid(format!(
            "the latest revision of app `{}` has other external roles than the snapshot\nhint: deploy the roles that the session had",
            saved.app
        )));
    }
    let start = Start {
        app: saved.name(),
        id: id.clone(),
        input: saved.input.clone(),
        timeout_ms: *timeout_ms,
        labels: labels.clone(),
        seed: saved.seed,
        network: Some((*revision, saved.network.clone())),
        flow: saved.flow.clone(),
        apps: saved.apps.clone(),
        sessions: saved.sessions.clone(),
        ..Start::default()
    };
    start_from(context, &start, (Some(saved), saved.provenance.clone()), None)
}

/// Pauses the session that this entry has started.
pub(super) fn pause_at_start(context: &mut ApplyContext<'_>, reason: String) -> Result<(), Refusal> {
    let now = context.now;
    context.change(Generation(context.entry), |session, _, effects| {
        session.lifecycle.pause = Some(Box::new(Pause { reason, retry: None }));
        session.lifecycle.suspend_timeout(now);
        // This pause has not asked what the original's may have.
        if let Some(rollbacks) = session.past.ledger_mut() {
            rollbacks.withdraw_questions();
        }
        holds::halt(session, effects);
    })
}

fn new_session(
    start: &Start,
    generation: Generation,
    (revision, spec): (RevisionId, &RevisionSpec),
    now: EntryTime,
) -> Session {
    let not_before = EntryTime(now.0.saturating_add(start.delay_ms));
    let deadline = start.timeout_ms.or(spec.timeout_ms).map(|ms| EntryTime(not_before.0.saturating_add(ms)));
    let network = start.network.as_ref().map(|(_, network)| network.clone());
    let roles = network.as_ref().unwrap_or(&spec.network).roles.len();
    let mut session = Session {
        id: start.id.clone(),
        generation,
        revision,
        network,
        seed: start.seed,
        labels: start.labels.clone(),
        lifecycle: Lifecycle { started: now, not_before, deadline, ..Lifecycle::default() },
        past: Past { input: start.input.clone(), roles: vec![RoleState::default(); roles], ..Past::default() },
        workflow: spec.workflow.clone(),
        ..Session::default()
    };
    // A workflow that the call lacks belongs to the app's service.
    let is_foreign = |pin: &Pin| pin.is_held && pin.app == spec.app && pin.revision.is_some_and(|own| own != revision);
    session.binding.pin = start.pin.clone().filter(|pin| !is_foreign(pin));
    if let Some(choice) = start.choice.as_ref().filter(|choice| choice.revision == revision) {
        let own = choice.versions.iter().filter(|(role, _)| spec.settings(role).is_some());
        session.binding.versions = own.map(|(role, version)| (role.clone(), version.clone())).collect();
        session.binding.is_chosen = true;
    }
    session.traces.join(start.trace.as_ref());
    session.flow.join(start.flow.clone(), spec.max_concurrent_per_key, start.debounce.is_some());
    if let Some(debounce) = &start.debounce {
        session.lifecycle.postpone(EntryTime(now.0.saturating_add(debounce.quiet_ms)));
    }
    session.measure();
    session
}
