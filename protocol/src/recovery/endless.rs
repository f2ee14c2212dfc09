//! Who keeps a session from forgetting its past, known before it runs.
//!
//! A session that loops may run for ever if all its roles can go on from the stable line, wherever that is. A role that can
//! only begin anew holds the line where it began, and everybody with it that it talks to, directly or through others. So does one
//! that goes round without passing a border: the others never save their states where it does.

use crate::image::{Image, RoleId};
use crate::recovery::policy::Mode;
use crate::recovery::table::groups;

/// A role because of which everything since the start is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Anchor {
    /// Who.
    pub role: RoleId,
    /// Why.
    pub hold: Hold,
}

/// What holds the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// The role can only start over.
    StartsOver,
    /// Its worker has to run again from its start, unless it saves its state.
    RunsAgain,
    /// It has a loop in a `par`, where the protocol has no borders, or one of which it cannot tell where a round ends.
    NoBorder,
}

impl Hold {
    /// Every one.
    pub const ALL: [Hold; 3] = [Hold::StartsOver, Hold::RunsAgain, Hold::NoBorder];
}

/// The roles that hold the stable line at the start of a session that has a loop, or where the loop began.
///
/// `policy` gives the mode of each role, and whether it has no state that matters at borders. A role in mode `checkpoint` is
/// believed to save its state at borders.
pub fn anchors(image: &Image, policy: &[(Mode, bool)]) -> Vec<Anchor> {
    let holds = |role: usize| match policy.get(role) {
        Some((Mode::Restart, _)) | None => Some(Hold::StartsOver),
        Some((Mode::Replay, false)) => Some(Hold::RunsAgain),
        Some((Mode::Replay | Mode::Checkpoint, _)) => {
            image.machines[role].has_loop_without_border().then_some(Hold::NoBorder)
        }
        Some((Mode::Stateless, _)) => None,
    };
    let endless = groups(image).into_iter().filter(|group| group.iter().any(|&role| image.machines[role].has_loop()));
    let anchors = endless.flatten().filter_map(|role| Some((role, holds(role)?)));
    let mut anchors: Vec<Anchor> =
        anchors.filter_map(|(role, hold)| Some(Anchor { role: RoleId(u16::try_from(role).ok()?), hold })).collect();
    anchors.sort_by_key(|anchor| anchor.role);
    anchors
}
