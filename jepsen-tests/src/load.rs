//! The workloads that run during faults.

pub mod apps;
pub mod commands;
pub mod following;
pub mod relay;
pub mod sessions;
