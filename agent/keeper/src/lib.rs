//! The keeper: a small helper process of an agent that starts its workers, is their parent, and kills them when the
//! agent is gone. When the agent's lease runs out, the keeper freezes the workers before any other agent may run their
//! roles, and thaws them if the lease is renewed.
//!
//! * [`messages`] is the protocol on the socket between agent and keeper; [`connection`] is the agent's end of it.
//! * [`guard`] is the process between the two: it kills the workers if the keeper dies, and enforces the lease if the
//!   keeper is late.
//! * [`keeper`] is the keeper itself; [`process_tree`] finds and signals processes through `/proc`.
//! * [`lookup`] finds the program of a command; [`launcher`] is the process that executes it.
//!
//! A worker and all its descendants form a *unit*, including those in their own session. If the keeper may create
//! cgroups ([`groups`]), each unit is one, and can be limited as a whole ([`limits`]). Otherwise, and for processes
//! that leave their cgroup, the keeper adopts orphans and attributes them by their [`lineage`] or by markers in their
//! environment.
//!
//! Invariants
//! * no process of a unit is left when its exit is reported;
//! * a pid is signalled only while it cannot have been reused: group leaders are reaped last;
//! * if any two of agent, guard and keeper are killed at once, no worker survives;
//! * if all three are killed, the kernel kills each worker's process group, and the `sentinel` its cgroup;
//! * if any two of them are stopped at once, no worker runs past the lease.

mod alarm;
pub mod connection;
mod deadline;
mod frames;
mod groups;
pub mod guard;
mod keeper;
mod launcher;
mod limits;
pub mod lineage;
pub mod lookup;
pub mod messages;
mod oom_kills;
mod pacing;
pub mod process_tree;
mod program;
mod requirements;
pub mod script;
mod sentinel;
mod shared_limit;
mod stage;
mod stopped;
mod worker;

pub use connection::Connection;
pub use guard::run;
pub use requirements::check_host;
