//! Computes the recovery table of an app: the roles that each failure may roll back. The nodes check agents' recoveries against it.
//!
//! The leader computes it before it proposes a revision, so `apply` does not depend on the analysis. A session whose protocol has no
//! stored table, because of its sizes or the age of its revision, uses [`RecoveryTable::coarse`].
//!
//! A *coarse* row holds in every state, and has each role that the failed role's messages can reach. Rows are coarse
//! for a protocol with parallel lanes, with more than 256 states in all roles together, with families, or with `crash`
//! branches: a role that stays down first returns to the stable line, so even a deterministic one can roll back its
//! receivers. A session with other family sizes derives its rows from the protocol at those sizes.
//!
//! Invariant: the recovery line for the failure of some roles moves only roles in the union of their rows, whichever checkpoints exist.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rekindle_protocol::image::{Direction, Image, Machine, RoleId, State, StateId};
use rekindle_protocol::network::{Network, Node, Participant, declared_name};
use rekindle_protocol::recovery::policy::{Mode, Retention};
use rekindle_protocol::recovery::table::{self, Row};
use serde::{Deserialize, Serialize};

use super::{Policy, RevisionSpec, Workflow};

/// A protocol whose roles have more states in total gets coarse rows. Rows by state grow with the square of this number.
const MAX_STATES: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryTable {
    /// By role.
    rows: Vec<Rows>,
    /// By role, the roles to which it ever sends. Empty if no role can start a rollback.
    receivers: Vec<BTreeSet<RoleId>>,
    /// The roles that a failure or a differing replay can roll back.
    intents: BTreeSet<RoleId>,
}

/// The rows for the failures of one role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rows {
    /// No other role is affected.
    Alone,
    /// One row for each node of the role's machine.
    ByState(Vec<Row>),
    /// In every state, the roles that its messages reach, directly or through others.
    Reachable,
}

impl Policy {
    /// The policy of a role or a member, given those of the roles and families that do not use the default.
    pub fn of(policies: &BTreeMap<String, Policy>, role: &str) -> Self {
        policies.get(declared_name(role)).copied().unwrap_or_default()
    }

    /// The mode in which the role recovers from a failure.
    pub fn mode(self) -> Mode {
        match self {
            Policy::Replay | Policy::ReplayOrRollBack => Mode::Replay,
            Policy::Checkpoint => Mode::Checkpoint,
        }
    }
}

impl RecoveryTable {
    /// The table with rows by state, if the protocol allows that analysis. It may take a fraction of a second.
    pub fn analysed(network: &Network, policies: &BTreeMap<String, Policy>) -> Self {
        let mut table = RecoveryTable::coarse(network, policies);
        let Some(image) = table.rows.contains(&Rows::Reachable).then(|| image_of(network)).flatten() else {
            return table;
        };
        let modes = image.roles.iter().map(|role| Policy::of(policies, role).mode()).collect();
        let exact = table::recovery_table(&image, &table::Policy { retention: Retention::Retained, modes });
        for (rows, by_state) in table.rows.iter_mut().zip(exact.rows) {
            if *rows == Rows::Reachable && !by_state.is_empty() {
                *rows = Rows::ByState(by_state);
            }
        }
        table.find_intents(network, policies);
        table
    }

    /// The table by reachability alone, in linear time. `apply` calls it, so a change of its result needs a feature level.
    pub fn coarse(network: &Network, policies: &BTreeMap<String, Policy>) -> Self {
        let rows = network.roles.iter().map(|role| match Policy::of(policies, &role.name) {
            Policy::Replay | Policy::ReplayOrRollBack => Rows::Alone,
            Policy::Checkpoint => Rows::Reachable,
        });
        let receivers = if policies.is_empty() { Vec::new() } else { network.roles.iter().map(receivers).collect() };
        let mut table = RecoveryTable { rows: rows.collect(), receivers, intents: BTreeSet::new() };
        table.find_intents(network, policies);
        // A role that stays down first returns to the stable line, which may undo its sends.
        for ((id, role), rows) in network.role_ids().zip(&network.roles).zip(&mut table.rows) {
            if role.may_crash && table.intents.contains(&id) {
                *rows = Rows::Reachable;
            }
        }
        table
    }

