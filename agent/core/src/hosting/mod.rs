//! Runs the sessions of one agent in worker processes: pools, attached workers, replicated roles, and instances on other agents.

mod attached;
mod capacity;
mod copies;
mod editions;
mod effect;
mod engine;
pub mod handover;
mod host;
mod hosted;
mod inheritance;
mod late;
mod leases;
mod outages;
mod outputs;
mod parking;
mod places;
mod pools;
mod remnants;
mod remote;
mod spread;
mod stalls;
mod stragglers;
mod takeovers;
mod voting;

pub use self::attached::Disconnection;
pub use self::effect::{Effect, Remote};
pub use self::engine::Engine;
pub use self::parking::ParkingLimits;
pub use self::places::StepCounts;
pub use self::pools::ProcessId;
