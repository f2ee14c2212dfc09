//! Connections of a node: outgoing to its peers, and incoming on its single port.

pub(crate) mod connector;
pub(crate) mod listener;

/// The maximum size of a message between nodes: an append with its entries, or a snapshot chunk.
pub(crate) const MESSAGE_LIMIT: usize = 32 << 20;
