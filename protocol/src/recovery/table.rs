//! Computes a protocol's recovery table before anything runs: for each failure, the roles that it rolls back in the worst case.
//!
//! Invariants
//! * sound: for every run that ends with role `r` in state `s` and every set of stored checkpoints, the recovery line
//!   for a `worker` failure of `r` leaves each role untouched or in a state that the row names;
//! * for several such failures at once the union of their rows is sound, because their line is the pointwise minimum of their lines;
//! * a row always names the failed role;
//! * a table has at most [`MAX_ENTRIES`] entries, and where it has no row, every role may be affected.
//!
//! Roles that never communicate, even indirectly, are analysed separately. The configurations of each such group are
//! explored forwards, then each failure backwards from them. If that gets too large, the rows only list the roles that
//! are reachable at all.
//!
//! The table is exact, except that `replay` under `volatile` counts as `checkpoint`. Rows fall back to reachability
//! beyond 20,000 configurations, or with an unbounded channel. A role whose rows are too large gets none.

use std::collections::BTreeSet;

use crate::image::{Image, StateId};
use crate::recovery::policy::{Mode, Retention};
use crate::recovery::table::coarse::SendGraph;
use crate::recovery::table::space::Space;
use crate::recovery::table::undo::{Granularity, Undo};

pub use crate::recovery::table::rows::{Policy, RecoveryTable, Row};

mod coarse;
pub mod render;
mod rows;
mod space;
mod undo;

/// Maximum number of entries in a table. Each row counts one per role, plus one per state in which a role may resume.
pub const MAX_ENTRIES: usize = 1 << 17;

/// Limits on the work of computing a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableBudget {
    /// Maximum number of configurations for one group of roles.
    pub configurations: usize,
    /// Maximum number of nodes that the backward search visits for one group of roles.
    pub visits: usize,
}

impl Default for TableBudget {
    /// Enough for a loop of about fifteen interactions between six roles, in a fraction of a second.
    fn default() -> Self {
        TableBudget { configurations: 20_000, visits: 80_000 }
    }
}

/// The recovery table of a protocol, with the default [`TableBudget`].
pub fn recovery_table(image: &Image, policy: &Policy) -> RecoveryTable {
    recovery_table_within(image, policy, TableBudget::default())
}

/// The recovery table of a protocol: exact within the `effort` budget, and sound beyond it.
///
/// Mode `replay` under `volatile` is also approximated, as `checkpoint`. The same arguments always give the same table.
pub fn recovery_table_within(image: &Image, policy: &Policy, effort: TableBudget) -> RecoveryTable {
    let granularities: Vec<Granularity> = (0..image.machines.len()).map(|role| granularity(policy, role)).collect();
    let builder = TableBuilder { image, policy, send_graph: SendGraph::of(image), granularities };
    let mut rows = vec![Vec::new(); image.machines.len()];
    let mut room = MAX_ENTRIES;
    for group in groups(image) {
        builder.fill_rows(&group, effort, &mut rows, &mut room);
    }
    RecoveryTable { rows }
}

struct TableBuilder<'a> {
    image: &'a Image,
    policy: &'a Policy,
    granularities: Vec<Granularity>,
    send_graph: SendGraph,
}

impl TableBuilder<'_> {
    /// Computes the rows for failures of a group's roles, as long as all of a role's rows fit in the remaining
    /// capacity.
    fn fill_rows(&self, group: &[usize], effort: TableBudget, rows: &mut [Vec<Row>], room: &mut usize) {
        let wanted = group.len() <= MAX_GROUP && group.iter().any(|&role| !self.recovers_alone(role));
        let space = wanted.then(|| Space::explore(self.image, self.policy, group, effort.configurations)).flatten();
        let granularities = group.iter().map(|&role| self.granularities[role]).collect();
        let volatile = self.policy.retention == Retention::Volatile;
        let mut undo = space.as_ref().map(|space| Undo::new(space, granularities, volatile));
        let mut budget = effort.visits;
        for (place, &role) in group.iter().enumerate() {
            let mut left = Some(*room);
            for state in (0u32..).zip(&self.image.machines[role].states).map(|(state, _)| StateId(state)) {
                let explored = undo.as_mut().and_then(|undo| undo.row(place, state, &mut budget));
                let row = match explored {
                    _ if self.recovers_alone(role) => self.spread(&[], &[], role, state),
                    Some(resumes) => self.spread(group, &resumes, role, state),
                    None => self.send_graph.row(self.image, self.policy, &self.granularities, role, state),
                };
                left = left.and_then(|left| left.checked_sub(row.entries()));
                if left.is_none() {
                    break;
                }
                rows[role].push(row);
            }
            match left {
                Some(left) => *room = left,
                None => rows[role].clear(),
            }
        }
    }

    /// Whether every message for a failed role is kept and it can resume where it was, so that no other role is
    /// affected.
    fn recovers_alone(&self, role: usize) -> bool {
        self.granularities[role] == Granularity::Fine && self.policy.retention != Retention::Volatile
    }

    /// A group's result as a row over all roles. The failed role is always named, also in a state that no run reaches.
    fn spread(&self, group: &[usize], resumes: &[BTreeSet<StateId>], role: usize, state: StateId) -> Row {
        let mut roles = vec![BTreeSet::new(); self.granularities.len()];
        for (&role, states) in group.iter().zip(resumes) {
            roles[role].clone_from(states);
        }
        if roles[role].is_empty() {
            roles[role].insert(state);
        }
        Row { roles }
    }
}

/// Maximum number of roles in a group, so that a set of them fits in a bit mask.
const MAX_GROUP: usize = 64;

/// Where a role may resume after any role's `worker` failure.
fn granularity(policy: &Policy, role: usize) -> Granularity {
    match policy.modes.get(role).copied().unwrap_or_default() {
        Mode::Restart => Granularity::Start,
        Mode::Stateless => Granularity::Fine,
        Mode::Replay if policy.retention != Retention::Volatile => Granularity::Fine,
        Mode::Replay | Mode::Checkpoint => Granularity::Saved,
    }
}

/// Groups the roles that communicate with each other, directly or indirectly. Groups cannot affect each other.
pub fn groups(image: &Image) -> Vec<Vec<usize>> {
    let mut peers = vec![BTreeSet::new(); image.machines.len()];
    for (role, machine) in image.machines.iter().enumerate() {
        for edge in machine.states.iter().flat_map(|state| &state.edges) {
            let peer = edge.action.peer.index();
            if peer < peers.len() {
                peers[role].insert(peer);
                peers[peer].insert(role);
            }
        }
    }
    let mut seen = vec![false; peers.len()];
    let mut groups = Vec::new();
    for first in 0..peers.len() {
        let mut open = vec![first];
        let mut group = BTreeSet::new();
        while let Some(role) = open.pop() {
            if !std::mem::replace(&mut seen[role], true) {
                group.insert(role);
                open.extend(&peers[role]);
            }
        }
        if !group.is_empty() {
            groups.push(group.into_iter().collect());
        }
    }
    groups
}
