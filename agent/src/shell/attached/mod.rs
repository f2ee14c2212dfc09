//! Serves the connections of attached workers, which connect to this agent from their owners' processes. They are not trusted.

mod bridge;
mod connection;
mod frames;
mod neighbour;
mod parts;
mod roster;

pub(super) use self::bridge::Bridge;
pub(super) use self::connection::serve;
pub(super) use self::roster::Roster;
