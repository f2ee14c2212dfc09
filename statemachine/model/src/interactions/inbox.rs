//! Defines what a session stores about the interactions between clients and a role with code outside the protocol: signals, requests,
//! callbacks, published values and labels.
//!
//! A signal waits in the session's buffer until the agent delivers it to the role, which is an event of the role's journal. A role's wait
//! for a signal is a numbered question, and lasts as long as the timer with its key.
//!
//! Invariants
//! * a signal that names a question is accepted only while that question is open and unanswered, and reaches no other wait;
//! * a request has at most one reply, and a client gets it only when no failure can roll back the events before it;
//! * a callback is open until it is used or closed, and only its hash is stored.

use std::collections::{BTreeMap, VecDeque};

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use super::expectations::{Expectation, Expectations};
use super::ledger::split_id;
use super::links::AnswerLink;
use super::shown::Overwritten;
use super::subject;
use super::successor::Successor;
use crate::ids::EntryTime;
use crate::interactions::timers::{Timer, Timers};
use crate::journal::Signal;
use crate::limits;
use crate::printable::excerpt;
use crate::reply::Refusal;
use crate::values::payload::Payload;

/// The prefix of the name of a callback's signal. No client can send such a name.
pub const CALLBACK_PREFIX: &str = "@callback/";
/// Shown to clients in place of a callback's name.
pub const CALLBACK_LABEL: &str = "callback";
/// Separates the parts of the label of a signal that answers a question: the name, the wait's key, and a digest of its subject.
pub const ADDRESS_SEPARATOR: char = '\n';
const TOKEN_CHARACTERS: usize = 32;
/// The estimated size of an inbox entry, excluding its strings and values.
const ENTRY_BYTES: usize = 128;

/// Identifies a request and its retries.
pub type RequestKey = [u8; 16];

/// While its session is offloaded, `exchanges`, `published` and `overwritten` are in the session's record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inbox {
    pub waits: Vec<Wait>,
    /// The number of questions so far.
    pub asked: u64,
    pub callbacks: BTreeMap<String, RoleId>,
    /// The base of the session's callback URLs, so that a replay makes the same ones.
    pub public_url: String,
    /// Oldest first.
    pub exchanges: VecDeque<Exchange>,
    pub published: BTreeMap<RoleId, Payload>,
    /// The highest count that each role has reported.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub dead_letters: BTreeMap<RoleId, u64>,
    #[serde(skip_serializing_if = "Overwritten::is_empty")]
    pub overwritten: Overwritten,
    #[serde(skip_serializing_if = "Expectations::is_empty")]
    pub expectations: Expectations,
    /// Oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<AnswerLink>,
    /// The names of the last callbacks and links that a rollback or an operator has withdrawn. From feature level 11 on.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub withdrawn: Vec<String>,
}

impl Inbox {
    /// An estimate of its memory.
    pub fn bytes(&self) -> usize {
        let waits = self.waits.iter().map(|wait| wait.listener.bytes());
        let values = self.published.values().map(Payload::size).chain(self.exchanges.iter().map(Exchange::bytes));
        waits.chain(values).sum::<usize>()
            + (self.callbacks.len() + self.withdrawn.len()) * ENTRY_BYTES
            + self.overwritten.bytes()
            + self.expectations.bytes()
            + self.links.iter().map(AnswerLink::bytes).sum::<usize>()
    }

    /// Deletes the oldest replies beyond the limits. A request without a reply goes last, because its client may still wait.
    pub fn trim_exchanges(&mut self) {
        let mut bytes: usize = self.exchanges.iter().map(Exchange::bytes).sum();
        while self.exchanges.len() > limits::REPLIES || bytes > limits::SIGNALS_BYTES {
            let oldest = self.exchanges.iter().position(|it| it.reply.is_some()).unwrap_or(0);
            bytes -= self.exchanges.remove(oldest).map_or(bytes, |it| it.bytes());
        }
    }
}

/// A role waits for a signal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    pub number: u64,
    pub role: RoleId,
    pub listener: Listener,
    pub due: Option<EntryTime>,
}

