//! Cluster membership: bootstrap, joining, discovery, membership changes, leader transfer, feature levels and the time.

pub(crate) mod bootstrap;
pub(crate) mod clock_sync;
pub(crate) mod discovery;
pub(crate) mod feature_level;
pub(crate) mod join;
pub(crate) mod leader_transfer;
pub(crate) mod members;
pub(crate) mod participation;
pub(crate) mod peer_info;
pub(crate) mod peers;
pub(crate) mod round_trips;
