//! Decides what the caller of a client request may do and see, and records the changes that it requests.

pub(crate) mod audit;
pub(crate) mod authorization;
pub(crate) mod hiding;
mod redaction;
pub(crate) mod replies;
mod verbs;
