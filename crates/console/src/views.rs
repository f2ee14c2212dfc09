//! JSON representations that the CLI prints and the web server returns.

pub mod agent;
pub mod cluster;
pub mod verdict;
