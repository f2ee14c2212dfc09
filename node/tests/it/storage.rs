//! Data directories, snapshots and failing disks.

mod data_directory;
mod disk_stalls;
pub(crate) mod environment;
mod full_disk;
mod history;
pub(crate) mod large_state;
mod offloading;
mod restart;
mod snapshot;
