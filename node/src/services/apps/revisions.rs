//! Deploys, compiles, compares and lists the revisions of apps.

pub(crate) mod changes;
pub(crate) mod compatibility;
pub(crate) mod inputs;
pub(super) mod limits;
pub(super) mod listing;
pub(super) mod machines;
pub(crate) mod manifest;
pub(super) mod recovery_table;
pub(crate) mod sizes;
pub(crate) mod upgrades;
pub(crate) mod verdicts;
