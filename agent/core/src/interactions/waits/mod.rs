//! Suspends a role until a timer fires, a child session ends or a signal arrives, and records which of them came first.

pub(crate) mod cancellations;
pub(crate) mod dialogues;
pub(crate) mod links;
pub(crate) mod native_timers;
pub(crate) mod prompts;
pub(crate) mod signals;
pub(crate) mod timers;
