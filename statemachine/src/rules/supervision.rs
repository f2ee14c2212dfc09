//! The nodes' half of the supervisor: checks and stores the recovery decisions of agents, and keeps the journals and checkpoints from which
//! roles restart.
//!
//! An agent decides a recovery in `agent/core/src/supervisor/`, with the code of [`trace`] and [`plan`], and reports it as a *cut*: the
//! position to which each affected role's journal is shortened. Every node checks the cut against the recovery table ([`verification`]),
//! and applies it ([`cuts`]). Operators' rewinds, repairs and forks take the same path ([`rewind`]).

pub mod checkpoint_requests;
pub(crate) mod cuts;
pub(crate) mod journals;
pub(crate) mod kept_checkpoints;
pub(crate) mod late_answers;
pub(crate) mod resolutions;
pub(crate) mod revocations;
pub(crate) mod rewind;
pub(crate) mod verification;
pub(crate) mod withdrawals;
