//! Who keeps a session from forgetting its past, known before it runs.
//!
//! A session that loops may run for ever if all its roles can go on from the stable line, wherever that is. A role that can
//! only begin anew holds the line where it began, and everybody with it that it talks to, directly or through others. So does one
//! that goes round without passing a border: the others never save their states where it does.

use crate::image::{Image, RoleId};
use crate::recovery::policy::Mode;
use crate::recovery::table::groups;

/// A role that prevents garbage collection, so that everything since the start is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GcBlocker {
    /// Who.
    pub role: RoleId,
    /// Why.
    pub hold: GcBlockReason,
}

/// Why a role prevents garbage collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GcBlockReason {
    /// The role can only start over.
    StartsOver,
    /// Its worker has to run again from its start, unless it saves its state.
    RunsAgain,
    /// It has a loop in a `par`, where the protocol has no borders, or one of which it cannot tell where a round ends.
    NoBorder,
}

impl GcBlockReason {
    /// Every one.
    pub const ALL: [GcBlockReason; 3] = [GcBlockReason::StartsOver, GcBlockReason::RunsAgain, GcBlockReason::NoBorder];
}

/// The roles that hold the stable line at the start of a session that has a loop, or where the loop began.
///
/// `policy` gives the mode of each role, and whether it has no state that matters at borders. A role in mode `checkpoint` is
/// believed to save its state at borders.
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
