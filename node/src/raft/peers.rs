//! Groups the modules that track the other nodes: their endpoints, which of them respond, and whether their messages are plausible.

pub(super) mod directory;
pub(super) mod reachability;
pub(super) mod unknown_peers;
pub(super) mod validation;
