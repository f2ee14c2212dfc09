//! Sessions of deployment files.

mod blobs;
mod durable;
mod effects;
mod external_roles;
mod long_lines;
mod many_workers;
mod moves;
mod python;
pub(crate) mod snapshots;
mod waits;
mod worker_environment;
