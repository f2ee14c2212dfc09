//! Runs the sessions of one agent in worker processes: pools, replicated roles, and instances on other agents.

mod copies;
mod effect;
mod engine;
pub mod handover;
mod host;
mod hosted;
mod inheritance;
mod pools;
mod remnants;
mod remote;
mod spread;
mod stalls;
mod voting;

pub use self::effect::{Effect, Remote};
pub use self::engine::Engine;
pub use self::pools::ProcessId;