    fn find_intents(&mut self, network: &Network, policies: &BTreeMap<String, Policy>) {
        let with = |policy| network.role_ids().filter(move |id| Policy::of(policies, network.role_name(*id)) == policy);
        let mut intents = self.affected(with(Policy::Checkpoint).map(|role| (role, None)));
        // A replay can differ anywhere, so it has no row.
        intents.extend(self.reachable(with(Policy::ReplayOrRollBack).collect()));
        self.intents = intents;
    }

    pub fn rows(&self, role: RoleId) -> &Rows {
        self.rows.get(role.index()).unwrap_or(&Rows::Reachable)
    }

    /// Whether the role must record each effect before it starts, because a rollback that no operator has requested can pass it.
    pub fn records_intents(&self, role: RoleId) -> bool {
        self.intents.contains(&role)
    }

    /// The union of the rows of these roles, each at a state or, with `None`, at every state. It includes the roles themselves.
    pub fn affected(&self, failures: impl IntoIterator<Item = (RoleId, Option<StateId>)>) -> BTreeSet<RoleId> {
        let mut affected = BTreeSet::new();
        let mut sources = Vec::new();
        for (role, state) in failures {
            affected.insert(role);
            match self.rows(role) {
                Rows::Alone => {}
                Rows::Reachable => sources.push(role),
                Rows::ByState(rows) => match state.and_then(|state| rows.get(state.index())) {
                    Some(row) => affected.extend(row.named()),
                    None => affected.extend(rows.iter().flat_map(Row::named)),
                },
            }
        }
        affected.extend(self.reachable(sources));
        affected
    }

    fn reachable(&self, mut open: Vec<RoleId>) -> BTreeSet<RoleId> {
        let mut reached: BTreeSet<RoleId> = open.iter().copied().collect();
        while let Some(role) = open.pop() {
            let peers = self.receivers.get(role.index()).into_iter().flatten();
            open.extend(peers.filter(|peer| reached.insert(**peer)));
        }
        reached
    }
}

fn receivers(role: &Participant) -> BTreeSet<RoleId> {
    let actions = role.nodes.iter().flat_map(|node| &node.edges).map(|edge| &edge.action);
    actions.filter(|action| action.direction == Direction::Send).map(|action| action.peer).collect()
}

/// The network as plain state machines with the same state ids. `None` if it is too large, or has families, forks or `crash` branches.
fn image_of(network: &Network) -> Option<Image> {
    let is_plain = |role: &Participant| !role.may_crash && role.nodes.iter().all(|node| node.forks.is_empty());
    let states: usize = network.roles.iter().map(|role| role.nodes.len()).sum();
    if states > MAX_STATES || !network.families.is_empty() || !network.roles.iter().all(is_plain) {
        return None;
    }
    let state = |node: &Node| State { name: String::new(), edges: node.edges.clone(), border: false };
    let machine =
        |role: &Participant| Machine { initial: role.initial, states: role.nodes.iter().map(state).collect() };
    Some(Image {
        name: network.name.clone(),
        roles: network.roles.iter().map(|role| role.name.clone()).collect(),
        machines: network.roles.iter().map(machine).collect(),
    })
}

impl RevisionSpec {
    /// Adds its recovery table, and that of each workflow.
    #[must_use]
    pub fn with_recovery_tables(mut self) -> Self {
        self.recovery_table = Some(RecoveryTable::analysed(&self.network, &self.policies));
        for Workflow(spec) in self.workflows.values_mut() {
            *spec = Arc::new(RevisionSpec::clone(spec).with_recovery_tables());
        }
        self
    }

    /// The table for a session that follows `network`. Other sizes can have other channels, so the stored table does not cover them.
    pub fn recovery_table_for(&self, network: &Network) -> Cow<'_, RecoveryTable> {
        match &self.recovery_table {
            Some(table) if std::ptr::eq(network, &raw const *self.network) || *network == *self.network => {
                Cow::Borrowed(table)
            }
            _ => Cow::Owned(RecoveryTable::coarse(network, &self.policies)),
        }
    }
}
