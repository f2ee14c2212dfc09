//! The RPCs with which attached workers register, and with which clients check their code.

pub(super) mod acceptance;
pub(super) mod candidates;
pub(super) mod registration;
