//! Clusters, networks, disks, agents and sessions for the other tests.

pub(crate) mod cuts;
pub(crate) mod disks;
pub(crate) mod harness;
pub(crate) mod schema;
pub(crate) mod sessions;
pub(crate) mod stand_in;
