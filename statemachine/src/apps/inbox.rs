//! Interactions between clients and a role with code outside the protocol: signals, requests, callbacks, published values and labels.
//!
//! A signal waits in the session's buffer until the agent delivers it to the role, which is an event of the role's journal. A role's wait
//! for a signal is a numbered question, and lasts as long as the timer with its key.
//!
//! Invariants
//! * a signal that names a question is accepted only while that question is open and unanswered, and reaches no other wait;
//! * a request has at most one reply, and a client gets it only when no failure can roll back the events before it;
//! * a callback is open until it is used or closed, and only its hash is stored.

use std::collections::{BTreeMap, VecDeque};

use rekindle_protocol::image::{Direction, RoleId};
use rekindle_protocol::network::{Participant, Trigger};
use serde::{Deserialize, Serialize};

use super::command::{AppEffect, AppReply, Refusal, SignalRequest};
use super::journal::{LogLine, Signal};
use super::payload::Payload;
use super::revision::{RevisionSpec, unknown_role};
use super::rollback::HeldReply;
use super::session::{AppSession, Timer};
use super::summary::Details;
use super::timeline::Kind;
use super::{ApplyContext, control, limits};
use crate::ids::{EntryTime, SessionId};
use crate::printable::excerpt;

/// The time of a timer that never fires.
pub(super) const NEVER: EntryTime = EntryTime(u64::MAX);
/// The prefix of the name of a callback's signal. No client can send such a name.
const CALLBACK_PREFIX: &str = "@callback/";
/// Shown to clients in place of a callback's name.
const CALLBACK_LABEL: &str = "callback";
/// Separates the parts of the label of a signal that answers a question: the name, the wait's key, and a digest of its subject.
const ADDRESS_SEPARATOR: char = '\n';
/// The estimated size of an inbox entry, excluding its strings and values.
const ENTRY_BYTES: usize = 128;

/// Identifies a request and its retries.
pub type RequestKey = [u8; 16];

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inbox {
    waits: Vec<Wait>,
    /// The number of questions so far.
    asked: u64,
    callbacks: BTreeMap<String, RoleId>,
    /// The base of the session's callback URLs, so that a replay makes the same ones.
    pub(super) public_url: String,
    /// Oldest first.
    exchanges: VecDeque<Exchange>,
    pub(super) published: BTreeMap<RoleId, Payload>,
    /// The highest count that each role has reported.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    dead_letters: BTreeMap<RoleId, u64>,
}

/// A role waits for a signal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    pub number: u64,
    pub role: RoleId,
    pub listener: Listener,
    pub due: Option<EntryTime>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listener {
    pub key: String,
    pub name: String,
    /// The expected type, for display.
    pub type_name: String,
    /// The subject of the question. If set, only a signal that names the question answers it.
    pub about: Option<Payload>,
}

/// A request, and the role's reply or the reason why it rejected the request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exchange {
    key: RequestKey,
    signal: u64,
    pub reply: Option<Result<Payload, String>>,
}

/// An agent's report of a change to a role's inbox. A replay may repeat it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Note {
    Listen {
        listener: Listener,
        timeout_ms: Option<u64>,
    },
    Publish(Payload),
    Label {
        key: String,
        value: String,
    },
    /// A reply to a request. With `held_for`, it is withheld until the stable line has passed the role's event at that position.
    Reply {
        signal: u64,
        reply: Result<Payload, String>,
        held_for: Option<u64>,
    },
    OpenCallback {
        name: String,
        public_url: String,
    },
    CloseCallback {
        name: String,
    },
    /// The number of the role's dead letters so far.
    DeadLetters(u64),
}

/// A client's signal for a role with code.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// If empty, the role that waits for this name or may send it, or else the role whose return value is the session's result.
    pub role: String,
    pub name: String,
    pub payload: Payload,
    /// If set, the signal is accepted only as the answer to the question with this number.
    pub question: Option<u64>,
    /// Set if the client waits for a reply.
    pub request: Option<RequestKey>,
}

/// The name of the signal that a callback delivers.
pub fn callback_name(token: &str) -> String {
    format!("{CALLBACK_PREFIX}{:.32}", blake3::hash(token.as_bytes()).to_hex())
}

