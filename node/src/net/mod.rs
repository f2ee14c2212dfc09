//! Connections of a node: outgoing to its peers, and incoming on its single port.

pub(crate) mod connector;
pub(crate) mod listener;
