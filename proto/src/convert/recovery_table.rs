//! Converts an app's recovery table, which tells which roles a crash may roll back, to gRPC messages with names in place of numbers.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::revision::RevisionSpec;
use rekindle_model::revision::recovery_table::{RecoveryTable, Rows};
use rekindle_protocol::image::{Direction, RoleId, StateId};
use rekindle_protocol::network::{Network, Participant, declared_name};
use rekindle_protocol::recovery::table::Row;

use crate::v1;

/// The state of a row that holds in every state.
pub const ANY_STATE: &str = "any";

/// For each role or family that may roll back, the states in which it may resume.
type Resumes<'a> = BTreeMap<&'a str, BTreeSet<String>>;

/// The table of a revision and all its workflows.
pub fn of_revision(spec: &RevisionSpec, revision: u64) -> v1::AppRecoveryTable {
    let specs = std::iter::once(spec).chain(spec.workflows.values().map(|workflow| &*workflow.0));
    let rows = specs.flat_map(|spec| rows(spec, &spec.network)).collect();
    v1::AppRecoveryTable { app: spec.app.clone(), revision, stored: spec.recovery_table.is_some(), rows }
}

/// The rows for a session that follows `network`. External roles have none, because they cannot fail.
pub fn rows(spec: &RevisionSpec, network: &Network) -> Vec<v1::AppRecoveryRow> {
    let table = spec.recovery_table_for(network);
    let declared = network.declared();
    let mut rows = Vec::new();
    for &role in declared.iter().filter(|role| !spec.is_external(role)) {
        let members: Vec<_> = network.role_ids().filter(|id| declared_name(network.role_name(*id)) == role).collect();
        for (state, resumes) in states(&table, network, &members) {
            let resumption = |other: &&str| {
                let states = resumes.get(other)?.iter().cloned().collect();
                Some(v1::AppResumption { role: (*other).to_owned(), states })
            };
            let untouched = declared.iter().copied().filter(|other| *other != role && !resumes.contains_key(other));
            rows.push(v1::AppRecoveryRow {
                workflow: spec.workflow.clone(),
                role: role.to_owned(),
                state,
                resumes: declared.iter().filter_map(resumption).collect(),
                untouched: untouched.map(str::to_owned).collect(),
                stays_down: members.iter().any(|id| network.roles[id.index()].may_crash),
            });
        }
    }
    rows
}

fn states<'a>(table: &RecoveryTable, network: &'a Network, members: &[RoleId]) -> Vec<(String, Resumes<'a>)> {
    if let [role] = *members
        && let Rows::ByState(rows) = table.rows(role)
    {
        return merged(network, &network.roles[role.index()], rows);
    }
    let failures = members.iter().filter(|id| *table.rows(**id) != Rows::Alone).map(|id| (*id, None));
    let anywhere = |id| (declared_name(network.role_name(id)), BTreeSet::from([ANY_STATE.to_owned()]));
    vec![(ANY_STATE.to_owned(), table.affected(failures).into_iter().map(anywhere).collect())]
}

/// Merges the rows of equally named states into one that holds for all of them.
fn merged<'a>(network: &'a Network, role: &Participant, rows: &[Row]) -> Vec<(String, Resumes<'a>)> {
    let mut named: Vec<(String, Resumes<'a>)> = Vec::new();
    for (state, row) in (0..).map(StateId).zip(rows) {
        let name = state_name(role, state);
        let at = named.iter().position(|(known, _)| *known == name).unwrap_or(named.len());
        if at == named.len() {
            named.push((name, Resumes::new()));
        }
        for (other, states) in network.roles.iter().zip(&row.roles).filter(|(_, states)| !states.is_empty()) {
            named[at].1.entry(&other.name).or_default().extend(states.iter().map(|state| state_name(other, *state)));
        }
    }
    named
}

/// The role's next actions.
fn state_name(role: &Participant, state: StateId) -> String {
    let actions = role.node(state).edges.iter().map(|edge| match edge.action.direction {
        Direction::Send => format!("send {}", edge.action.label),
        Direction::Receive => format!("receive {}", edge.action.label),
    });
    let actions: Vec<String> = actions.collect();
    if actions.is_empty() { "end".to_owned() } else { actions.join(" or ") }
}