pub fn check_name(name: &str) -> Result<(), Refusal> {
    if (1..=limits::NAME_BYTES).contains(&name.len()) && !name.starts_with('@') && !name.chars().any(char::is_control) {
        return Ok(());
    }
    let (name, limit) = (excerpt(name, limits::NAME_BYTES), limits::NAME_BYTES);
    Err(Refusal::Invalid(format!(
        "`{name}` cannot name a signal: use 1 to {limit} bytes, without control characters or a leading `@`"
    )))
}

fn shown_name(name: &str) -> &str {
    if name.starts_with(CALLBACK_PREFIX) { CALLBACK_LABEL } else { name }
}

impl Signal {
    /// Its name for display.
    pub fn name(&self) -> &str {
        shown_name(self.label.split_once(ADDRESS_SEPARATOR).map_or(&self.label, |(name, _)| name))
    }
}

impl Listener {
    /// Its name for display.
    pub fn label(&self) -> &str {
        shown_name(&self.name)
    }

    /// The label of an answer. After a rollback, a wait with the same key may ask about something else.
    fn address(&self) -> String {
        let subject = self.about.as_ref().map(|about| format!("{:.32}", blake3::hash(&about.data).to_hex()));
        format!("{}{ADDRESS_SEPARATOR}{}{ADDRESS_SEPARATOR}{}", self.name, self.key, subject.unwrap_or_default())
    }

    /// Whether this listener may receive a signal that is addressed to its role.
    pub fn accepts(&self, signal: &Signal) -> bool {
        self.has_received(signal) && (!signal.label.contains(ADDRESS_SEPARATOR) || signal.label == self.address())
    }

    /// Whether a replay delivers this journaled signal to this listener. Ignores the subject, which a new revision may word differently.
    pub fn has_received(&self, signal: &Signal) -> bool {
        match signal.label.split_once(ADDRESS_SEPARATOR) {
            Some((_, address)) => address.rsplit_once(ADDRESS_SEPARATOR).is_some_and(|(key, _)| key == self.key),
            None => self.about.is_none() && signal.label == self.name,
        }
    }

    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.key.len() + self.about.as_ref().map_or(0, Payload::size)
    }
}

impl Exchange {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.reply.as_ref().map_or(0, |reply| reply.as_ref().map_or_else(String::len, Payload::size))
    }
}

impl Note {
    /// An estimate of its size in an entry.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Note::Listen { listener, .. } => listener.bytes(),
            Note::Publish(value) | Note::Reply { reply: Ok(value), .. } => ENTRY_BYTES + value.size(),
            _ => 4 * ENTRY_BYTES,
        }
    }
}

impl Inbox {
    /// An estimate of its memory.
    pub(super) fn bytes(&self) -> usize {
        let waits = self.waits.iter().map(|wait| wait.listener.bytes());
        let values = self.published.values().map(Payload::size).chain(self.exchanges.iter().map(Exchange::bytes));
        waits.chain(values).sum::<usize>() + self.callbacks.len() * ENTRY_BYTES
    }

    /// Deletes the oldest replies beyond the limits. A request without a reply goes last, because its client may still wait.
    fn trim_exchanges(&mut self) {
        let mut bytes: usize = self.exchanges.iter().map(Exchange::bytes).sum();
        while self.exchanges.len() > limits::REPLIES || bytes > limits::SIGNALS_BYTES {
            let oldest = self.exchanges.iter().position(|it| it.reply.is_some()).unwrap_or(0);
            bytes -= self.exchanges.remove(oldest).map_or(bytes, |it| it.bytes());
        }
    }
}

impl Details {
    /// A request that a finished session has received.
    pub fn exchange(&self, key: &RequestKey) -> Option<&Exchange> {
        self.exchanges.iter().find(|it| it.key == *key)
    }

    /// Keeps the replies of a finishing session for clients to read, and logs a warning if it has unreceived signals.
    pub(super) fn close_inbox(&mut self, session: &AppSession, now: EntryTime) {
        let Some(inbox) = session.inbox() else { return };
        self.waits.clear();
        self.exchanges = inbox.exchanges.iter().filter(|it| it.reply.is_some()).cloned().collect();
        if let Some(first) = session.signals.first() {
            let (count, name) = (session.signals.len(), first.name());
            let text = format!("the session finished before it received {count} of its signals, the first `{name}`");
            self.log.push(LogLine { time: now, role: first.role, level: "warning".to_owned(), text });
        }
    }
}

impl AppSession {
    pub(super) fn inbox(&self) -> Option<&Inbox> {
        self.inbox.as_deref()
    }

