//! The nodes of a cluster, and their feature levels.

mod identity;
mod invalid_peers;
mod levels;
mod members;
