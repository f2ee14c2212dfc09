//! The leader's work: everything that reads the state in order to decide which command to propose. It imports no gRPC service.
//!
//! * [`scheduler`]: fires timers, admits queued sessions and places them on agents; it also runs the other background tasks.
//! * [`schedules`]: the times at which schedules start sessions.
//! * [`directives`]: the instructions that an agent gets.
//! * [`revisions`]: compiles and compares the revisions of apps.
//! * [`workers`], [`rollouts`]: attached workers, and the moves of sessions between the versions of their code.
//! * [`offloading`], [`blobs`]: moving data out of memory, and to the blob store.
//! * [`erasure`]: removes every copy of the values of sessions.
//! * [`queries`]: finds and lists sessions; [`handle`]: what all of these share.

pub(crate) mod blobs;
pub(crate) mod directives;
pub(crate) mod erasure;
pub(crate) mod handle;
pub(crate) mod offloading;
pub(crate) mod queries;
pub(crate) mod revisions;
pub(crate) mod rollouts;
pub(crate) mod scheduler;
pub(crate) mod schedules;
pub(crate) mod workers;
