//! The agent: runs the workers of one host.
//!
//! It starts and monitors worker processes, checks every event against the role's machine, carries messages to other
//! agents, retains and replays them, and carries out the leader's directives. The only thing that it decides itself is
//! that its lease may have ended; the replicated state machine decides everything else.
//!
//! * [`agent`]: configuration, start and shutdown; `error`: their errors; [`LocalEvent`]: notifications.
//! * `link`: the stream to the leader, with the lease, reports and directives.
//! * `session`: one actor per session, around the pure core (`rekindle-session`); `inbox`: its inputs.
//! * `worker`: worker processes, the keeper that starts and stops them (`rekindle-keeper`), and their [`signals`].
//! * `channel`: the streams that carry messages between agents.
//! * `blobs`: checkpoints that are too large for the log.
//! * [`python`], [`cache`]: interpreters, dependencies and unpacked code of apps.
//! * `store`: the on-disk data of sessions with retention `durable`.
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
