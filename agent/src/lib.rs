//! The agent (agent): runs the workers of one host.
//!
//! It starts worker processes and sees them exit, checks every event against the role's machine, carries messages to
//! other agents, keeps and replays them, and carries out what the leader of the cluster orders. What it
//! decides itself is only that its lease may be over; everything else is decided by the replicated state machine.
//!
//! * [`agent`]: configuration, start, shutdown; `error`: why not; [`LocalEvent`] is what happens meanwhile.
//! * `link`: the stream to the leader, the lease, reports and orders.
//! * `session`: one actor per session, around the core that decides (`rekindle-session`); `inbox`: its inputs.
//! * `worker`: worker processes, the keeper that starts and stops them (`rekindle-keeper`), and their [`signals`].
//! * `channel`: the streams that carry messages between agents.
//! * `blobs`: checkpoints that are too large for the log.
//! * [`python`], [`cache`]: interpreters, dependencies and unpacked code of apps.
//! * `store`: what is kept on disk of sessions with retention `durable`.
//! * [`log`]: worker logs, forwarded to a sink and archived.
//!
//! Invariant: no event of a worker counts, and no message leaves the host, before the monitor has checked it.

pub mod agent;
mod apps;
mod blobs;
mod blocking;
pub mod cache;
mod channel;
mod error;
mod inbox;
pub mod json_lines;
mod link;
mod local_event;
pub mod log;
pub mod python;
mod session;
mod store;
mod worker;

pub use agent::{Agent, AgentConfig, RunningAgent};
pub use apps::WORKING_DIRECTORY_FILE;
pub use blobs::{BlobError, BlobOwner, BlobStore};
pub use error::{AgentError, StartError};
pub use local_event::{EventHook, LocalEvent};
pub use log::{LogSink, WorkerLog};
pub use rekindle_session::{CrashAt, Limits};
pub use session::registry::AgentStats;
pub use worker::signals;