impl Wait {
    pub fn timer<'a>(&self, timers: &'a Timers) -> Option<&'a Timer> {
        timers.get(self.role, &self.listener.key)
    }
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

impl Listener {
    /// Its name for display.
    pub fn label(&self) -> &str {
        shown_name(&self.name)
    }

    /// The label of an answer. After a rollback, a wait with the same key may ask about something else.
    pub fn address(&self, ignores_key_order: bool) -> String {
        let digest = |about: &Payload| {
            if ignores_key_order { subject::digest(about) } else { subject::literal_digest(&about.data) }
        };
        let subject = self.about.as_ref().map(digest);
        format!("{}{ADDRESS_SEPARATOR}{}{ADDRESS_SEPARATOR}{}", self.name, self.key, subject.unwrap_or_default())
    }

    /// Equal for waits with the same name, subject and timeout.
    pub fn digest(&self, timeout_ms: u64) -> u64 {
        let subject = self.about.as_ref().map_or_default(subject::digest);
        let hash = blake3::hash(format!("{}\n{subject}\n{timeout_ms}", self.name).as_bytes());
        u64::from_be_bytes(hash.as_bytes().first_chunk().copied().unwrap_or_default())
    }

    /// Whether this listener may receive a signal that is addressed to its role.
    pub fn accepts(&self, signal: &Signal) -> bool {
        self.has_received(signal)
            && signal.answered().is_none_or(|(_, digest)| signal.name() == self.name && self.is_about(digest))
    }

    /// Whether the signal answers a question of another execution that had the same name and the same explicit subject.
    fn asks_again(&self, signal: &Signal) -> bool {
        signal.answered().is_some_and(|(key, subject)| {
            split_id(key).0 != split_id(&self.key).0
                && signal.name() == self.name
                && self.about.is_some()
                && self.is_about(subject)
        })
    }

    /// The answer may be from an earlier feature level.
    fn is_about(&self, digest: &str) -> bool {
        let Some(about) = &self.about else { return digest.is_empty() };
        digest == subject::literal_digest(&about.data) || digest == subject::digest(about)
    }

    /// Whether a replay delivers this journaled signal to this listener. Ignores the subject, which a new revision may word differently.
    pub fn has_received(&self, signal: &Signal) -> bool {
        match signal.answered() {
            Some((key, _)) => key == self.key || self.asks_again(signal),
            None => self.about.is_none() && signal.label == self.name,
        }
    }

    pub fn bytes(&self) -> usize {
        ENTRY_BYTES + self.key.len() + self.about.as_ref().map_or(0, Payload::size)
    }
}

/// A request, and the role's reply or the reason why it rejected the request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exchange {
    pub key: RequestKey,
    pub signal: u64,
    pub reply: Option<Result<Payload, String>>,
}

impl Exchange {
    pub fn bytes(&self) -> usize {
        ENTRY_BYTES + self.reply.as_ref().map_or(0, |reply| reply.as_ref().map_or_else(String::len, Payload::size))
    }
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
    /// Describes the callback or the waits that follow.
    Expect {
        name: String,
        form: String,
        is_web: bool,
    },
    /// The role returns without having read this signal, which crossed the withdrawal of its wait.
    Unread(u64),
    OpenLink {
        link: AnswerLink,
        public_url: String,
    },
}

impl Note {
    /// An estimate of its size in an entry.
    pub fn bytes(&self) -> usize {
        match self {
            Note::Listen { listener, .. } => listener.bytes(),
            Note::Publish(value) | Note::Reply { reply: Ok(value), .. } => ENTRY_BYTES + value.size(),
            Note::Expect { form, .. } => ENTRY_BYTES + form.len(),
            Note::OpenLink { link, public_url } => link.bytes() + public_url.len(),
            _ => 4 * ENTRY_BYTES,
        }
    }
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

impl Signal {
    /// If it is bound to a wait: that wait's key, and the digest of its subject, which is empty without one.
    pub fn answered(&self) -> Option<(&str, &str)> {
        self.label.split_once(ADDRESS_SEPARATOR)?.1.rsplit_once(ADDRESS_SEPARATOR)
    }

