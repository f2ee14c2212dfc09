//! Client operations on a session: signal, cancel, terminate, pause, resume, upgrade and delete.

use rekindle_protocol::image::{Direction, RoleId};
use rekindle_protocol::network::Trigger;

use super::command::{Action, AppReply, Refusal, SignalRequest};
use super::inbox::{self, Delivery};
use super::journal::{DEADLINE_KEY, Signal};
use super::payload::{Payload, truncated};
use super::revision::{RevisionSpec, unknown_app, unknown_role};
use super::scheduling::{cancel, finish};
use super::session::{AppSession, Pause, Phase, Timer};
use super::summary::Status;
use super::{ApplyContext, Apps, limits, reshaping};
use crate::features::Feature;
use crate::ids::{EntryTime, Generation, SessionId};
use crate::printable::excerpt;

pub(super) fn unfinished<'a>(context: &'a ApplyContext<'_>, id: &SessionId) -> Result<&'a AppSession, Refusal> {
    unfinished_in(context.state, id)
}

pub(super) fn unfinished_in<'a>(apps: &'a Apps, id: &SessionId) -> Result<&'a AppSession, Refusal> {
    apps.find(id).ok_or_else(|| match apps.history.in_state(id) {
        Some(_) => Refusal::Finished(id.clone()),
        None => Refusal::UnknownSession(SessionId(excerpt(&id.0, limits::ID_BYTES))),
    })
}

pub(super) fn signal(context: &mut ApplyContext<'_>, request: &SignalRequest) -> Result<AppReply, Refusal> {
    let session = unfinished(context, &request.id)?;
    let spec = context.state.spec_of(session);
    let answers_wait = request.question.is_some() && session.inbox().is_some() && !spec.is_external(&request.role);
    if !spec.is_plain && !answers_wait {
        return signal_in_protocol(context, request);
    }
    let SignalRequest { id, role, label: name, payload, question } = request.clone();
    inbox::send(context, &id, &Delivery { role, name, payload, question, request: None })
}

pub(super) fn signal_in_protocol(context: &mut ApplyContext<'_>, request: &SignalRequest) -> Result<AppReply, Refusal> {
    let session = unfinished(context, &request.id)?;
    let role = check_signal(session, context.state.spec_of(session), request, context.now)?;
    let is_buffered = context.state.spec_of(session).is_external(&request.role) && !awaits_answer(session, role);
    // A rollback may change the question, so an answer is bound to the one that its sender could see.
    let may_change = !context.state.spec_of(session).policies.is_empty() && awaits_answer(session, role);
    let open =
        session.roles[role.index()].question.as_ref().filter(|it| may_change && it.answers.contains(&request.label));
    let (question, time) = (request.question.or(open.map(|it| it.number)), context.now);
    let has_timeline = context.level.has(Feature::Extensions);
    context.change(session.generation, |session, _, effects| {
        if has_timeline {
            session.note_signal(time, role, &request.label, &request.payload);
        }
        session.signalled += 1;
        session.bytes += request.payload.size() as u64;
        let (number, label, payload) = (session.signalled, request.label.clone(), request.payload.clone());
        session.signals.push(Signal { number, role, label, payload, time, question });
        session.notify(effects);
        if is_buffered { AppReply::Buffered } else { AppReply::Done }
    })
}

/// Whether the role has a question that no stored signal answers.
fn awaits_answer(session: &AppSession, role: RoleId) -> bool {
    session.roles[role.index()].question.as_ref().is_some_and(|question| {
        !session.signals.iter().any(|signal| signal.role == role && question.answers.contains(&signal.label))
    })
}

