//! Records which approvals may still arrive for questions that `session repair` has rolled back: the waits for signals, and the callback
//! URLs that were already sent out. Their senders may have seen the wrong value, so an operator decides whether they count.
//!
//! It applies from feature level 11 on.
//!
//! A resume that withdraws a URL asks for a second cut, back to that callback.
//!
//! Invariants
//! * while a repair is open, no role receives a signal that has arrived after its cut, unless an operator has resumed the session since;
//! * a repair stays open while a changed URL has no decision.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use crate::interactions::inbox::CALLBACK_LABEL;
use crate::journal::Signal;
use crate::limits;
use crate::printable::excerpt;

/// The name by which an operator means links, but no other callbacks.
const LINK_LABEL: &str = "link";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Answers {
    /// The signals up to this number need no further decision.
    pub decided: u64,
    /// The later signals that a second repair has kept.
    pub kept: Vec<u64>,
    /// By the name of the callback or link.
    pub urls: BTreeMap<String, Url>,
    /// The roles and names of the waits past the line. Only the nodes know them.
    pub waits: BTreeSet<(RoleId, String)>,
    /// The choices that named no answer when the operator asked for the repair.
    pub in_advance: Choices,
}

/// A callback or a link that existed before the repair.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Url {
    pub role: RoleId,
    /// Of its call, in the journal before the repair.
    pub position: u64,
    pub is_link: bool,
    /// The role makes it again after the cut.
    pub is_past: bool,
    /// It could take an answer when the operator asked for the repair.
    pub is_open: bool,
    /// What its page showed then, if that is known.
    pub form: Option<String>,
    pub state: UrlState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UrlState {
    Unchanged,
    /// Its prompt has changed, or a call that may have handed it out.
    Changed,
    Kept,
    /// It is closed, and a pending rollback makes its role ask for a new one.
    Withdrawn,
}

/// What the leader saw of a session when it planned the repair.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OpenUrls {
    /// The forms of the open callbacks and links, by their names. The size of a command limits how many are known.
    pub forms: BTreeMap<String, Option<String>>,
    /// The end of each role's journal. A running role may open further ones before it goes back.
    pub ends: Vec<u64>,
    /// The number of signals so far.
    pub signals: u64,
}

/// The names in `--keep` and `--ask-again`. Each may begin with `ROLE:`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Choices {
    pub kept: Vec<String>,
    pub asked_again: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    Keep,
    AskAgain,
}

impl Choices {
    pub fn is_empty(&self) -> bool {
        self.kept.is_empty() && self.asked_again.is_empty()
    }

    /// The choice for the first of these names of a role's answer that has one.
    pub fn of(&self, role: &str, names: &[&str]) -> Result<Option<Choice>, String> {
        for name in names {
            let is_in = |given: &[String]| given.iter().any(|it| is_name_of(it, role, name));
            match (is_in(&self.kept), is_in(&self.asked_again)) {
                (true, true) => {
                    return Err(format!(
                        "both `--keep` and `--ask-again` name `{}`",
                        excerpt(name, limits::NAME_BYTES)
                    ));
                }
                (true, false) => return Ok(Some(Choice::Keep)),
                (false, true) => return Ok(Some(Choice::AskAgain)),
                (false, false) => {}
            }
        }
        Ok(None)
    }

    /// A signal's number takes precedence over its name, unless one of the `others` has that number as its name.
    pub fn of_signal(&self, role: &str, signal: &Signal, others: &[Signal]) -> Result<Option<Choice>, String> {
        let number = signal.number.to_string();
        if others.iter().any(|it| it.name() == number) {
            self.of(role, &[signal.name()])
        } else {
            self.of(role, &[&number, signal.name()])
        }
    }

    pub fn of_url(&self, role: &str, is_link: bool) -> Result<Option<Choice>, String> {
        self.of(role, if is_link { &[LINK_LABEL, CALLBACK_LABEL] } else { &[CALLBACK_LABEL] })
    }

    /// Removes the names that mean this answer.
    pub fn remove(&mut self, role: &str, name: &str) {
        self.kept.retain(|it| !is_name_of(it, role, name));
        self.asked_again.retain(|it| !is_name_of(it, role, name));
    }
}

fn is_name_of(given: &str, role: &str, name: &str) -> bool {
    given == name || given.strip_prefix(role).and_then(|rest| rest.strip_prefix(':')) == Some(name)
}

impl Answers {
    /// Whether the signal has arrived since the repair, or since the last resume.
    pub fn is_new(&self, signal: &Signal) -> bool {
        signal.number > self.decided && !self.kept.contains(&signal.number)
    }
}
