//! Stores a request to start and signal a session that was already running, so that a new session can start if that one finishes without
//! reading the signal.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::journal::Signal;
use crate::limits;
use crate::values::payload::{Payload, read_bytes, write_bytes};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Successor {
    /// The latest such start in its log encoding, without its input and its signal.
    #[serde(serialize_with = "write_bytes", deserialize_with = "read_bytes")]
    pub start: bytes::Bytes,
    pub input: Payload,
    /// The numbers of the signals that came with a start. Received ones stay, because a rollback can return them to the buffer.
    numbers: BTreeSet<u64>,
    /// The signals that reached a worker after its role had stopped waiting.
    returned: BTreeMap<u64, Signal>,
}

impl Successor {
    pub fn add(&mut self, number: u64, buffered: &[Signal]) {
        self.numbers.insert(number);
        if self.numbers.len() > 3 * limits::SIGNALS {
            let recent = self.numbers.split_off(&number.saturating_sub(limits::SIGNALS as u64));
            let waiting = buffered.iter().map(|signal| signal.number).filter(|it| self.numbers.contains(it));
            self.numbers = waiting.chain(recent).collect();
        }
    }

    pub fn take_back(&mut self, signal: &Signal) {
        self.returned.insert(signal.number, signal.clone());
    }

    /// A role receives the signal again after a rollback.
    pub fn note_received(&mut self, number: u64) {
        self.returned.remove(&number);
    }

    /// The signals for the next session, oldest first.
    pub fn signals(&self, buffered: &[Signal]) -> Vec<Signal> {
        let unread = self.returned.values().chain(buffered).filter(|signal| self.numbers.contains(&signal.number));
        let by_number: BTreeMap<u64, &Signal> = unread.map(|signal| (signal.number, signal)).collect();
        by_number.into_values().cloned().collect()
    }

    pub fn values(&self) -> impl Iterator<Item = &Payload> {
        self.returned.values().map(|signal| &signal.payload).chain([&self.input])
    }

    /// An estimate of its memory.
    pub fn bytes(&self) -> usize {
        self.start.len() + 8 * self.numbers.len() + self.values().map(Payload::size).sum::<usize>()
    }
}
