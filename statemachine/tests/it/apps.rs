//! The engine for applications.

mod flow;
mod history;
mod recovery_table;
mod rollouts;
mod scripts;
