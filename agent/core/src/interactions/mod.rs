//! Everything that a role does outside its session's protocol: it runs [`steps`], and it [`waits`] for timers, child sessions and signals.
//!
//! The [`ledger`] records these calls, and outlives rollbacks. A replay gets its recorded outcomes through [`matching`], and a role that was
//! rolled back reuses them through [`claims`]. [`stopping`] handles the calls whose callers have been cancelled.

pub(crate) mod claims;
mod instance;
pub(crate) mod ledger;
pub(crate) mod matching;
pub(crate) mod requests;
pub(crate) mod secrets;
pub(crate) mod steps;
pub(crate) mod stopping;
pub(crate) mod waits;

pub(crate) use self::instance::{Action, Cancel, Expected, FailedStep, Instance, Interest, Relocation, Sleep, StepTag};
pub(crate) use self::ledger::call_log::Decoding;
pub(crate) use self::ledger::call_log::{CallLog, Choices, Findings};
pub(crate) use self::steps::execution::StepLog;
pub(crate) use self::steps::permits::Permits;
pub(crate) use self::steps::verdicts::Completion;
pub(crate) use self::stopping::progress::{Arrival, Registration};
pub(crate) use self::waits::signals::Inbox;
