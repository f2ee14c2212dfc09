//! What a node keeps in memory: its copy of the state machine, its leadership, connected agents, streams, unwritten history and metrics.

pub(crate) mod app_hub;
pub(crate) mod app_metrics;
pub(crate) mod app_stores;
mod app_streams;
mod app_trials;
pub(crate) mod app_workers;
pub(crate) mod capacity;
pub(crate) mod clock_check;
pub(crate) mod history_buffer;
pub(crate) mod hub;
pub(crate) mod journal;
pub(crate) mod leadership;
pub(crate) mod metrics;
pub(crate) mod replica;
mod session_metrics;