    fn inbox_mut(&mut self) -> &mut Inbox {
        self.inbox.get_or_insert_default()
    }

    /// Changes the inbox, and keeps the estimate of the session's memory up to date.
    fn change_inbox(&mut self, change: impl FnOnce(&mut Inbox)) {
        let inbox = self.inbox_mut();
        let before = inbox.bytes();
        change(inbox);
        let after = inbox.bytes();
        self.bytes = (self.bytes + after as u64).saturating_sub(before as u64);
    }

    pub fn exchange(&self, key: &RequestKey) -> Option<&Exchange> {
        self.inbox()?.exchanges.iter().find(|it| it.key == *key)
    }

    fn timer_of(&self, wait: &Wait) -> Option<&Timer> {
        self.timers.iter().find(|timer| timer.role == wait.role && timer.key == wait.listener.key)
    }

    /// The waits that have not timed out, and that no buffered signal answers.
    pub fn open_waits(&self) -> Vec<&Wait> {
        let mut waits: Vec<&Wait> = self.inbox().into_iter().flat_map(|inbox| &inbox.waits).collect();
        waits.retain(|wait| self.timer_of(wait).is_some_and(|timer| !timer.fired));
        for signal in &self.signals {
            if let Some(at) = waits.iter().position(|wait| wait.role == signal.role && wait.listener.accepts(signal)) {
                waits.remove(at);
            }
        }
        waits
    }

    /// Whether the role has a question or a wait with this number, answered or not.
    pub(super) fn has_question(&self, role: RoleId, number: u64) -> bool {
        let mut waits = self.inbox().into_iter().flat_map(|inbox| &inbox.waits);
        let question = self.roles.get(role.index()).and_then(|role| role.question.as_ref());
        question.is_some_and(|it| it.number == number) || waits.any(|wait| wait.role == role && wait.number == number)
    }

    /// The role that receives the callback, if that is open.
    pub fn callback_role(&self, name: &str) -> Option<RoleId> {
        self.inbox()?.callbacks.get(name).copied()
    }

    /// Ends the wait that a received signal answers. The agent selects the wait by the same rule.
    pub(super) fn end_wait(&mut self, signal: &Signal) {
        let mut waits = self.inbox().into_iter().flat_map(|inbox| &inbox.waits);
        let wait =
            waits.find(|it| it.role == signal.role && it.listener.accepts(signal) && self.timer_of(it).is_some());
        if let Some(key) = wait.map(|wait| wait.listener.key.clone()) {
            self.timers.retain(|timer| timer.role != signal.role || timer.key != key);
            self.note(signal.time, signal.role, Kind::WaitAnswered { key });
        }
    }

    /// Closes the questions of a role that is rolled back, because it may not ask them again.
    pub(super) fn withdraw_waits(&mut self, role: RoleId) {
        let waits = self.inbox().into_iter().flat_map(|inbox| &inbox.waits).filter(|wait| wait.role == role);
        let keys: Vec<String> = waits.map(|wait| wait.listener.key.clone()).collect();
        self.timers.retain(|timer| timer.role != role || timer.fired || !keys.contains(&timer.key));
        self.prune_waits();
    }

    /// Deletes the waits whose timers are gone, and the answers that they did not receive.
    pub(super) fn prune_waits(&mut self) {
        let waits = self.inbox().into_iter().flat_map(|inbox| &inbox.waits);
        let ended: Vec<u64> = waits.filter(|wait| self.timer_of(wait).is_none()).map(|wait| wait.number).collect();
        if !ended.is_empty() {
            self.change_inbox(|inbox| inbox.waits.retain(|wait| !ended.contains(&wait.number)));
            self.signals.retain(|signal| {
                !signal.label.contains(ADDRESS_SEPARATOR) || signal.question.is_none_or(|it| !ended.contains(&it))
            });
        }
    }

