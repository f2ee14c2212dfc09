//! What a node keeps in memory: its copy of the state machine, its leadership, connected agents, streams, unwritten history and metrics.

pub(crate) mod blob_streams;
pub(crate) mod capacity;
pub(crate) mod clock_check;
pub(crate) mod history_buffer;
pub(crate) mod hub;
pub(crate) mod journal;
pub(crate) mod leadership;
pub(crate) mod metrics;
pub(crate) mod notifications;
mod provisional_output;
pub(crate) mod replica;
mod trials;
pub(crate) mod workers;
