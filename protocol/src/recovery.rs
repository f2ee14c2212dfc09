//! Groups the algorithms that compute which roles of a session a failure rolls back, how far, and why.
//!
//! The definitions are those of `docs/internals/recovery.md`: cuts, availability of messages, recovery points, the
//! recovery line as the greatest valid cut, and the recovery table that bounds it before anything runs.
//!
//! * [`run`]: one run at the moment of a failure, and its recovery line; depends only on [`policy`];
//! * [`mod@line`]: the recovery line of one run, [`line::recovery_line`];
//! * [`stable`]: the line below which everything may be garbage-collected, [`stable::stable_line`];
//! * [`explain`]: a line's reasons as sentences;
//! * [`plan`]: the recovery line of a run given as JSON;
//! * [`policy`]: recovery modes, retention, kinds of failure;
//! * [`endless`]: the roles that prevent garbage collection;
//! * [`table`]: the recovery table of a protocol, [`table::recovery_table`];
//! * [`analysis`]: what crashes would cost on average, [`analysis::analyse`].

pub mod analysis;
mod availability;
mod channels;
pub mod endless;
pub mod explain;
mod fixpoint;
pub mod line;
pub mod plan;
mod points;
pub mod policy;
pub mod run;
pub mod stable;
pub mod table;
