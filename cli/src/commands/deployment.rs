//! The commands for deployment files and their sessions. That engine is frozen, and gets only fixes.

mod checkpoint;
mod logs;
mod output;
mod query;
pub(super) mod recovery;
pub(super) mod run;
pub(super) mod session;
mod signal;
mod snapshot;
pub(super) mod test;
