//! Channels are FIFO without gaps or duplicates, and no rolled-back message is delivered: the n-th message that a role
//! receives from a peer is the peer's n-th surviving send.

use rekindle_protocol::image::{Direction, RoleId};

use super::broken;
use crate::sim::truth::{GroundTruth, Payload};

/// Checks a delivered message. `received` is the number of earlier messages that the process has received from this peer.
pub(crate) fn check(truth: &GroundTruth, from: RoleId, to: RoleId, received: u32, payload: Payload) {
    let next = received + 1;
    if payload.index != next {
        broken("fifo", format!("{to:?} receives message {} of {from:?}; expected message {next}", payload.index));
    }
    let sent = truth.messages(from, Direction::Send, to);
    match sent.get(received as usize) {
        Some(standing) if *standing == payload => {}
        Some(standing) => {
            broken(
                "undone",
                format!("{to:?} receives {payload:?} of {from:?}, which was rolled back; expected {standing:?}"),
            );
        }
        None => {
            broken("undone", format!("{to:?} receives {payload:?} of {from:?}, which is at position {}", sent.len()))
        }
    }
}

/// Checks at the end of the session that every role has received all that was sent to it.
pub(crate) fn check_all(truth: &GroundTruth, roles: &(impl Iterator<Item = RoleId> + Clone)) {
    for from in roles.clone() {
        for to in roles.clone() {
            let (sent, received) =
                (truth.messages(from, Direction::Send, to), truth.messages(to, Direction::Receive, from));
            if sent != received {
                let (sent, received) = (sent.len(), received.len());
                broken("fifo", format!("{from:?} has sent {sent} messages to {to:?}, which has received {received}"));
            }
        }
    }
}
