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
pub(crate) mod departure;
mod ending;
pub(crate) mod failure;
pub(crate) mod finish;
mod forgetting;
pub(crate) mod giving;
pub(crate) mod hold;
pub(crate) mod letting_go;
mod opening;
pub(crate) mod orders;
pub(crate) mod pause;
pub(crate) mod placement;
pub(crate) mod position;
pub(crate) mod saving;
pub(crate) mod saying;
pub(crate) mod scene;
pub(crate) mod start;
pub(crate) mod stepping;
mod strategy;
mod transfer;
mod trouble;
pub(crate) mod version;
