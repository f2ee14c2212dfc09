//! Hosted worker processes: their start, their sockets and their resources.

pub(super) mod charges;
pub(super) mod mask;
pub(super) mod memory;
pub(super) mod probe;
pub(super) mod process;
pub(super) mod resources;
pub(super) mod shared;
pub(super) mod socket;
pub(super) mod templates;
