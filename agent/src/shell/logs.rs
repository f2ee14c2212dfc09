//! Copies the output and the failures of workers to the agent's log.

pub(crate) mod echo;
pub(super) mod output;
