//! Reads what releases up to 0.8.0 stored for deployment files, and the log entries and snapshots of formats 1 to 4.
//!
//! Those releases ran deployment files on an engine of their own. Its rules are frozen here, so that their logs [replay](Replay) to the
//! same state. No agent runs such a session: nodes [display](summaries) it, and an [`import`] continues it as a session of an app.
//! The only commands that a node still proposes for one are its cancellation and its deletion.

pub mod acknowledgements;
pub mod codec;
pub mod command;
mod deployments;
pub mod directive;
pub mod events;
pub mod import;
mod index;
pub mod limits;
pub mod outputs;
pub mod questions;
pub mod reasons;
pub mod recovery;
mod replay;
pub mod rules;
pub mod saved;
pub mod session;
pub mod spec;
pub mod stable_line;
pub mod steps;
pub mod summaries;
pub mod tables;
mod view;

pub use self::command::Command;
pub use self::deployments::Deployments;
pub use self::index::Index;
pub use self::replay::{History, Replay, Replayed};
pub use self::view::{Outstanding, View};
