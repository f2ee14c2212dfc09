//! Dispatches commands to the rules of the deployment engine.

mod imported_steps;
mod output_retention;
mod pending_acks;
mod registry;
mod reports;
