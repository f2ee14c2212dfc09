//! Checks the signals, requests and callbacks that clients send to a session, and buffers them for the receiving role.

pub(crate) mod links;
pub(crate) mod waits;

use rekindle_model::cluster::features::Feature;
use rekindle_model::command::SignalRequest;
use rekindle_model::effect::Effect;
use rekindle_model::ids::{EntryTime, SessionId};
use rekindle_model::interactions::expectations::{delivered_value, delivery_key};
use rekindle_model::interactions::inbox::{CALLBACK_PREFIX, Delivery, Exchange, RequestKey, Wait, check_name};
use rekindle_model::interactions::timers::Timer;
use rekindle_model::journal::{DEADLINE_KEY, Signal};
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::revision::{RevisionSpec, find_role};
use rekindle_model::session::SessionHead;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::{Direction, RoleId};
use rekindle_protocol::network::{Participant, Trigger};
use rekindle_state::tables::unfinished_in;

use self::waits::change_inbox;
use super::context::ApplyContext;
use super::timeline::note_signal;

/// Verifies that a session which is about to start will accept this signal.
pub(crate) fn check_first_signal(
    delivery: &Delivery,
    session: &SessionHead,
    spec: &RevisionSpec,
) -> Result<(), Refusal> {
    check_name(&delivery.name)?;
    if let Some(number) = delivery.question {
        return Err(Refusal::StaleQuestion(number));
    }
    let role = &session.network(spec).roles[receiver(session, spec, delivery)?.index()];
    if spec.is_external(&role.name) && !is_in_protocol(spec, role, &delivery.name) {
        return Err(Refusal::Invalid(format!("role `{}` cannot send `{}`", role.name, delivery.name)));
    }
    check_buffer(session, &delivery.payload)
}

fn buffer(session: &mut SessionHead, mut signal: Signal, request: Option<RequestKey>, effects: &mut Vec<Effect>) {
    session.bytes += signal.payload.size() as u64;
    signal.number = session.signals.next_number();
    change_inbox(session, |inbox| {
        if !inbox.expectations.deliver(&signal.label, signal.number) {
            inbox.callbacks.remove(&signal.label);
        }
        inbox.exchanges.extend(request.map(|key| Exchange { key, signal: signal.number, reply: None }));
        inbox.trim_exchanges();
    });
    let value = session.signals.expectation(&signal.label).and_then(|_| delivered_value(&signal.payload));
    note_signal(session, signal.time, signal.role, signal.name(), value.as_ref().unwrap_or(&signal.payload));
    session.signals.buffered.push(signal);
    session.notify(effects);
}

/// Whether the protocol has this label as a client's message for the role.
pub(crate) fn is_in_protocol(spec: &RevisionSpec, role: &Participant, label: &str) -> bool {
    let is_external = spec.is_external(&role.name);
    role.nodes.iter().any(|node| {
        let mut actions = node.edges.iter().map(|edge| &edge.action);
        node.fallbacks.iter().any(|it| matches!(&it.trigger, Trigger::Signal { name } if name == label))
            || (is_external && actions.any(|it| it.direction == Direction::Send && it.label == label))
    })
}

/// Whether the role's code receives a signal of this name, which is then no message of the protocol.
pub(crate) fn is_for_code(spec: &RevisionSpec, role: &Participant, name: &str) -> bool {
    !spec.is_external(&role.name) && !is_in_protocol(spec, role, name)
}

fn receiver(session: &SessionHead, spec: &RevisionSpec, delivery: &Delivery) -> Result<RoleId, Refusal> {
    let (network, name) = (session.network(spec), &delivery.name);
    if !delivery.role.is_empty() {
        return find_role(network, &delivery.role);
    }
    let is_meant = |wait: &&Wait| wait.listener.label() == name && delivery.question.is_none_or(|it| it == wait.number);
    if let Some(wait) = session.open_waits().into_iter().find(is_meant) {
        return Ok(wait.role);
    }
    let mut senders = network.role_ids().filter(|id| is_in_protocol(spec, &network.roles[id.index()], name));
    match (senders.next(), senders.next()) {
        (None, _) => Ok(spec.result_role_in(network)),
        (Some(only), None) => Ok(only),
        (Some(one), Some(other)) => {
            let (one, other) = (network.role_name(one), network.role_name(other));
            Err(Refusal::Invalid(format!("both `{one}` and `{other}` can send `{name}`\nhint: name the role")))
        }
    }
}

