//! The messages between a session's roles, and their delivery.

mod buffers;
mod draining;
pub(crate) mod receives;

pub(crate) use self::buffers::{Channels, PROHIBITIVE_COST};
pub(crate) use self::draining::Drain;
pub(crate) use self::receives::{Receive, Receiver, family_named, request_for};
