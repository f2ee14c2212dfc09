//! Groups the replicated state of the cluster itself: agents, leases, tokens and feature levels.

pub mod access;
pub(crate) mod agents;
pub mod features;
pub(crate) mod labels;
pub(crate) mod leases;
pub mod tokens;
pub mod traits;
pub(crate) mod workers;
