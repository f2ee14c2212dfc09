//! After a recovery, the session is in a state that a failure-free run could have reached: everything received was
//! sent, in that order. That no message in transit is lost is checked when the session ends.

use rekindle_protocol::image::{Direction, RoleId};

use super::broken;
use crate::sim::truth::GroundTruth;

/// Only this many of a channel's newest messages are compared; earlier ones were compared when they arrived.
const COMPARED_MESSAGES: usize = 8;

/// Called when a session resumes after a recovery.
pub(crate) fn check(truth: &GroundTruth, roles: &(impl Iterator<Item = RoleId> + Clone)) {
    for from in roles.clone() {
        for to in roles.clone() {
            let (sent, received) =
                (truth.messages(from, Direction::Send, to), truth.messages(to, Direction::Receive, from));
            let newest = received.len().saturating_sub(COMPARED_MESSAGES)..received.len();
            if sent.get(newest.clone()) != received.get(newest) {
                let (sent, received) = (sent.len(), received.len());
                broken(
                    "reachable",
                    format!("{to:?} has received {received} messages of {from:?}, which has sent {sent}"),
                );
            }
        }
    }
}
