//! Keeps each role's journal of events in the agent's memory, and batches new records into the reports that the leader makes durable.

mod diagnosis;
pub(crate) mod digests;
mod env;
mod marks;
mod outbox;
mod reporter;
mod timeline;
mod track;
mod violation;

pub use self::diagnosis::{Cause, Diagnosis, Mismatch};
pub(crate) use self::digests::digest;
pub(crate) use self::env::Env;
pub(crate) use self::marks::Marks;
pub use self::marks::{Mark, Stamp};
pub(crate) use self::outbox::Outbox;
pub(crate) use self::reporter::{Reporter, Ticket};
pub(crate) use self::timeline::Recorder;
pub(crate) use self::track::{Track, describe};
pub(crate) use self::violation::Violation;
