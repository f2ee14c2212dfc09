//! An answer of an external role is sent only in reply to the question that the person saw.

use rekindle_protocol::image::{Direction, RoleId};

use super::broken;
use crate::sim::truth::RoleEvent;

/// Identifies a role's current question after these events, by hashing the last message that it received.
pub(crate) fn current(deeds: &[RoleEvent]) -> u32 {
    let last = deeds.iter().rfind(|deed| deed.direction == Direction::Receive);
    last.map_or(0, |deed| deed.payload.mark.wrapping_mul(65_599) ^ deed.payload.index)
}

/// Called before the role's worker sends the answer to question `answered`. `asked` is the current question.
pub(crate) fn check(role: RoleId, answered: u32, asked: u32) {
    if answered != asked {
        broken("questions", format!("{role:?} received question {asked}, but answers question {answered}"));
    }
}
