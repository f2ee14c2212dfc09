//! The rules: what each command does to a session.
//!
//! One handler per command, and below them what they share. A rule is a function of the scene, which it may only read, and
//! of what it may change: a session, some of its fields, the effects. Nothing here knows of the maps of the state.

pub(crate) mod acknowledgement;
pub(crate) mod agent_loss;
mod budget;
pub(crate) mod cancel;
pub(crate) mod checkpoint;
pub(crate) mod deadlock;
mod decision;
pub(crate) mod relocation;
mod session_end;
pub(crate) mod failure;
pub(crate) mod finish;
mod garbage_collection;
pub(crate) mod emit;
pub(crate) mod blocked;
pub(crate) mod release;
mod recovery_start;
pub(crate) mod directives;
pub(crate) mod pause;
pub(crate) mod placement;
pub(crate) mod position;
pub(crate) mod checkpoint_request;
pub(crate) mod signal;
pub(crate) mod context;
pub(crate) mod start;
pub(crate) mod step;
mod strategy;
mod transfer;
mod crash_loop;
pub(crate) mod version;
