//! Groups the forms in which users' values are stored: in the log, or in a blob store.

pub mod blobs;
pub mod checkpoint_files;
pub mod payload;
