//! The deployment sessions that releases up to 0.8.0 stored: dispatches the entries of their logs, presents them as app
//! sessions, and imports them.

mod import;
mod imported_steps;
mod output_retention;
mod pending_acks;
mod registry;
mod reports;
pub(crate) mod stable_line;
pub(crate) mod summaries;
