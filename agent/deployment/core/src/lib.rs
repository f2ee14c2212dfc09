//! The pure core of an agent for deployment files: it handles directives, workers' lines, messages and timeouts. This engine is frozen, and
//! gets only fixes.
//!
//! A [`Session`] is all roles of one session that run on one agent. Directives, lines, exits, messages and the time go in,
//! [`Effect`]s come out, and messages go out through a [`Wire`]. Processes, disks, streams and the worker's pipes are
//! around it, in `rekindle-agent`; the simulation in `jepsen-tests/src/sim` puts others there.
//!
//! * `session`: follows directives, carries messages, reports.
//! * `role`: one role's monitor, replay, borders and checkpoints.
//! * `channel`: messages between roles: inboxes, outboxes, fencing.
//! * [`store`]: what is kept on disk of sessions with retention `durable`, and what waits for that.
//!
//! Invariants
//! * no I/O, no clock, no randomness: the same inputs give the same effects;
//! * no event of a worker counts, and no message leaves the host, before the monitor has checked it.

mod channel;
mod faults;
mod role;
mod session;
pub mod store;

pub use channel::message::{Acknowledgement, Message, RoutedMessage};
pub use channel::outbox::{LOCAL, Route};
pub use faults::CrashAt;
pub use rekindle_statemachine::saved::{BlobCleanup, SaveError, Source};
pub use role::recent::RoleEvent;
pub use role::{Exit, Published};
pub use session::{ArrivingRole, Effect, Launch, ReplyHandling, Report, RoleStatus, Session, Setup, Wire};
