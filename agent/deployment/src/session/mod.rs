//! One session on this agent: the task around the core of `rekindle-deployment-core`, which decides everything.

pub(crate) mod actor;
pub(crate) mod channel_service;
pub(crate) mod host;
pub(crate) mod registry;
mod routes;
pub(crate) mod shutdown;
