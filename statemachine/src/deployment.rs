//! The engine for deployment files: its sessions, recoveries, rules and directives. It is frozen, and gets only fixes.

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
