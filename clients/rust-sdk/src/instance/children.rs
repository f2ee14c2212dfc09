//! Tracks a role's pending requests for the starts and ends of child sessions, and delivers the agent's answers.

use std::collections::BTreeMap;

use futures::channel::oneshot;

use super::stop::Abandonment;
use crate::frames::ChildStatus;
use crate::payload::Payload;

pub(crate) type Answer = oneshot::Receiver<(ChildStatus, Payload)>;

/// What a request waits for.
pub(crate) enum Event {
    /// `end` is the request for the end of the same child.
    Start {
        end: Option<u64>,
    },
    End {
        key: String,
    },
}

struct Request {
    event: Event,
    /// `None` once the child has lost its caller. The role then neither ends nor saves a checkpoint before the answer.
    answer: Option<oneshot::Sender<(ChildStatus, Payload)>>,
    is_protected: bool,
}

#[derive(Default)]
pub(crate) struct Children(BTreeMap<u64, Request>);

impl Children {
    pub(crate) fn expect(&mut self, request: u64, event: Event, is_protected: bool) -> Answer {
        let (answer, receiver) = oneshot::channel();
        self.0.insert(request, Request { event, answer: Some(answer), is_protected });
        receiver
    }

    /// A call outside a cleanup waits for the child.
    pub(crate) fn expose(&mut self, request: u64) {
        self.0.entry(request).and_modify(|it| it.is_protected = false);
    }

    /// Handles `child`.
    pub(crate) fn deliver(&mut self, child: ChildStatus, result: Payload) {
        let Some(Request { event, answer, .. }) = self.0.remove(&child.request) else { return };
        if let Event::Start { end: Some(end) } = event
            && !child.is_success()
        {
            self.0.remove(&end);
        }
        if let Some(answer) = answer {
            let _ = answer.send((child, result));
        }
    }

    /// Handles the dropped future of a child that has not ended.
    pub(crate) fn lose_caller(&mut self, request: u64, is_by_cleanup: bool, rules: Abandonment, grace_ms: u64) {
        match self.0.get_mut(&request) {
            Some(request) if request.is_protected && rules.spares(is_by_cleanup) => request.answer = None,
            Some(request) => request.abandon(rules, grace_ms),
            None => {}
        }
    }

    /// Cancels the children, and fails their calls.
    pub(crate) fn abandon_all(&mut self, spares_cleanups: bool, rules: Abandonment, grace_ms: u64) {
        for request in self.0.values_mut().filter(|it| !(spares_cleanups && it.is_protected)) {
            request.abandon(rules, grace_ms);
        }
    }

    pub(crate) fn is_awaited(&self) -> bool {
        self.0.values().any(|it| it.answer.as_ref().is_none_or(|answer| !answer.is_canceled()))
    }

    pub(crate) fn awaited(&self) -> usize {
        self.0.values().filter(|it| it.answer.as_ref().is_some_and(|answer| !answer.is_canceled())).count()
    }

    /// Whether a child without a caller has yet to end.
    pub(crate) fn is_settling(&self) -> bool {
        self.0.values().any(|it| it.answer.is_none())
    }
}

impl Request {
    fn abandon(&mut self, rules: Abandonment, grace_ms: u64) {
        if let (Event::End { key }, Some(_)) = (&self.event, &self.answer) {
            rules.report(key, 0, grace_ms);
        }
        if rules.settles {
            self.answer = None;
        }
    }
}
