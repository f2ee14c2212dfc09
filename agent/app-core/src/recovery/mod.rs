//! Checkpoints, and the responses to a failure: restarts, branches of the protocol, rollbacks and compensations.

pub(crate) mod branches;
mod checkpointer;
pub(crate) mod checkpoints;
pub(crate) mod compensation;
mod corrections;
pub(crate) mod dependencies;
pub(crate) mod discrepancies;
pub(crate) mod doubts;
pub(crate) mod failures;
pub(crate) mod hints;
pub(crate) mod late;
mod losses;
mod reordering;
mod role;
pub(crate) mod rollback;
mod slot;
pub(crate) mod stability;
mod stores;
pub(crate) mod unrecorded;

pub(crate) use self::checkpointer::{Candidate, CheckpointDemand, Checkpointer};
pub(crate) use self::checkpoints::MAX_IMMEDIATE_BYTES;
pub(crate) use self::compensation::Gate;
pub(crate) use self::failures::Failure;
pub(crate) use self::role::{Compensation, Duty, Lifecycle, NEVER, Role};
pub(crate) use self::slot::{Slot, coded_roles};
pub(crate) use self::stores::Stores;
