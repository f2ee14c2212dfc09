//! Reads the logs, snapshots and backups in which releases up to 0.8.0 stored the sessions of deployment files. Its rules
//! are frozen, so that those logs replay to the same state. No agent runs such a session until it is imported.

pub(crate) mod command;
pub mod effect;
pub mod events;
pub(crate) mod index;
pub(crate) mod outputs;
pub mod protocols;
pub(crate) mod questions;
pub(crate) mod reasons;
pub mod recovery;
pub(crate) mod rules;
pub mod saved;
pub mod session;
pub mod spec;
pub(crate) mod steps;
pub(crate) mod tables;
pub(crate) mod views;
