//! Starts and stops the worker processes of both engines, through the keeper (`rekindle-keeper`).

pub(crate) mod descriptors;
pub(crate) mod keeper;
pub(crate) mod orphans;
