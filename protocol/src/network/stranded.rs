//! Recognises a role that crashed peers have left in a loop: it can only receive `crash`, again and again, and never reach its end.

use std::collections::BTreeSet;

use super::{CRASH, Participant};
use crate::image::{Direction, RoleId, StateId};

/// Where a path of nothing but `crash` receives leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Path {
    Ends,
    Loops,
}

/// Tells whether the role has nothing new to receive from a peer.
pub type IsSilent<'a> = &'a dyn Fn(RoleId) -> bool;

impl Participant {
    /// Whether the role, or the lane that the node is in, can from there only receive `crash` for ever.
    pub fn is_stranded_at(&self, node: StateId, is_silent: IsSilent<'_>) -> bool {
        self.crash_path(node, is_silent) == Some(Path::Loops)
    }

    /// `None` if the role has something else to do on the way.
    fn crash_path(&self, mut at: StateId, is_silent: IsSilent<'_>) -> Option<Path> {
        let mut seen = BTreeSet::new();
        loop {
            let node = self.node(at);
            if node.is_final() {
                return Some(Path::Ends);
            }
            if !node.edges.iter().all(|edge| edge.action.direction == Direction::Receive && is_silent(edge.action.peer))
            {
                return None;
            }
            let next = match (node.edges.iter().find(|edge| edge.action.label == CRASH), &node.forks[..]) {
                (Some(edge), []) => edge.to,
                (None, [fork]) if self.crash_paths(&fork.lanes, is_silent)? == Path::Ends => fork.join,
                (None, [_]) => return Some(Path::Loops),
                _ => return None,
            };
            if !seen.insert(at) {
                return Some(Path::Loops);
            }
            at = next;
        }
    }

    /// A fork ends only if all its lanes do.
    pub(super) fn crash_paths(&self, lanes: &[StateId], is_silent: IsSilent<'_>) -> Option<Path> {
        lanes.iter().try_fold(Path::Ends, |all, lane| match self.crash_path(*lane, is_silent)? {
            Path::Ends => Some(all),
            Path::Loops => Some(Path::Loops),
        })
    }
}
