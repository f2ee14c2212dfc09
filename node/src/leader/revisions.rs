//! Compiles and compares the revisions of apps.

pub(crate) mod changes;
pub(crate) mod compatibility;
pub(crate) mod inputs;
pub(crate) mod machines;
pub(crate) mod manifest;
pub(crate) mod recovery_table;
pub(crate) mod sizes;
pub(crate) mod upgrades;
pub(crate) mod verdicts;