    /// Its name for display.
    pub fn name(&self) -> &str {
        shown_name(self.label.split_once(ADDRESS_SEPARATOR).map_or(&self.label, |(name, _)| name))
    }
}

/// A session's signals, and the waits, callbacks and requests that they belong to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Signals {
    /// The signals that no role has consumed yet.
    pub buffered: Vec<Signal>,
    /// The number of the latest signal.
    pub count: u64,
    pub inbox: Option<Box<Inbox>>,
    pub successor: Option<Box<Successor>>,
}

impl Signals {
    pub fn expectation(&self, name: &str) -> Option<&Expectation> {
        self.inbox()?.expectations.get(name)
    }

    /// Whether a role is waiting for this callback, or has yet to receive what answers that wait.
    pub fn is_awaited(&self, callback: &str) -> bool {
        self.waits().any(|wait| wait.listener.name == callback)
    }

    /// Whether a callback or a link of this name may still take an answer.
    pub fn has_url(&self, name: &str) -> bool {
        self.callback_role(name).is_some() || self.links().iter().any(|link| link.name == name)
    }

    /// Whether the callback or link of this name is known to be withdrawn.
    pub fn is_withdrawn(&self, name: &str) -> bool {
        self.inbox().is_some_and(|inbox| inbox.withdrawn.iter().any(|it| it == name))
    }

    pub fn links(&self) -> &[AnswerLink] {
        self.inbox().map_or(&[], |inbox| &inbox.links)
    }

    pub fn inbox(&self) -> Option<&Inbox> {
        self.inbox.as_deref()
    }

    pub fn inbox_mut(&mut self) -> &mut Inbox {
        self.inbox.get_or_insert_default()
    }

    /// The estimated memory of the inbox and the buffered signals.
    pub fn bytes(&self) -> usize {
        let buffered: usize = self.buffered.iter().map(|signal| signal.payload.size()).sum();
        buffered + self.inbox().map_or(0, Inbox::bytes)
    }

    /// The waits that have not timed out, and that no buffered signal answers.
    pub fn open_waits(&self, timers: &Timers) -> Vec<&Wait> {
        let mut waits: Vec<&Wait> = self.waits().collect();
        waits.retain(|wait| wait.timer(timers).is_some_and(|timer| !timer.fired));
        for signal in &self.buffered {
            if let Some(at) = waits.iter().position(|wait| wait.role == signal.role && wait.listener.accepts(signal)) {
                waits.remove(at);
            }
        }
        waits
    }

    /// The role that receives the callback, if that is open.
    pub fn callback_role(&self, name: &str) -> Option<RoleId> {
        self.inbox()?.callbacks.get(name).copied()
    }

    /// The dead letters that a role has reported.
    pub fn dead_letters(&self, role: RoleId) -> u64 {
        self.inbox().and_then(|inbox| inbox.dead_letters.get(&role)).copied().unwrap_or(0)
    }

    pub fn next_number(&mut self) -> u64 {
        self.count += 1;
        self.count
    }

    pub fn waits(&self) -> std::slice::Iter<'_, Wait> {
        self.inbox().map_or_default(|inbox| inbox.waits.iter())
    }

    /// Whether a signal with this label waits for the role to send it.
    pub fn has_buffered(&self, role: RoleId, label: &str) -> bool {
        self.buffered.iter().any(|signal| signal.role == role && signal.label == label)
    }
}

/// The name of the signal that a callback delivers.
pub fn callback_name(token: &str) -> String {
    format!("{CALLBACK_PREFIX}{:.32}", blake3::hash(token.as_bytes()).to_hex())
}

/// The names that the words of a text would have if they were the tokens of callbacks.
pub fn callback_names_in(text: &[u8]) -> impl Iterator<Item = String> {
    let words = text.split(|byte| !byte.is_ascii_hexdigit()).filter(|it| it.len() == TOKEN_CHARACTERS);
    words.map(|word| callback_name(&String::from_utf8_lossy(word)))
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
