//! The agent's core for application sessions: monitor, replay, checkpoints and worker pools. It has no I/O, clock or randomness.
//!
//! Directives, frames from workers and the time go into an [`Engine`], and [`Effect`]s come out. `rekindle-agent` connects it to real
//! processes and to the leader; the simulation in `tests/` connects it to models of them.
//!
//! A deterministic role replays its journal, so its failure affects no other role. A nondeterministic role resumes at a checkpoint, and the
//! roles that depend on its later work roll back to a recovery line.
//!
//! Each layer imports only those before it: `journal`, `channels`, `interactions`, `supervisor`, `session`, `hosting`.
//!
//! Invariants
//! * no message is delivered before the monitor has checked it;
//! * a step runs only after every choice that led to it is durable, and a role sees an outcome only after that is durable;
//! * a role's next instance starts only after the previous one has confirmed `abort`, or its process has exited or lost its lease.

mod channels;
mod hosting;
mod interactions;
mod journal;
mod session;
mod supervisor;

pub use hosting::{Disconnection, Effect, Engine, ParkingLimits, ProcessId, Remote, StepCounts, handover};
pub use journal::{Cause, Diagnosis, Mismatch};