    pub(super) fn apply_note(&mut self, role: RoleId, note: &Note, now: EntryTime) {
        match note {
            Note::Listen { listener, timeout_ms } => self.listen(role, listener, *timeout_ms, now),
            Note::Publish(value) => self.change_inbox(|inbox| drop(inbox.published.insert(role, value.clone()))),
            Note::Label { key, .. } if self.labels.len() >= limits::LABELS && !self.labels.contains_key(key) => {
                self.warn(role, format!("label `{key}` is not set: a session has at most {}", limits::LABELS), now);
            }
            Note::Label { key, value } => drop(self.labels.insert(key.clone(), value.clone())),
            Note::Reply { signal, reply, held_for: None } => self.release_reply(*signal, reply.clone()),
            Note::Reply { signal, reply, held_for: Some(position) } => {
                let mut exchanges = self.inbox().into_iter().flat_map(|inbox| &inbox.exchanges);
                if exchanges.any(|it| it.signal == *signal && it.reply.is_none()) {
                    let held = HeldReply { role, position: *position, signal: *signal, reply: reply.clone() };
                    self.rollbacks_mut().hold_reply(held);
                }
            }
            Note::DeadLetters(total) => {
                let count = self.inbox_mut().dead_letters.entry(role).or_default();
                *count = (*count).max(*total);
            }
            Note::OpenCallback { name, public_url } => {
                if self.inbox_mut().public_url.is_empty() {
                    self.inbox_mut().public_url.clone_from(public_url);
                }
                self.open_callback(role, name, now);
            }
            Note::CloseCallback { name } => {
                self.change_inbox(|inbox| _ = inbox.callbacks.remove(name));
                self.signals.retain(|signal| signal.label != *name);
            }
        }
    }

    /// Makes the reply to a request readable by the client, unless the request already has a reply.
    pub(super) fn release_reply(&mut self, signal: u64, reply: Result<Payload, String>) {
        self.change_inbox(|inbox| {
            if let Some(exchange) = inbox.exchanges.iter_mut().find(|it| it.signal == signal) {
                exchange.reply.get_or_insert(reply);
                inbox.trim_exchanges();
            }
        });
    }

    /// The dead letters that a role has reported.
    pub(super) fn dead_letters(&self, role: RoleId) -> u64 {
        self.inbox().and_then(|inbox| inbox.dead_letters.get(&role)).copied().unwrap_or(0)
    }

    fn listen(&mut self, role: RoleId, listener: &Listener, timeout_ms: Option<u64>, now: EntryTime) {
        self.prune_waits();
        if listener.name.starts_with(CALLBACK_PREFIX) {
            self.open_callback(role, &listener.name, now);
        }
        let mut waits = self.inbox().into_iter().flat_map(|inbox| &inbox.waits);
        if waits.any(|wait| wait.role == role && wait.listener == *listener) {
            return;
        }
        // A wait with the same key and another subject is a new question.
        self.timers.retain(|timer| timer.role != role || timer.key != listener.key);
        self.prune_waits();
        let due = timeout_ms.map(|ms| EntryTime(now.0.saturating_add(ms)));
        let key = listener.key.clone();
        self.timers.push(Timer { role, key, due: due.unwrap_or(NEVER), fired: false, outcome: None });
        self.change_inbox(|inbox| {
            inbox.asked += 1;
            inbox.waits.push(Wait { number: inbox.asked, role, listener: listener.clone(), due });
        });
    }

    fn open_callback(&mut self, role: RoleId, name: &str, now: EntryTime) {
        if self.callback_role(name).is_some() || self.signals.iter().any(|signal| signal.label == name) {
            return;
        }
        if self.inbox_mut().callbacks.len() >= limits::CALLBACKS {
            let text = format!("a callback is not opened: a session has at most {} open ones", limits::CALLBACKS);
            return self.warn(role, text, now);
        }
        self.change_inbox(|inbox| _ = inbox.callbacks.insert(name.to_owned(), role));
    }

    fn warn(&mut self, role: RoleId, text: String, time: EntryTime) {
        self.bytes += self.log.push(LogLine { time, role, level: "warning".to_owned(), text });
    }

    fn buffer(&mut self, mut signal: Signal, request: Option<RequestKey>, effects: &mut Vec<AppEffect>) {
        self.signalled += 1;
        self.bytes += signal.payload.size() as u64;
        signal.number = self.signalled;
        self.change_inbox(|inbox| {
            inbox.callbacks.remove(&signal.label);
            inbox.exchanges.extend(request.map(|key| Exchange { key, signal: signal.number, reply: None }));
            inbox.trim_exchanges();
        });
        self.note_signal(signal.time, signal.role, signal.name(), &signal.payload);
        self.signals.push(signal);
        self.notify(effects);
    }
}

