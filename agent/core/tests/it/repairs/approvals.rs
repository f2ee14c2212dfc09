//! An approver who answers the mails of a program at any time, also those with a wrong value. An answer names the mail that it is for.

use std::collections::BTreeSet;

use rand::RngExt;
use rand::rngs::StdRng;
use rekindle_model::command::{Command, SignalRequest};
use rekindle_model::interactions::inbox::{Delivery, callback_name};
use rekindle_model::revision::Revision;
use rekindle_model::session::Session;
use rekindle_model::values::payload::Payload;
use rekindle_statemachine::views::links::LinkState;

/// The external role that answers links, and the label of its answer.
pub(super) const PERSON: &str = "person";
pub(super) const REPLY: &str = "reply";

/// How an approver learns of a value, and answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Channel {
    /// The mail has the value, and the answer is a signal without a question number.
    Signal,
    /// The mail has the value and the URL of a callback.
    Callback,
    /// The mail has only the URL, and the callback's prompt has the value.
    Prompt,
    /// The mail has the value and a link, whose question does not.
    Link,
    /// The mail has only a link, whose question has the value.
    Question,
}

impl Channel {
    pub(super) fn is_link(self) -> bool {
        matches!(self, Channel::Link | Channel::Question)
    }

    pub(super) fn mails_value(self) -> bool {
        !matches!(self, Channel::Prompt | Channel::Question)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Letter {
    /// The number of its call.
    pub(super) call: usize,
    pub(super) role: String,
    pub(super) channel: Channel,
    /// Empty for a signal.
    pub(super) token: String,
    /// What the approver has seen in it, or on its page.
    pub(super) value: u64,
}

pub(super) fn signal_name(call: usize) -> String {
    format!("approve-{call}")
}

#[derive(Debug, Default)]
pub(super) struct Approver {
    pub(super) letters: Vec<Letter>,
    /// The calls whose signals the session has waited for.
    awaited: BTreeSet<usize>,
}

impl Approver {
    pub(super) fn observe(&mut self, session: &Session) {
        let waits = session.open_waits();
        let is_awaited = |call: &usize| waits.iter().any(|it| it.listener.label() == signal_name(*call));
        self.awaited.extend(self.letters.iter().map(|it| it.call).filter(is_awaited));
    }

    /// An answer to any mail so far. A repair promises nothing about a signal after its resume, or about one that arrives after its cut
    /// for a wait that the session had not reached, so those are left out.
    pub(super) fn answer_any(
        &self,
        (session, revision): (&Session, &Revision),
        (is_requested, is_resumed): (bool, bool),
        random: &mut StdRng,
    ) -> Option<Command> {
        let at = random.random_range(0..self.letters.len().max(1));
        let letter = self.letters.get(at)?;
        let is_promised = !is_resumed && (!is_requested || self.awaited.contains(&letter.call));
        self.answer(at, session, revision).filter(|_| letter.channel != Channel::Signal || is_promised)
    }

    /// An answer to the last mail for which the session waits.
    pub(super) fn answer_awaited(&self, session: &Session, revision: &Revision) -> Option<Command> {
        let waits = session.open_waits();
        let is_awaited = |letter: &Letter| {
            let name = if letter.token.is_empty() { signal_name(letter.call) } else { callback_name(&letter.token) };
            waits.iter().any(|it| it.listener.name == name)
                || matches!(LinkState::of(session, revision, &name), Some(LinkState::Open(_)))
        };
        self.answer(self.letters.iter().rposition(is_awaited)?, session, revision)
    }

    fn answer(&self, at: usize, session: &Session, revision: &Revision) -> Option<Command> {
        let Letter { call, role, channel, token, .. } = &self.letters[at];
        let (id, name, payload) = (session.id.clone(), callback_name(token), Payload::json(at.to_string()));
        match channel {
            Channel::Signal => {
                let delivery =
                    Delivery { role: role.clone(), name: signal_name(*call), payload, ..Delivery::default() };
                Some(Command::Send { id, delivery: Box::new(delivery) })
            }
            Channel::Callback | Channel::Prompt => Some(Command::Callback { id, name, payload }),
            Channel::Link | Channel::Question => {
                let LinkState::Open(link) = LinkState::of(session, revision, &name)? else { return None };
                let (role, label, question) = (PERSON.to_owned(), REPLY.to_owned(), Some(link.question.number));
                Some(Command::Signal(Box::new(SignalRequest { id, role, label, payload, question })))
            }
        }
    }
}
