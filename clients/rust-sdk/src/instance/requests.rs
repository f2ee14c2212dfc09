//! Numbers and sends a role instance's requests to the agent, and gives its calls the keys by which a replay finds their records.

use std::collections::HashMap;

use super::matching::backlog::Backlog;
use super::progress::Progress;
use crate::frames::{Concurrency, Port, Start, ToAgent};

pub(crate) struct Requests {
    pub(crate) port: Port,
    pub(crate) progress: Progress,
    pub(crate) backlog: Backlog,
    pub(crate) pauses_on_change: bool,
    /// The priority of a child whose call names none.
    pub(crate) child_priority: Option<i32>,
    /// The instance has made a request with a signature.
    pub(crate) has_signed: bool,
    /// Something other than a frame has resumed the role last.
    pub(crate) is_raced: bool,
    /// The number of the last request before the role was resumed.
    before_turn: u64,
    /// The number of calls that have a key and have not been awaited, by the key without its count.
    unawaited: HashMap<String, u64>,
    last: u64,
}

fn stem(key: &str) -> &str {
    key.rsplit_once('/').map_or(key, |(stem, _)| stem)
}

impl Requests {
    pub(crate) fn new(port: Port, start: &Start) -> Self {
        Requests {
            port,
            progress: Progress::new(start.stable_keys),
            backlog: Backlog::new(start.ledger.matching.recorded.clone()),
            pauses_on_change: false,
            child_priority: None,
            has_signed: false,
            is_raced: false,
            before_turn: 0,
            unawaited: HashMap::new(),
            last: 0,
        }
    }

    /// The next key for a request.
    pub(crate) fn key(&mut self, name: String) -> String {
        let key = self.progress.key(name);
        self.backlog.note_key(&key);
        key
    }

    /// Also returns the number of calls of this name that have a key and have not been awaited.
    pub(crate) fn ranked_key(&mut self, name: String) -> (String, u64) {
        let key = self.key(name);
        let count = self.unawaited.entry(stem(&key).to_owned()).or_default();
        *count += 1;
        (key, *count - 1)
    }

    pub(crate) fn note_awaited(&mut self, key: &str) {
        if let Some((stem, count)) = self.unawaited.remove_entry(stem(key)).filter(|(_, count)| *count > 1) {
            self.unawaited.insert(stem, count - 1);
        }
    }

    pub(crate) fn pass_checkpoint(&mut self) {
        self.unawaited.clear();
    }

    pub(crate) fn begin_turn(&mut self, is_raced: bool) {
        self.before_turn = self.last;
        self.is_raced = is_raced;
    }

    /// What has put the next request behind this pending one.
    pub(crate) fn order_after(&self, pending: u64, start: &Start) -> Option<Concurrency> {
        if pending <= self.before_turn && self.is_raced {
            return Some(Concurrency::Raced);
        }
        // A role that was evicted had requested all its calls, so one more among them is as suspect as in a batch.
        let is_complete = self.backlog.is_replayed && start.trace.waited && start.recovery.is_none();
        (pending > self.before_turn || is_complete).then_some(Concurrency::Batch)
    }

    /// Sends a request and returns its number.
    pub(crate) fn send(&mut self, request: impl FnOnce(u64) -> ToAgent) -> u64 {
        let number = self.next_number();
        self.port.write(request(number));
        number
    }

    /// What [`next_number`](Self::next_number) returns next.
    pub(crate) fn upcoming_number(&self) -> u64 {
        self.last + 1
    }

    /// The number of a request that the caller is about to send.
    pub(crate) fn next_number(&mut self) -> u64 {
        self.last += 1;
        self.progress.note_call();
        self.last
    }
}
