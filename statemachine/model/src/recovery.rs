//! Plans a rollback from a session's journals. The agent decides a recovery with this code, and the nodes use the same code to check
//! that decision and to preview an operator's rewind or repair.

pub mod answers;
mod bounds;
pub mod confirmations;
pub mod plan;
pub mod preview;
mod reopening;
pub mod signals;
pub mod trace;
