//! Groups the read-only computations on the state of applications, such as directives for agents and previews of rewinds for clients.

pub mod audit;
pub mod choices;
pub mod cursors;
pub mod forks;
pub mod links;
pub mod outages;
pub mod quarantine;
pub mod reach;
pub mod repair_targets;
pub mod repairs;
pub mod rewinds;
pub mod runs;
pub mod successors;
pub mod waiting;
