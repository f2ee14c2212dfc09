//! Processes, clusters, networks and browsers for the other tests.

pub(crate) mod browser;
pub(crate) mod cluster;
pub(crate) mod relays;
pub(crate) mod stream;
pub(crate) mod support;
