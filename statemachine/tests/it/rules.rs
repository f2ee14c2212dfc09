//! The rules of apps and sessions.

mod flow;
mod history;
mod recovery_table;
mod rollouts;
mod scripts;
