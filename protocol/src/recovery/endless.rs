//! Finds, before a session runs, the roles that prevent garbage collection of its history.
//!
//! A looping session can run forever only if its stable line keeps rising. A role that can only restart from the
//! beginning pins the line there, for itself and every role that it communicates with, directly or indirectly. So does
//! a role that loops without passing a border, because the others never checkpoint at a matching position.

use crate::image::{Image, RoleId};
use crate::recovery::policy::Mode;
use crate::recovery::table::groups;

/// A role that prevents garbage collection, so that everything since the start is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GcBlocker {
    pub role: RoleId,
    pub hold: GcBlockReason,
}

/// Why a role prevents garbage collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GcBlockReason {
    /// The role can only start over.
    StartsOver,
    /// The role must replay from its start, unless it checkpoints.
    RunsAgain,
    /// The role has a loop inside a `par`, where there are no borders, or a loop whose rounds it cannot tell apart.
    NoBorder,
}

impl GcBlockReason {
    /// All reasons.
    pub const ALL: [GcBlockReason; 3] = [GcBlockReason::StartsOver, GcBlockReason::RunsAgain, GcBlockReason::NoBorder];
}

/// The roles that pin the stable line at the start of a session that has a loop, or where the loop began.
///
/// `policy` gives the mode of each role, and whether it is stateless at borders. A role in mode `checkpoint` is assumed
/// to checkpoint at borders.
pub fn gc_blockers(image: &Image, policy: &[(Mode, bool)]) -> Vec<GcBlocker> {
    let holds = |role: usize| match policy.get(role) {
        Some((Mode::Restart, _)) | None => Some(GcBlockReason::StartsOver),
        Some((Mode::Replay, false)) => Some(GcBlockReason::RunsAgain),
        Some((Mode::Replay | Mode::Checkpoint, _)) => {
            image.machines[role].has_loop_without_border().then_some(GcBlockReason::NoBorder)
        }
        Some((Mode::Stateless, _)) => None,
    };
    let endless = groups(image).into_iter().filter(|group| group.iter().any(|&role| image.machines[role].has_loop()));
    let gc_blockers = endless.flatten().filter_map(|role| Some((role, holds(role)?)));
    let mut gc_blockers: Vec<GcBlocker> = gc_blockers
        .filter_map(|(role, hold)| Some(GcBlocker { role: RoleId(u16::try_from(role).ok()?), hold }))
        .collect();
    gc_blockers.sort_by_key(|anchor| anchor.role);
    gc_blockers
}
