//! Defines the frames (messages) between a worker and its agent: worker protocol 3, in `agent/wire/README.md` of Rekindle's repository.

mod calls;
mod codec;
mod from_agent;
mod masking;
mod outbox;
mod start;
mod to_agent;

pub(crate) use self::calls::{
    Backoff, CallInfo, Cause, Concurrency, ErrorFacts, Facts, Flow, KEY_BYTES, LateSuccess, LedgerCall, Lookup,
    Outcome, PostInfo, RequestSignature, StepLimit, Take,
};
pub(crate) use self::codec::{BUFFER_BYTES, read, read_as, write};
pub(crate) use self::from_agent::{
    Adopt, Attached, ChildStatus, Claim, Close, CloseCode, Delivery, Foreseen, Frame, FromAgent, Run, UndoOrder,
};
pub(crate) use self::outbox::{Outbox, Outgoing, Port};
pub use self::start::Restart;
pub(crate) use self::start::{Borrowed, Family, Matching, Pool, Recorded, Settle, Start, UndoMode};
pub(crate) use self::to_agent::ToAgent;