fn check_signal(
    session: &AppSession,
    spec: &RevisionSpec,
    request: &SignalRequest,
    now: EntryTime,
) -> Result<RoleId, Refusal> {
    let (network, name) = (session.network(spec), &request.role);
    let names = || network.roles.iter().map(|role| role.name.as_str()).collect::<Vec<_>>();
    let role = network.role(name).ok_or_else(|| unknown_role(name, &names()))?;
    let nodes = &network.roles[role.index()].nodes;
    let fallbacks = || nodes.iter().flat_map(|node| &node.fallbacks);
    let triggers = fallbacks().filter_map(|fallback| match &fallback.trigger {
        Trigger::Signal { name } => Some(name.as_str()),
        Trigger::After { .. } | Trigger::Failure { .. } => None,
    });
    let mut labels: Vec<&str> = triggers.collect();
    if spec.is_external(name) {
        let actions = nodes.iter().flat_map(|node| node.edges.iter().map(move |edge| (node, &edge.action)));
        let sends =
            actions.filter(|(node, action)| action.direction == Direction::Send && !node.starts_fallback(action));
        labels.extend(sends.map(|(_, action)| action.label.as_str()));
    } else if labels.is_empty() {
        return Err(Refusal::Invalid(format!("role `{name}` is not external, so it sends its own messages")));
    }
    // The log settles the race between a deadline and an answer.
    let has_expired = |timer: &Timer| timer.role == role && timer.due <= now && timer.key.starts_with(DEADLINE_KEY);
    if let Some(question) = &session.roles[role.index()].question
        && question.answers.contains(&request.label)
        && session.timers.iter().any(has_expired)
    {
        return Err(Refusal::StaleQuestion(question.number));
    }
    if let Some(number) = request.question {
        let open = session.roles[role.index()].question.as_ref().filter(|question| question.number == number);
        let question = open.filter(|_| awaits_answer(session, role)).ok_or(Refusal::StaleQuestion(number))?;
        labels = question.answers.iter().map(String::as_str).collect();
    }
    if !labels.contains(&request.label.as_str()) {
        labels.sort_unstable();
        labels.dedup();
        let (label, labels) = (excerpt(&request.label, limits::NAME_BYTES), labels.join(", "));
        return Err(Refusal::Invalid(format!("role `{name}` cannot send `{label}`; the protocol allows: {labels}")));
    }
    check_buffer(session, &request.payload).map(|()| role)
}

/// Verifies that the session's buffer can take another signal.
pub(super) fn check_buffer(session: &AppSession, payload: &Payload) -> Result<(), Refusal> {
    payload.check_inline("the signal")?;
    let buffered: usize = session.signals.iter().map(|signal| signal.payload.size()).sum();
    if session.signals.len() >= limits::SIGNALS || buffered + payload.size() > limits::SIGNALS_BYTES {
        let (count, bytes) = (limits::SIGNALS, limits::SIGNALS_BYTES);
        return Err(Refusal::QueueFull(format!(
            "the session's signal buffer is full ({count} signals or {bytes} bytes)"
        )));
    }
    Ok(())
}

pub(super) fn control(
    context: &mut ApplyContext<'_>,
    id: &SessionId,
    action: Action,
    reason: &str,
) -> Result<AppReply, Refusal> {
    let reason = |default: &str| truncated(if reason.is_empty() { default } else { reason }.to_owned());
    if action == Action::Delete && context.state.history.in_state(id).is_some() {
        context.state.history.delete(id, context.effects);
        return Ok(AppReply::Done);
    }
    let session = unfinished(context, id)?;
    let generation = session.generation;
    match action {
        Action::Delete => return Err(Refusal::Unfinished(id.clone())),
        Action::Terminate => {
            super::flow::remnants::leave(context, generation);
            finish(context, generation, Status::Terminated, reason("terminated by a client"), None);
        }
        Action::Cancel => cancel(context, generation, reason("cancelled by a client")),
        Action::Pause => context.change(generation, |session, _, effects| {
            session.pause.get_or_insert(Box::new(Pause { reason: reason("paused by a client"), retry: None }));
            if session.host().is_none() {
                session.phase = Phase::Paused;
                session.dismiss_survivors(effects);
            }
            session.notify(effects);
        })?,
        Action::Resume | Action::ResumeWithRollback if session.pause.is_none() => {
            return Err(Refusal::NotPaused(id.clone()));
        }
        Action::Resume | Action::ResumeWithRollback => context.change(generation, |session, _, effects| {
            if action == Action::ResumeWithRollback {
                session.rollbacks_mut().accepts_divergence = true;
            }
            if let Some(retry) = session.lift_pause().and_then(|pause| pause.retry) {
                session.retract(retry.role, &retry.steps);
            }
            if session.phase == Phase::Paused {
                session.phase = if session.admitted { Phase::Ready } else { Phase::Delayed };
            }
            session.notify(effects);
        })?,
        Action::Upgrade => return upgrade(context, generation),
    }
    Ok(AppReply::Done)
}

/// Upgrades a session whose families have the app's default sizes. For any other session, the leader proposes `Reshape`.
fn upgrade(context: &mut ApplyContext<'_>, generation: Generation) -> Result<AppReply, Refusal> {
    let session = context.state.session(generation).ok_or(Refusal::Stale)?;
    let spec = context.state.spec_of(session);
    let (revision, latest) = context.state.latest(&spec.app).ok_or_else(|| unknown_app(&spec.app))?;
    let network = latest.spec.successor(session)?.network.clone();
    reshaping::request(context, generation, revision, &network)
}
