//! The local supervisor (agent): runs the workers of one host.
//!
//! It starts worker processes and sees them exit, checks every event against the role's machine, carries messages to
//! other local supervisors, keeps and replays them, and carries out what the leader of the cluster orders. What it
//! decides itself is only that its lease may be over; everything else is decided by the replicated state machine.
//!
//! * [`agent`]: configuration, start, shutdown; `error`: why not; [`LocalEvent`] is what happens meanwhile.
//! * `link`: the stream to the leader, the lease, reports and orders.
//! * `session`: one actor per session, around the core that decides (`rekindle-session`).
//! * `worker`: the tasks around one worker process.
//! * `channel`: the streams that carry messages between agents.
//! * `blobs`: checkpoints that are too large for the log.
//! * [`sayings`]: what people have roles say, for the workers that say it.
//! * `store`: what is kept on disk of sessions with retention `durable`.
//! * [`log`]: what workers say, on its way to a sink, and kept for who asks later.
//! * `keeper`: the process that starts the workers and stops them when the lease cannot be renewed (`rekindle-keeper`).
//!
//! Invariant: no event of a worker counts, and no message leaves the host, before the monitor has checked it.

pub mod agent;
mod blobs;
mod blocking;
mod channel;
mod descriptors;
mod error;
mod host;
mod keeper;
mod leftovers;
mod link;
mod local_event;
pub mod log;
pub mod sayings;
mod session;
mod sessions;
mod store;
mod worker;

pub use agent::{Agent, AgentConfig, RunningAgent};
pub use blobs::{BlobError, BlobStore, Owner};
pub use error::{AgentError, StartError};
pub use local_event::{EventHook, LocalEvent};
pub use log::{LogSink, WorkerLog};
pub use rekindle_session::{CrashAt, Limits};
pub use sessions::Figures;
