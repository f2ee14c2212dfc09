//! The stored position of a call in the causal order of the calls that a rollback has cut off: a rank, and a vector clock of the calls
//! before it.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use crate::encoding::is_default;

/// A clock with more roles than this is reduced to its greatest rank, which orders more leftovers than necessary. It keeps the sends
/// of the first roles only.
pub(super) const MAX_ROLES: usize = 16;

/// Empty until a cut displaces the call. A claim inherits it, because the effect has not moved.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Precedence {
    /// The place of its outcome.
    pub rank: Option<u64>,
    /// The member of a pool among whose outcomes it has its `rank`, if another member has claimed it.
    pub ranked_as: Option<RoleId>,
    pub after: Option<Box<Predecessors>>,
    /// The `order` that its outcome had before it was claimed.
    pub first_order: Option<u64>,
}

/// A vector clock over the ranks of outcomes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Predecessors {
    /// The rollback that computed it. A leftover that no role has claimed since an earlier one is no predecessor.
    pub cut: u64,
    pub ranks: BTreeMap<RoleId, u64>,
    /// Applies to every role.
    pub(super) floor: u64,
    /// For each role, the number of its last preceding message that is rolled back, or that a later cut may roll back.
    pub sends: BTreeMap<RoleId, u64>,
    /// The senders that have not rolled back since. Their outcomes get their ranks only when they do. Empty below level 8.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) uncut: BTreeSet<RoleId>,
}

impl Predecessors {
    /// The greatest rank among the role's preceding outcomes, or 0.
    pub fn rank_of(&self, role: RoleId) -> u64 {
        self.ranks.get(&role).copied().unwrap_or(0).max(self.floor)
    }

    /// An upper bound for the number of the role's last preceding message that is rolled back.
    pub(super) fn last_send(&self, role: RoleId) -> u64 {
        self.sends.get(&role).copied().unwrap_or(if self.sends.len() < MAX_ROLES { 0 } else { u64::MAX })
    }

    pub fn merge(&mut self, other: &Predecessors) {
        self.floor = self.floor.max(other.floor);
        for (role, rank) in &other.ranks {
            self.raise(*role, *rank);
        }
    }

    pub(super) fn raise(&mut self, role: RoleId, rank: u64) {
        let known = self.ranks.entry(role).or_default();
        *known = rank.max(*known);
    }
}
