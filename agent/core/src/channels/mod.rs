//! Buffers the messages between a session's roles, and delivers them when the receiver asks for them and the protocol allows it.

mod buffers;
mod draining;
pub(crate) mod receives;

pub(crate) use self::buffers::{Channels, PROHIBITIVE_COST};
pub(crate) use self::draining::Drain;
pub(crate) use self::receives::{Receive, Receiver, family_named, request_for};
