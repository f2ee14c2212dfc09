//! The agent's core for application sessions: monitor, replay, checkpoints and worker pools. It has no I/O, clock or randomness.
//!
//! Directives, frames from workers and the time go into an [`Engine`], and [`Effect`]s come out. `rekindle-agent` puts processes and
//! a stream to the leader around it; the simulation in `tests/` puts models there.
//!
//! Every role is in mode `replay` and its messages are retained, so the recovery line of a crashed role contains only that role. After
//! the loss of an agent it is the roles' stored checkpoints, from which the journals lead back to the last durable event.
//!
//! Invariants
//! * no message is delivered before the monitor has checked it;
//! * a step runs only after every choice that led to it is durable, and a role sees an outcome only after that is durable;
//! * a role's next instance starts only after the previous one has confirmed `abort`, or its process has exited.

mod engine;
pub mod frames;
pub mod machine;
mod pools;
mod session;
mod voting;

pub use engine::{Effect, Engine};
pub use pools::ProcessId;
