//! Groups the rules that apply each command to a session.
//!
//! There is one handler per command, plus shared helpers. A rule reads its context, and may change only what it is
//! given: a session or some of its fields, and the effects. Rules do not access the state's maps.

pub(crate) mod acknowledgement;
pub mod agent_loss;
pub(crate) mod blocked;
mod budget;
pub(crate) mod cancel;
pub(crate) mod checkpoint;
pub(crate) mod checkpoint_request;
pub mod context;
mod crash_loop;
pub(crate) mod deadlock;
mod decision;
pub(crate) mod directives;
pub(crate) mod emit;
pub(crate) mod failure;
pub(crate) mod finish;
pub(crate) mod garbage_collection;
pub(crate) mod pause;
pub(crate) mod placement;
pub(crate) mod position;
mod recovery_start;
pub(crate) mod release;
pub(crate) mod relocation;
mod session_end;
pub(crate) mod signal;
pub(crate) mod start;
pub(crate) mod step;
mod strategy;
mod transfer;
pub(crate) mod version;
