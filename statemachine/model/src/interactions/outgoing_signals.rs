//! Defines the records of `ctx.send_signal` and `ctx.cancel_child` calls and of their results. These are steps that the state machine
//! performs itself, instead of a worker. The stored formats and the worker protocol call them *posts*.
//!
//! Invariant: the result of a call (its *receipt*) stays until the step's outcome is recorded, so a call that runs again is not delivered
//! again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::inbox::Delivery;
use crate::ids::{Epoch, SessionId};
use crate::reply::Refusal;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutgoingSignal {
    /// Equal for the attempts that share an idempotency key.
    pub id: String,
    /// Identifies the attempt within its assignment.
    pub number: u64,
    pub to: SessionId,
    /// Without one, the step cancels the child session `to`.
    pub signal: Option<Delivery>,
}

/// The number of a signal in the session that has accepted it, and 0 for a cancellation.
pub type Receipt = Result<u64, Refusal>;

/// What a session stores about the signals that it sends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutgoingSignals {
    /// The `--sessions` prefix of the token that started the session or its ancestor.
    pub sessions: String,
    /// By id, each with the assignment and the number of the last attempt.
    pub receipts: BTreeMap<String, (Epoch, u64, Receipt)>,
}

impl OutgoingSignals {
    /// The receipts for which the agent of this assignment waits, by number.
    pub fn awaited(&self, epoch: Epoch) -> BTreeMap<u64, Receipt> {
        let own = self.receipts.values().filter(|(its, ..)| *its == epoch);
        own.map(|(_, number, receipt)| (*number, receipt.clone())).collect()
    }
}
