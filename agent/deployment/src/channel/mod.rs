//! Messages between agents.
//!
//! They travel over a [`carrier`], which ends in the [service](crate::session::channel_service) of the other side.

pub(crate) mod acks;
pub(crate) mod carrier;
pub(crate) mod handover;
pub(crate) mod mac;
