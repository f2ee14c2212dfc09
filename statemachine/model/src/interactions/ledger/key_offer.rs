//! Defines the record of whether a step with an unknown outcome may pass its idempotency key on to its retry, and of what keeps that retry
//! from repeating the effect. [`offers`](super::offers) has the rules.

use serde::{Deserialize, Serialize};

/// The terms on which an equal call continues a step in doubt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyOffer {
    pub state: OfferState,
    pub guard: Guard,
    /// The worker's digest of a call whose signature is incomplete.
    pub identity: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OfferState {
    /// The step itself may make another attempt.
    Held,
    Open,
    /// The session is paused for a call that may be equal. Resuming it withdraws the offer.
    Disputed,
    Taken,
}

/// What keeps another run of a step from repeating its effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Guard {
    /// Its code has read the idempotency key.
    Key,
    Lookup,
    /// It is declared idempotent, and has not read the key.
    Idempotence,
    /// An interruption has hidden whether it reads the key, so it stays listed.
    Unknown,
    /// Likewise, but its role has not asked for the interruption, so an equal call pauses the session. From feature level 13 on.
    Crash,
}
