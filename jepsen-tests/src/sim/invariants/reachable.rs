//! After a recovery the session stands where a run without failures could have brought it: whatever was received was sent, in
//! that order. That nothing in transit is missing shows when the session comes to its end.

use rekindle_protocol::image::{Direction, RoleId};

use super::broken;
use crate::sim::truth::GroundTruth;

/// The newest messages of a channel that are compared; earlier ones were compared when they arrived.
const COMPARED_MESSAGES: usize = 8;

/// When a session resumes.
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
