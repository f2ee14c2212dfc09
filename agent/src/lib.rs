//! The agent: runs the workers of one host.
//!
//! It starts and monitors worker processes, checks every event against the role's machine, carries messages to other
//! agents, retains and replays them, and carries out the leader's directives. The only thing that it decides itself is
//! that its lease may have ended; the replicated state machine decides everything else.
//!
//! * [`agent`]: configuration, start and shutdown; `error`: their errors; [`LocalEvent`]: notifications.
//! * `link`: the stream to the leader, with the lease, reports and directives.
//! * `apps`: the engine for applications; [`json_lines`]: the adapter that makes JSON-lines workers their roles.
//! * `dispatch`: joins it with the frozen engine for deployment files, `rekindle-deployment`.
//!
//! Invariant: no event of a worker counts, and no message leaves the host, before the monitor has checked it.

pub mod agent;
mod apps;
mod dispatch;
mod error;
mod heap;
pub mod json_lines;
mod link;

pub use agent::{Agent, AgentConfig, RunningAgent};
pub use apps::ServiceSteps;
pub use error::{AgentError, StartError};
pub use rekindle_blobs::{BlobError, BlobOwner, BlobStore};
pub use rekindle_deployment::AgentStats;
pub use rekindle_deployment_core::CrashAt;
pub use rekindle_launch::python;
pub use rekindle_processes::local_event::{EventHook, LocalEvent};
pub use rekindle_processes::log::{self, LogSink, WorkerLog};
pub use rekindle_wire::limits::Limits;

pub use crate::apps::echo::DEV_ROOT_VARIABLE;
