//! The agent: runs the workers of one host.
//!
//! It runs the sessions that the leader assigns to it: it starts and monitors their workers, carries their messages, and
//! reports their progress. The decisions about a session are made by `rekindle-agent-core`.
//!
//! * [`agent`]: configuration, start and shutdown; `error`: their errors; [`LocalEvent`]: notifications.
//! * `link`: the stream to the leader that holds the lease.
//! * `shell`: the I/O around the core; [`json_lines`]: the adapter that makes JSON-lines workers their roles.
//!
//! Invariant: no event of a worker counts, and no message leaves the host, before the monitor has checked it.

pub mod agent;
mod error;
mod heap;
pub mod json_lines;
mod link;
mod shell;

pub use crate::shell::{Probe, ServiceSteps};
pub use agent::{Agent, AgentConfig, RunningAgent};
pub use error::{AgentError, StartError};
pub use link::events::{EventHook, LocalEvent};
pub use rekindle_blobs::{BlobError, BlobOwner, BlobStore};
pub use rekindle_launch::python;
pub use rekindle_processes::log::{self, LogSink, WorkerLog};
pub use rekindle_wire::limits::Limits;

pub use crate::shell::logs::echo::DEV_ROOT_VARIABLE;
