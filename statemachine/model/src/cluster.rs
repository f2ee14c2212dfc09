//! Groups the replicated state of the cluster itself: agents, leases, tokens and feature levels.

pub mod access;
pub mod agents;
pub mod clients;
pub mod clock;
pub mod features;
pub mod labels;
pub mod leases;
pub mod limits;
pub mod tokens;
pub mod traits;
pub mod workers;
