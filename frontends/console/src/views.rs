//! Groups the JSON forms of the cluster's status, its agents and its health, which the CLI prints and the web server returns.

pub mod agent;
pub mod cluster;
pub mod verdict;
