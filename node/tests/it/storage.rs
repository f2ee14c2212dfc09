//! Data directories, snapshots and failing disks.

mod data_directory;
mod disk_stalls;
pub(crate) mod environment;
mod full_disk;
mod history;
pub(crate) mod large_state;
mod restart;
mod snapshot;
