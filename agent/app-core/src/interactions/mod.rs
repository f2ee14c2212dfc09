//! Everything that a role does outside its session: steps, timers, children, signals and permits. [`CallLog`] is the session's record
//! of these calls, which outlives rollbacks.

pub(crate) mod abandonment;
mod admission;
mod arrival;
mod calls;
pub(crate) mod claims;
pub(crate) mod corrections;
mod describe;
mod draws;
pub(crate) mod firings;
pub(crate) mod forecasts;
pub(crate) mod grants;
pub(crate) mod heartbeats;
mod index;
mod instance;
mod level6;
mod links;
pub(crate) mod matching;
mod overlaps;
mod permits;
mod pipelining;
mod places;
pub(crate) mod posts;
pub(crate) mod prompts;
mod repairs;
pub(crate) mod requests;
pub(crate) mod signals;
mod steps;
mod swaps;
pub(crate) mod timers;
mod turns;
pub(crate) mod verdicts;
pub(crate) mod withdrawals;

pub(crate) use self::arrival::{Arrival, Registration};
pub(crate) use self::calls::Decoding;
pub(crate) use self::calls::{CallLog, Choices, Findings};
pub(crate) use self::instance::{Action, Cancel, Expected, FailedStep, Instance, Interest, Relocation, Sleep, StepTag};
pub(crate) use self::permits::Permits;
pub(crate) use self::signals::Inbox;
pub(crate) use self::steps::StepLog;
pub(crate) use self::verdicts::Completion;