impl Delivery {
    /// Verifies that a session which is about to start will accept this signal.
    pub(super) fn check_for(&self, session: &AppSession, spec: &RevisionSpec) -> Result<(), Refusal> {
        check_name(&self.name)?;
        if let Some(number) = self.question {
            return Err(Refusal::StaleQuestion(number));
        }
        let role = &session.network(spec).roles[receiver(session, spec, self)?.index()];
        if spec.is_external(&role.name) && !is_in_protocol(spec, role, &self.name) {
            return Err(Refusal::Invalid(format!("role `{}` cannot send `{}`", role.name, self.name)));
        }
        control::check_buffer(session, &self.payload)
    }
}

/// Whether the protocol has this label as a client's message for the role.
fn is_in_protocol(spec: &RevisionSpec, role: &Participant, label: &str) -> bool {
    let is_external = spec.is_external(&role.name);
    role.nodes.iter().any(|node| {
        let mut actions = node.edges.iter().map(|edge| &edge.action);
        node.fallbacks.iter().any(|it| matches!(&it.trigger, Trigger::Signal { name } if name == label))
            || (is_external && actions.any(|it| it.direction == Direction::Send && it.label == label))
    })
}

fn receiver(session: &AppSession, spec: &RevisionSpec, delivery: &Delivery) -> Result<RoleId, Refusal> {
    let (network, name) = (session.network(spec), &delivery.name);
    if !delivery.role.is_empty() {
        let names = || network.roles.iter().map(|role| role.name.as_str()).collect::<Vec<_>>();
        return network.role(&delivery.role).ok_or_else(|| unknown_role(&delivery.role, &names()));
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
pub(super) fn send(context: &mut ApplyContext<'_>, id: &SessionId, delivery: &Delivery) -> Result<AppReply, Refusal> {
    let session = control::unfinished(context, id)?;
    if delivery.request.is_some_and(|key| session.exchange(&key).is_some()) {
        return Ok(AppReply::Done);
    }
    let (spec, Delivery { name, payload, question, request, .. }) = (context.state.spec_of(session), delivery);
    let role = receiver(session, spec, delivery)?;
    let machine = &session.network(spec).roles[role.index()];
    if spec.is_external(&machine.name) || is_in_protocol(spec, machine, name) {
        if request.is_some() {
            return Err(Refusal::Invalid(format!(
                "`{name}` would be a message of the protocol, which has no reply\nhint: send it as a signal"
            )));
        }
        let (id, role, label, payload) = (id.clone(), machine.name.clone(), name.clone(), payload.clone());
        return control::signal_in_protocol(context, &SignalRequest { id, role, label, payload, question: *question });
    }
    check_name(name)?;
    let mut waits = session.open_waits();
    waits.retain(|it| it.role == role && it.listener.label() == name && it.due.is_none_or(|due| due > context.now));
    let is_awaited = !waits.is_empty();
    let label = if let Some(number) = *question {
        let wait = waits.iter().find(|wait| wait.number == number).ok_or(Refusal::StaleQuestion(number))?;
        let listener = &wait.listener;
        if listener.name.starts_with(CALLBACK_PREFIX) { listener.name.clone() } else { listener.address() }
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
    control::check_buffer(session, payload)?;
    let signal = Signal { number: 0, role, label, payload: payload.clone(), time: context.now, question: *question };
    context.change(session.generation, |session, _, effects| session.buffer(signal, *request, effects))?;
    Ok(if is_awaited { AppReply::Done } else { AppReply::Buffered })
}

/// Delivers a callback. The error does not reveal whether the session exists.
pub(super) fn call_back(
    context: &mut ApplyContext<'_>,
    id: &SessionId,
    name: &str,
    payload: &Payload,
) -> Result<AppReply, Refusal> {
    let session = context.state.find(id).ok_or(Refusal::UnknownCallback)?;
    let role = session.callback_role(name).ok_or(Refusal::UnknownCallback)?;
    let has_expired = |wait: &Wait| wait.listener.name == name && wait.due.is_some_and(|due| due <= context.now);
    if session.inbox().is_some_and(|inbox| inbox.waits.iter().any(has_expired)) {
        return Err(Refusal::UnknownCallback);
    }
    control::check_buffer(session, payload)?;
    let (label, payload) = (name.to_owned(), payload.clone());
    let signal = Signal { number: 0, role, label, payload, time: context.now, question: None };
    context.change(session.generation, |session, _, effects| session.buffer(signal, None, effects))?;
    Ok(AppReply::Done)
}
