//! Deduplicates requests: a repeated request gets its first reply and changes nothing.
//!
//! The first request's effects are not emitted again; they stay outstanding until they are acknowledged.

use rekindle_protocol::mutants::Mutant;
use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};

use crate::cluster::limits;
use crate::ids::{EntryTime, RequestId};
use crate::reply::EntryReply;
use crate::shared::SharedMap;

/// Maximum number of replies that one entry expires. Each entry adds at most one, so expired replies do not accumulate.
const MAX_EXPIRED_PER_ENTRY: usize = 8;

/// The client table.
///
/// Invariants: `order` holds each key of `answers` once, under its `place` and in time order; no more than
/// [`limits::REQUESTS`].
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(try_from = "Stored")]
pub struct Clients {
    answers: SharedMap<RequestId, Answer>,
    order: SharedMap<u64, (EntryTime, RequestId)>,
    /// The `order` key of the next reply. Only the relative order of these keys matters.
    next_place: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Answer {
    place: u64,
    reply: EntryReply,
}

/// The table's representation in a snapshot.
#[derive(Deserialize)]
struct Stored {
    answers: SharedMap<RequestId, EntryReply>,
    order: Vec<(EntryTime, RequestId)>,
}

impl Clients {
    /// The first reply to this request, unless it has expired.
    pub fn answer(&self, request: RequestId, now: EntryTime) -> Option<EntryReply> {
        let answer = self.answers.get(&request).filter(|_| !Mutant::AnswersForgotten.is_injected())?;
        let (time, _) = self.order.get(&answer.place)?;
        is_fresh(*time, now).then(|| answer.reply.clone())
    }

    /// Removes a bounded number of expired replies.
    pub fn expire(&mut self, now: EntryTime) {
        for _ in 0..MAX_EXPIRED_PER_ENTRY {
            if self.oldest().is_none_or(|(time, _)| is_fresh(time, now)) {
                return;
            }
            self.forget_oldest();
        }
    }

    /// Stores the first reply to a request.
    pub fn remember(&mut self, request: RequestId, now: EntryTime, reply: EntryReply) {
        let place = self.next_place;
        self.next_place += 1;
        if let Some(too_old) = self.answers.insert(request, Answer { place, reply }) {
            self.order.remove(&too_old.place);
        }
        self.order.insert(place, (now, request));
        if self.order.len() > limits::REQUESTS {
            self.forget_oldest();
        }
    }

    fn oldest(&self) -> Option<(EntryTime, RequestId)> {
        self.order.first().copied()
    }

    fn forget_oldest(&mut self) {
        if let Some((place, (_, request))) = self.order.pop_first() {
            debug_assert!(self.answers.get(&request).is_some_and(|answer| answer.place == place));
            self.answers.remove(&request);
        }
    }
}

fn is_fresh(time: EntryTime, now: EntryTime) -> bool {
    now.0.saturating_sub(time.0) < limits::REQUEST_TTL_MS
}

/// Ignores the `order` keys, which are renumbered when a snapshot is read.
impl PartialEq for Clients {
    fn eq(&self, other: &Self) -> bool {
        let answers = |clients: &'_ Self| -> Vec<(RequestId, EntryReply)> {
            clients.answers.iter().map(|(request, answer)| (*request, answer.reply.clone())).collect()
        };
        self.order.values().eq(other.order.values()) && answers(self) == answers(other)
    }
}

impl Eq for Clients {}

impl TryFrom<Stored> for Clients {
    type Error = &'static str;

    fn try_from(stored: Stored) -> Result<Self, Self::Error> {
        let Stored { answers, order } = stored;
        let mut clients = Clients::default();
        let mut last = EntryTime(0);
        for (time, request) in &order {
            let reply = answers.get(request).ok_or("a request in the client table has no answer")?;
            if *time < last || clients.answers.contains_key(request) {
                return Err("the client table is not in order");
            }
            last = *time;
            clients.remember(*request, *time, reply.clone());
        }
        if clients.answers.len() != answers.len() {
            return Err("the client table does not hold together");
        }
        Ok(clients)
    }
}

impl Serialize for Clients {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut stored = serializer.serialize_struct("Clients", 2)?;
        stored.serialize_field("answers", &Answers(self))?;
        stored.serialize_field("order", &Order(self))?;
        stored.end()
    }
}

struct Answers<'a>(&'a Clients);

impl Serialize for Answers<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.answers.iter().map(|(request, answer)| (request, &answer.reply)))
    }
}

struct Order<'a>(&'a Clients);

impl Serialize for Order<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.order.iter().map(|(_, answered)| answered))
    }
}
