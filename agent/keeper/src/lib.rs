//! The keeper: a small process beside an agent that starts its workers, is their parent, and ends them when the
//! supervisor is gone. When the supervisor cannot prove its lease, the keeper stops them before anybody else may run their roles,
//! and lets them go on if the lease turns out to stand.
//!
//! * [`orders`] is what supervisor and keeper tell each other, over a socket; [`connection`] is the supervisor's end of it.
//! * [`guard`] is the process between the two: should the keeper be killed, it ends what the keeper has started, and it sees to it
//!   that the keeper keeps to the end of the lease.
//! * [`keeper`] is the keeper itself; [`family`] finds and signals processes by what `/proc` says of them.
//! * [`lookup`] finds the program of a command; [`launcher`] is a process that becomes the worker's.
//!
//! A worker and all that it started are one unit, also what has a session of its own. Where the kernel lets the keeper make control
//! groups ([`groups`]), a unit is one of them, and can be limited as a whole ([`limits`]). Elsewhere, and for what has left its group,
//! orphans come to the keeper, which knows them by their [`lineage`], or by the marks in their environment.
//!
//! Invariants
//! * no process of a unit is left when its end is told;
//! * a process id is signalled only while it cannot belong to somebody else: leaders are reaped last;
//! * of supervisor, guard and keeper any two may be killed at once, and no worker is left;
//! * if all three are killed, the kernel kills each worker's process group, and the `sentinel` its cgroup;
//! * any two of them may be stopped at once, and no worker runs past the lease.

pub mod connection;
mod deadline;
mod frames;
mod groups;
pub mod guard;
mod inherited;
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
mod stopped;
mod variables;
mod worker;

pub use connection::Connection;
pub use guard::run;
pub use requirements::check_host;