/// Buffers a signal for a role with code, or passes it on as the message of an external role.
pub(crate) fn send(context: &mut ApplyContext<'_>, id: &SessionId, delivery: &Delivery) -> Result<Reply, Refusal> {
    let session = unfinished_in(context.state, id)?;
    if earlier_exchange(context, session, delivery.request)?.is_some() {
        return Ok(Reply::Done);
    }
    let (spec, Delivery { name, payload, question, request, .. }) = (context.state.spec_of(session), delivery);
    let role = receiver(session, spec, delivery)?;
    let machine = &session.network(spec).roles[role.index()];
    if !is_for_code(spec, machine, name) {
        if request.is_some() {
            return Err(Refusal::Invalid(format!(
                "`{name}` would be a message of the protocol, which has no reply\nhint: send it as a signal"
            )));
        }
        let (id, role, label, payload) = (id.clone(), machine.name.clone(), name.clone(), payload.clone());
        return signal_in_protocol(context, &SignalRequest { id, role, label, payload, question: *question });
    }
    check_name(name)?;
    let mut waits = session.open_waits();
    waits.retain(|it| it.role == role && it.listener.label() == name && it.due.is_none_or(|due| due > context.now));
    let is_awaited = !waits.is_empty();
    let label = if let Some(number) = *question {
        let wait = waits.iter().find(|wait| wait.number == number).ok_or(Refusal::StaleQuestion(number))?;
        let listener = &wait.listener;
        if listener.name.starts_with(CALLBACK_PREFIX) {
            listener.name.clone()
        } else {
            listener.address(session.placement.rules().ledger)
        }
    } else if let Some(wait) = waits.first()
        && waits.iter().all(|wait| wait.listener.about.is_some() || wait.listener.name != *name)
    {
        let number = wait.number;
        return Err(Refusal::Invalid(format!(
            "`{name}` counts only as the answer to a question that its sender has seen\n\
             hint: question {number} is open; pass `--question {number}` or `question={number}`"
        )));
    } else {
        name.clone()
    };
    check_buffer(session, payload)?;
    let signal = Signal { number: 0, role, label, payload: payload.clone(), time: context.now, question: *question };
    context.change_head(session.generation, |session, _, effects| buffer(session, signal, *request, effects))?;
    Ok(if is_awaited { Reply::Done } else { Reply::Buffered })
}

/// The request with this key, if the session has accepted it before.
fn earlier_exchange<'a>(
    context: &'a ApplyContext<'_>,
    session: &SessionHead,
    request: Option<RequestKey>,
) -> Result<Option<&'a Exchange>, Refusal> {
    let Some(key) = request else { return Ok(None) };
    Ok(context.loaded(session.generation).ok_or(Refusal::Stale)?.exchange(&key))
}

/// Delivers a callback. The error does not reveal whether the session exists.
pub(crate) fn call_back(
    context: &mut ApplyContext<'_>,
    id: &SessionId,
    name: &str,
    payload: &Payload,
) -> Result<Reply, Refusal> {
    let session = context.state.find(id).ok_or(Refusal::UnknownCallback)?;
    let role = session.signals.callback_role(name).ok_or(Refusal::UnknownCallback)?;
    let has_expired = |wait: &Wait| wait.listener.name == name && wait.due.is_some_and(|due| due <= context.now);
    if session.signals.inbox().is_some_and(|inbox| inbox.waits.iter().any(has_expired)) {
        return Err(Refusal::UnknownCallback);
    }
    let web = session.signals.expectation(name).filter(|it| it.is_web);
    let request = web.map(|_| delivery_key(name, payload));
    if earlier_exchange(context, session, request)?.is_some_and(|earlier| earlier.reply.is_none()) {
        return Ok(Reply::Done);
    }
    if web.is_some_and(|it| it.pending.len() >= limits::CALLBACK_DELIVERIES) {
        let limit = limits::CALLBACK_DELIVERIES;
        return Err(Refusal::QueueFull(format!("the callback has {limit} deliveries that its role has yet to check")));
    }
    check_buffer(session, payload)?;
    let (label, payload) = (name.to_owned(), payload.clone());
    let signal = Signal { number: 0, role, label, payload, time: context.now, question: None };
    context.change_head(session.generation, |session, _, effects| {
        // A refused delivery is judged again, because the role may have a new secret by now.
        change_inbox(session, |inbox| inbox.exchanges.retain(|earlier| Some(earlier.key) != request));
        buffer(session, signal, request, effects);
    })?;
    Ok(Reply::Done)
}

