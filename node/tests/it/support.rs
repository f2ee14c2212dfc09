//! Clusters, networks, disks and agents for the other tests.

pub(crate) mod cuts;
pub(crate) mod disks;
pub(crate) mod harness;
pub(crate) mod schema;
pub(crate) mod stand_in;
