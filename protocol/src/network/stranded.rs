//! Recognises a role that crashed peers have left in a loop: it can only receive `crash`, again and again, and never reach its end.

use std::collections::BTreeSet;

use super::{CRASH, Participant};
use crate::image::{Direction, RoleId, StateId};

/// Where a path of only `crash` receives leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CrashPath {
    Ends,
    Loops,
}

/// Tells whether the role has nothing new to receive from a peer.
pub type IsSilent<'a> = &'a dyn Fn(RoleId) -> bool;

impl Participant {
    /// Whether the role, or the lane that the node is in, can from there only receive `crash` for ever.
    pub fn is_stranded_at(&self, node: StateId, is_silent: IsSilent<'_>) -> bool {
        self.crash_path(node, is_silent) == Some(CrashPath::Loops)
    }

    /// `None` if the role has something else to do on the way.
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

    /// A fork ends only if all its lanes do.
    pub(super) fn crash_paths(&self, lanes: &[StateId], is_silent: IsSilent<'_>) -> Option<CrashPath> {
        lanes.iter().try_fold(CrashPath::Ends, |all, lane| match self.crash_path(*lane, is_silent)? {
            CrashPath::Ends => Some(all),
            CrashPath::Loops => Some(CrashPath::Loops),
        })
    }
}
