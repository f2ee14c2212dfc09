//! The recovery table's types, and the policy for which a table is computed.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::image::{RoleId, StateId};
use crate::recovery::policy::{Mode, Retention};

/// For each role and each state of its machine, the worst-case effect of a `worker` failure there on every role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryTable {
    /// `rows[role][state]`. A role whose rows would be too large has none, and its failure may affect every role.
    pub rows: Vec<Vec<Row>>,
}

/// One row of the table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// For each role, the states in which it may have to resume; empty if it is unaffected.
    pub roles: Vec<BTreeSet<StateId>>,
}

impl Row {
    /// The number of entries that the row counts towards [`MAX_ENTRIES`](crate::recovery::table::MAX_ENTRIES).
    pub(super) fn entries(&self) -> usize {
        self.roles.iter().map(|states| states.len() + 1).sum()
    }

    /// The roles that this row names, in order.
    pub fn named(&self) -> impl Iterator<Item = RoleId> + '_ {
        (0u16..).zip(&self.roles).filter(|(_, states)| !states.is_empty()).map(|(role, _)| RoleId(role))
    }
}

/// The deployment settings for which a table is computed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// How messages are retained.
    pub retention: Retention,
    /// The mode of each role, in the order of [`Image::roles`](crate::image::Image::roles). A missing one counts as `restart`.
    pub modes: Vec<Mode>,
}

impl RecoveryTable {
    /// The row for a failure of `role` in `state`; `None` if the table has no such row, and every role may be affected.
    pub fn row(&self, role: RoleId, state: StateId) -> Option<&Row> {
        self.rows.get(role.index())?.get(state.index())
    }
}
