//! Groups the read-only computations on the state of applications, such as directives for agents and previews of rewinds for clients.

pub mod attachment;
pub(crate) mod audit;
pub mod choices;
pub(crate) mod cursors;
mod deadlines;
pub mod directive;
pub mod forks;
pub(crate) mod garbage;
pub(crate) mod links;
pub(crate) mod lookups;
pub(crate) mod outages;
pub(crate) mod quarantine;
pub(crate) mod reach;
pub(crate) mod records;
pub(crate) mod repair_targets;
pub(crate) mod repairs;
pub(crate) mod rewinds;
pub mod runs;
pub mod successors;
pub mod waiting;
