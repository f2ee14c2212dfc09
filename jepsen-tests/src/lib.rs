//! The fault harness: a deterministic simulation, and real processes under faults with checkers that judge external
//! observations.
//!
//! * [`history`]: client requests and responses on a single clock; also written as EDN.
//! * [`outside`]: the workers' own event logs, in a place that no fault touches.
//! * [`checkers`]: pure functions from observations to findings. Each has bad histories that it must reject.
//! * [`verdict`]: valid, invalid or unknown, with the coverage of the faults.
//! * [`timeline`]: the verdict as an HTML page.
//! * [`faults`], [`schedule`]: the faults and their timing; the same seed gives the same schedule.
//! * [`run`]: one run on real processes: in network namespaces of their own ([`netns`]), or in containers
//!   ([`compose`]).
//! * [`sim`], [`search`]: real nodes and clients on simulated machines, for many seeds.
//! * [`load`]: the clients and app sessions that run meanwhile.
//!
//! Invariants
//! * a checker never turns an unknown outcome into a known one;
//! * a run whose evidence is missing (a fault without effect, a log that is not there, a checker that failed) is not
//!   valid;
//! * everything that a run creates ends with the run, because its processes and mounts live in its own namespaces.

pub mod checkers;
pub mod compose;
pub mod faults;
pub mod history;
pub mod load;
pub mod netns;
pub mod outside;
pub mod run;
pub mod schedule;
pub mod search;
pub mod sim;
pub mod timeline;
pub mod verdict;