pub(crate) fn signal(context: &mut ApplyContext<'_>, request: &SignalRequest) -> Result<Reply, Refusal> {
    let session = unfinished_in(context.state, &request.id)?;
    let spec = context.state.spec_of(session);
    let answers_wait =
        request.question.is_some() && session.signals.inbox().is_some() && !spec.is_external(&request.role);
    if !spec.is_plain && !answers_wait {
        return signal_in_protocol(context, request);
    }
    let SignalRequest { id, role, label: name, payload, question } = request.clone();
    send(context, &id, &Delivery { role, name, payload, question, request: None })
}

fn signal_in_protocol(context: &mut ApplyContext<'_>, request: &SignalRequest) -> Result<Reply, Refusal> {
    let session = unfinished_in(context.state, &request.id)?;
    let role = check_signal(session, context.state.spec_of(session), request, context.now)?;
    let is_buffered = context.state.spec_of(session).is_external(&request.role) && !awaits_answer(session, role);
    // A rollback may change the question, so an answer is bound to the one that its sender could see.
    let may_change = !context.state.spec_of(session).policies.is_empty() && awaits_answer(session, role);
    let open = session.past.question(role).filter(|it| may_change && it.answers.contains(&request.label));
    let (question, time) = (request.question.or(open.map(|it| it.number)), context.now);
    let has_timeline = context.level.has(Feature::Extensions);
    context.change_head(session.generation, |session, _, effects| {
        if has_timeline {
            note_signal(session, time, role, &request.label, &request.payload);
        }
        session.bytes += request.payload.size() as u64;
        let (number, label, payload) = (session.signals.next_number(), request.label.clone(), request.payload.clone());
        session.signals.buffered.push(Signal { number, role, label, payload, time, question });
        session.notify(effects);
        if is_buffered { Reply::Buffered } else { Reply::Done }
    })
}

/// Whether the role has a question that no stored signal answers.
pub(crate) fn awaits_answer(session: &SessionHead, role: RoleId) -> bool {
    session.past.question(role).is_some_and(|question| {
        !session.signals.buffered.iter().any(|signal| signal.role == role && question.answers.contains(&signal.label))
    })
}

fn check_signal(
    session: &SessionHead,
    spec: &RevisionSpec,
    request: &SignalRequest,
    now: EntryTime,
) -> Result<RoleId, Refusal> {
    let (network, name) = (session.network(spec), &request.role);
    let role = find_role(network, name)?;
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
    if let Some(question) = session.past.question(role)
        && question.answers.contains(&request.label)
        && session.timers.iter().any(has_expired)
    {
        return Err(Refusal::StaleQuestion(question.number));
    }
    if let Some(number) = request.question {
        let open = session.past.question(role).filter(|question| question.number == number);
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
fn check_buffer(session: &SessionHead, payload: &Payload) -> Result<(), Refusal> {
    payload.check_inline("the signal")?;
    let buffered: usize = session.signals.buffered.iter().map(|signal| signal.payload.size()).sum();
    if session.signals.buffered.len() >= limits::SIGNALS || buffered + payload.size() > limits::SIGNALS_BYTES {
        let (count, bytes) = (limits::SIGNALS, limits::SIGNALS_BYTES);
        return Err(Refusal::QueueFull(format!(
            "the session's signal buffer is full ({count} signals or {bytes} bytes)"
        )));
    }
    Ok(())
}
