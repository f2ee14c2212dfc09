//! Tests of the stored formats and of the Raft storage.

mod formats;
mod recorded;
mod storage_suite;
