//! The keeper: a small helper process of an agent that starts its workers, is their parent, and kills them when the
//! agent is gone. When the agent's lease runs out, the keeper freezes the workers before any other agent may run their
//! roles, and thaws them if the lease is renewed.
//!
//! * [`messages`] is the protocol on the socket between agent and keeper; [`connection`] is the agent's end of it.
//! * [`guard`] is the process between the two: it kills the workers if the keeper dies, and enforces the lease if the
//!   keeper is late.
//! * [`keeper`] is the keeper itself; [`process_tree`] finds and signals processes through `/proc`.
//! * [`launcher`] is the process that executes a command, unless a template can
//!   [`fork`] it.
//!
//! A worker and all its descendants form a *unit*, including those in their own session. If the keeper may create
//! cgroups ([`groups`]), each unit is one, and can be limited as a whole ([`limits`]). Otherwise, and for processes
//! that leave their cgroup, the keeper adopts orphans and attributes them by their [`lineage`] or by markers in their
//! environment.
//!
//! Only Linux has a keeper. Elsewhere [`check_host`] fails, and [`process_tree`] finds no process.
//!
//! Invariants
//! * no process of a unit is left when its exit is reported;
//! * a pid is signalled only while it cannot have been reused: group leaders are reaped last;
//! * if any two of agent, guard and keeper are killed at once, no worker survives;
//! * if all three are killed, the kernel kills each worker's process group, and the `sentinel` its cgroup;
//! * if any two of them are stopped at once, no worker runs past the lease.

#![cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "the public modules also have parts of the keeper"))]

#[cfg(target_os = "linux")]
mod alarm;
#[cfg(target_os = "linux")]
pub mod connection;
#[cfg(target_os = "linux")]
mod deadline;
#[cfg(target_os = "linux")]
mod fork;
#[cfg(target_os = "linux")]
mod frames;
#[cfg(target_os = "linux")]
mod groups;
#[cfg(target_os = "linux")]
pub mod guard;
#[cfg(target_os = "linux")]
mod keeper;
#[cfg(target_os = "linux")]
mod launcher;
#[cfg(target_os = "linux")]
mod limits;
pub mod lineage;
pub mod messages;
#[cfg(target_os = "linux")]
mod oom_kills;
#[cfg(target_os = "linux")]
mod pacing;
pub mod process_tree;
#[cfg(target_os = "linux")]
mod program;
#[cfg(target_os = "linux")]
mod requirements;
pub mod script;
#[cfg(target_os = "linux")]
mod sentinel;
#[cfg(target_os = "linux")]
mod shared_limit;
#[cfg(target_os = "linux")]
mod spawned;
#[cfg(target_os = "linux")]
mod stage;
#[cfg(target_os = "linux")]
mod stopped;
#[cfg(not(target_os = "linux"))]
mod unsupported;
#[cfg(target_os = "linux")]
mod worker;

#[cfg(target_os = "linux")]
pub use connection::Connection;
#[cfg(target_os = "linux")]
pub use guard::run;
#[cfg(target_os = "linux")]
pub use requirements::check_host;
#[cfg(not(target_os = "linux"))]
pub use unsupported::{Connection, check_host, run};
