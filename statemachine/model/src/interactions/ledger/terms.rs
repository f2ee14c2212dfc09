//! The operator's choices that are stored with a rewind or a repair, such as a supplied result or the steps that were undone by hand, and
//! how they apply to each affected step.
//!
//! It applies from feature level 9 on.

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use super::Answers;
use crate::encoding::is_default;
use crate::interactions::signature::Signature;
use crate::journal::Signal;

/// How the cut of a rewind treats the effects past its line.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Terms {
    /// The keys of the steps and children that the operator has undone.
    pub undone: Vec<(RoleId, String)>,
    pub supply: Option<Supply>,
    /// In a repair, the keys of the steps that run again.
    #[serde(skip_serializing_if = "is_default")]
    pub wrong: Vec<(RoleId, String)>,
    /// In a repair, the keys of the effects that may stay without a claim.
    #[serde(skip_serializing_if = "is_default")]
    pub confirmed: Vec<(RoleId, String)>,
    /// In a repair, the names of the callbacks that get new URLs.
    #[serde(skip_serializing_if = "is_default")]
    pub renewed: Vec<String>,
    /// The numbers of the signals that no longer count.
    #[serde(skip_serializing_if = "is_default")]
    pub dropped: Vec<u64>,
    /// The numbers of the signals that count again, whichever question they have answered.
    #[serde(skip_serializing_if = "is_default")]
    pub kept: Vec<u64>,
    /// What a repair has to watch from its cut on. This and the following fields are from feature level 11 on.
    #[serde(skip_serializing_if = "is_default")]
    pub answers: Option<Box<Answers>>,
    /// The cut only replaces URLs, so the decisions of the open repair stay.
    #[serde(skip_serializing_if = "is_default")]
    pub continues_repair: bool,
    /// A repair renews the UUIDs past its line although its step gets a result.
    #[serde(skip_serializing_if = "is_default")]
    pub renews_uuids: bool,
}

impl Terms {
    /// Applies the operator's choices to the buffered signals, before the cut and again after it.
    pub fn filter_signals(&self, signals: &mut Vec<Signal>) {
        signals.retain(|signal| !self.dropped.contains(&signal.number));
        for signal in signals.iter_mut().filter(|signal| self.kept.contains(&signal.number)) {
            signal.question = None;
            if signal.answered().is_some() {
                signal.label = signal.name().to_owned();
            }
        }
    }
}

/// A step's result, as an operator has given it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Supply {
    pub role: RoleId,
    pub key: String,
    pub json: String,
    /// Of the call that it answers.
    pub signature: Option<Box<Signature>>,
}

/// A [`Supply`] in the ledger. It outlives the step's run, because the failure of a nondeterministic role may repeat that run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Supplied {
    pub json: String,
    pub(super) signature: Option<Box<Signature>>,
    /// The number of its rewind. Absent in a trial, which only decodes it.
    pub cut: Option<u64>,
}

/// What a rewind has decided about an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Disposition {
    /// It is listed unless it is compensated or claimed.
    Listed,
    /// Likewise, but in edition 3 an equal call retries it under its key, unless it has succeeded.
    Retried,
    /// A supplied result stands for it.
    Supplied,
    /// The operator has undone it.
    Undone,
}

/// What a repair has noted about a leftover.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairState {
    pub validity: Validity,
    /// The operator accepts that no call may claim it: the effect then stays, or is repeated with its UUID.
    pub is_confirmed: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Validity {
    /// An equal call claims it, once the effects before it are claimed.
    #[default]
    Valid,
    /// Other effects precede its call now.
    Outdated,
    /// The operator has asked for it to run again.
    Wrong,
}
