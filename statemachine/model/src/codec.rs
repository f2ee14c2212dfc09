//! Gives the model's types their stored layouts, which never change for a released feature level.
//!
//! A field sits with its subject in the model. Only these modules know which release added it.

mod access;
pub mod extension;
mod layouts;
mod ledger;
mod level12;
mod notices;
mod offloaded;
mod permits;
mod schedules;
