//! Matches signals to the calls that wait for them.
//!
//! A dropped call withdraws its request. A signal that crosses the withdrawal is left to the next call.

use std::collections::{BTreeMap, VecDeque};

use futures::channel::oneshot;

use super::stop::is_in_cleanup;
use crate::frames::{Port, ToAgent};
use crate::payload::Payload;

/// A signal's number and payload, and whether its sender waits for no reply.
pub(crate) type Received = (u64, Payload, bool);

struct Wait {
    key: String,
    /// `None` if only an answer to this very question counts.
    name: Option<String>,
    /// `None` once the request is withdrawn.
    answer: Option<oneshot::Sender<Option<Received>>>,
    /// The number of answers that the role had got when it began to wait.
    since: usize,
    is_protected: bool,
}

impl Wait {
    fn withdraw(&mut self, port: &Port) {
        if self.answer.take().is_some() {
            port.write(ToAgent::Withdraw { key: self.key.clone() });
        }
    }
}

#[derive(Default)]
pub(crate) struct Inbox {
    waits: BTreeMap<u64, Wait>,
    unclaimed: VecDeque<(String, Received)>,
}

impl Inbox {
    pub(crate) fn is_awaited(&self) -> bool {
        !self.waits.is_empty()
    }

    pub(crate) fn awaited(&self) -> usize {
        self.waits.values().filter(|wait| wait.answer.is_some()).count()
    }

    /// Whether the agent has yet to end a withdrawn request.
    pub(crate) fn is_withdrawing(&self) -> bool {
        self.waits.values().any(|wait| wait.answer.is_none())
    }

    pub(crate) fn has_unclaimed(&self) -> bool {
        !self.unclaimed.is_empty()
    }

    /// Tells the agent which signals no call has taken.
    pub(crate) fn report_unread(&self, port: &Port) {
        for (_, (signal, ..)) in &self.unclaimed {
            port.write(ToAgent::Unread { signal: *signal });
        }
    }

    pub(crate) fn forget_requests(&mut self) {
        self.waits.clear();
    }

    pub(crate) fn take(&mut self, name: &str) -> Option<Received> {
        let at = self.unclaimed.iter().position(|(its, _)| its == name)?;
        self.unclaimed.remove(at).map(|(_, received)| received)
    }

    /// The answer is `None` at the timeout.
    pub(crate) fn wait(
        &mut self,
        request: u64,
        key: String,
        name: Option<String>,
        since: usize,
    ) -> oneshot::Receiver<Option<Received>> {
        let (answer, receiver) = oneshot::channel();
        self.waits.insert(request, Wait { key, name, answer: Some(answer), since, is_protected: is_in_cleanup() });
        receiver
    }

    /// Whether a call has been waiting for this signal since before the role's latest answer.
    pub(crate) fn has_older(&self, name: &str, answers: usize) -> bool {
        self.waits
            .values()
            .any(|wait| wait.since < answers && wait.answer.is_some() && wait.name.as_deref() == Some(name))
    }

    /// Fails the calls that a stop ends.
    pub(crate) fn stop(&mut self, port: &Port) {
        for wait in self.waits.values_mut().filter(|wait| !wait.is_protected) {
            wait.withdraw(port);
        }
    }

    pub(crate) fn has(&self, request: u64) -> bool {
        self.waits.contains_key(&request)
    }

    /// Notes that a call was dropped. Returns its key if its request has yet to be withdrawn.
    pub(crate) fn lose_caller(&mut self, request: u64) -> Option<String> {
        let wait = self.waits.get_mut(&request)?;
        wait.answer.take().map(|_| wait.key.clone())
    }

    pub(crate) fn deliver(&mut self, port: &Port, request: u64, received: Option<Received>) {
        match (self.waits.remove(&request), received) {
            (Some(Wait { answer: Some(answer), .. }), received) => drop(answer.send(received)),
            (Some(Wait { name: Some(name), .. }), Some(received)) => self.pass_on(port, name, received),
            _ => {}
        }
    }

    /// Keeps a signal whose call was dropped.
    pub(crate) fn pass_on(&mut self, port: &Port, name: String, received: Received) {
        let mut waits = self.waits.values_mut().filter(|wait| wait.name.as_ref() == Some(&name));
        if let Some((answer, key)) = waits.find_map(|wait| Some((wait.answer.take()?, wait.key.clone()))) {
            drop(answer.send(Some(received)));
            port.write(ToAgent::Withdraw { key });
        } else {
            let at = self.unclaimed.partition_point(|(_, (number, ..))| *number < received.0);
            self.unclaimed.insert(at, (name, received));
        }
    }
}
