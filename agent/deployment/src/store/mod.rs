//! An agent's disk store for sessions with retention `durable`. `rekindle_deployment_core::store` defines its content.
//!
//! * `writer` is the one thread that writes, for all sessions at once; `disk` is the database below it;
//! * `free_space` says when it has to wait.

pub(crate) mod disk;
mod floors;
pub(crate) mod free_space;
mod keys;
pub(crate) mod own_store;
#[cfg(test)]
mod tests;
pub(crate) mod writer;
