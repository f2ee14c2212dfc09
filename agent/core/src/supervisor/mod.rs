//! The supervisor of one session: when a role fails, it decides which roles restart, and from which point of their journals.
//!
//! A failure enters at [`failures`], which restarts the role, takes a failure branch of the protocol ([`branches`]) or pauses the session.
//! If other roles have received messages that the restarted role may not send again, [`rollback`] computes the recovery line of
//! *Let It Recover* and restarts those roles too. [`checkpoints`] provides the points at which roles can resume, and [`effects`] handles the
//! steps that a rollback has left behind. The nodes check and store each decision in `statemachine/src/rules/supervision/`.

mod absence;
pub(crate) mod branches;
pub(crate) mod checkpoints;
pub(crate) mod crashes;
pub(crate) mod dependencies;
pub(crate) mod effects;
pub(crate) mod hints;
mod role;
pub(crate) mod rollback;
mod slot;
mod stores;
mod widening;

pub(crate) use self::checkpoints::checkpointer::{Candidate, CheckpointDemand, Checkpointer};
pub(crate) use self::checkpoints::commits::MAX_IMMEDIATE_BYTES;
pub(crate) use self::crashes::Failure;
pub(crate) use self::effects::compensation::Gate;
pub(crate) use self::role::{Compensation, Duty, Lifecycle, NEVER, Role};
pub(crate) use self::slot::{Slot, awaits_worker, coded_roles, is_finished};
pub(crate) use self::stores::Stores;
