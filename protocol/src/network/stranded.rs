//! Detects a stranded role: its peers have crashed, and it would receive `crash` in a loop forever without reaching its end.

use std::collections::BTreeSet;

use super::{CRASH, Participant};
use crate::image::{Direction, RoleId, StateId};

/// The outcome of a path that consists only of `crash` receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CrashPath {
    Ends,
    Loops,
}

/// Tells whether the role has nothing new to receive from a peer.
pub type IsSilent<'a> = &'a dyn Fn(RoleId) -> bool;

impl Participant {
    /// Whether, from `node`, the role or its lane can only receive `crash` forever.
    pub fn is_stranded_at(&self, node: StateId, is_silent: IsSilent<'_>) -> bool {
        self.crash_path(node, is_silent) == Some(CrashPath::Loops)
    }

    /// Follows `crash` receives from `at`; `None` if the role can do anything else on the way.
    fn crash_path(&self, mut at: StateId, is_silent: IsSilent<'_>) -> Option<CrashPath> {
        let mut seen = BTreeSet::new();
        loop {
            let node = self.node(at);
            if node.is_final() {
                return Some(CrashPath::Ends);
            }
            if !node.edges.iter().all(|edge| edge.action.direction == Direction::Receive && is_silent(edge.action.peer))
            {
                return None;
            }
            let next = match (node.edges.iter().find(|edge| edge.action.label == CRASH), &node.forks[..]) {
                (Some(edge), []) => edge.to,
                (None, [fork]) if self.crash_paths(&fork.lanes, is_silent)? == CrashPath::Ends => fork.join,
                (None, [_]) => return Some(CrashPath::Loops),
                _ => return None,
            };
            if !seen.insert(at) {
                return Some(CrashPath::Loops);
            }
            at = next;
        }
    }

    /// The combined outcome of a fork's lanes. The fork ends only if all its lanes do.
    pub(super) fn crash_paths(&self, lanes: &[StateId], is_silent: IsSilent<'_>) -> Option<CrashPath> {
        lanes.iter().try_fold(CrashPath::Ends, |all, lane| match self.crash_path(*lane, is_silent)? {
            CrashPath::Ends => Some(all),
            CrashPath::Loops => Some(CrashPath::Loops),
        })
    }
}
