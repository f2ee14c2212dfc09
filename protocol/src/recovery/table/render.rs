//! Renders a recovery table as text and JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use serde::{Serialize, Serializer};

use crate::image::{Image, Machine, RoleId, StateId};
use crate::network::{declared_name, folded};
use crate::recovery::analysis::NamedAnalysis;
use crate::recovery::table::rows::{RecoveryTable, Row};

/// A table with names in place of numbers, as `-o json` prints it.
///
/// Two states of a role can have the same name; their rows are then merged into one that holds for both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NamedTable {
    /// Name of the protocol.
    pub protocol: String,
    /// By role in the order of declaration, then by state.
    pub rows: Vec<NamedRow>,
    /// Roles whose rows would be too large and are omitted. Their failure may affect every role.
    pub too_large: Vec<String>,
    /// Each role's border states, where all roles can resume together, as a map in the order of declaration.
    #[serde(serialize_with = "as_map")]
    pub borders: Vec<(String, Vec<String>)>,
}

/// The worst-case effect of a `worker` failure of `role` in `state`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NamedRow {
    /// The role that fails.
    pub role: String,
    /// The state it fails in.
    pub state: String,
    /// For each role that may roll back, the states where it may resume, as a map in the order of declaration.
    #[serde(serialize_with = "as_map")]
    pub resumes: Vec<(String, Vec<String>)>,
    /// For each of those roles, its deepest rollback, if [`NamedTable::measure`] found one.
    #[serde(serialize_with = "as_map", skip_serializing_if = "Vec::is_empty")]
    pub back_to: Vec<(String, String)>,
    /// The unaffected roles.
    pub untouched: Vec<String>,
}

/// A table with names in place of numbers.
pub fn named_table(table: &RecoveryTable, image: &Image) -> NamedTable {
    let borders = image.role_ids().map(|role| (image.role_name(role).to_owned(), border_names(image, role))).collect();
    let mut named = NamedTable { protocol: image.name.clone(), rows: Vec::new(), too_large: Vec::new(), borders };
    for (role, rows) in image.role_ids().zip(&table.rows) {
        if rows.is_empty() {
            named.too_large.push(image.role_name(role).to_owned());
        }
        named.rows.extend(named_rows(image, role, rows));
    }
    named
}

impl NamedTable {
    /// Adds the depth of each rollback, which a state's name does not show in a looping protocol.
    pub fn measure(&mut self, analysis: &NamedAnalysis) {
        for row in &mut self.rows {
            let role = analysis.roles.iter().find(|role| role.role == row.role);
            let crash = role.and_then(|role| role.states.iter().find(|crash| crash.state == row.state));
            let restarts = crash.map_or(&[][..], |crash| &crash.restarts);
            let worst = |name: &String| restarts.iter().find(|it| it.role == *name).map(|it| it.worst.to_owned());
            row.back_to = row.resumes.iter().filter_map(|(name, _)| Some((name.clone(), worst(name)?))).collect();
        }
    }
}

/// The table as text, one line for each role and state: `failure of A at 3   →   A:3, B:3, C:4        (D, E untouched)`; where it
/// was measured, `A:1|3 (this round)`.
pub fn table_text(named: &NamedTable, image: &Image) -> String {
    let mut text = String::new();
    let by_role: Vec<&[NamedRow]> = named.rows.chunk_by(|one, next| one.role == next.role).collect();
    for alike in by_role.chunk_by(|one, next| one.len() == next.len() && one.iter().zip(*next).all(are_alike)) {
        text.extend(alike[0].iter().map(row_text));
        let others: Vec<&str> = alike[1..].iter().map(|rows| rows[0].role.as_str()).collect();
        if !others.is_empty() {
            let _ = writeln!(text, "failure of {}   →   like that of {}", folded(&others), alike[0][0].role);
        }
    }
    // Without loops nearly every state is a border, so listing them adds nothing.
    if image.machines.iter().any(Machine::has_loop) {
        let borders = named.borders.iter().filter(|(_, states)| !states.is_empty());
        let borders: Vec<String> = borders.map(|(role, states)| format!("{role}:{}", states.join("/"))).collect();
        let _ = writeln!(text, "borders, where all roles can resume together   →   {}", borders.join(", "));
    }
    for role in &named.too_large {
        let _ =
            writeln!(text, "failure of {role}   →   any role in any state        (the protocol is too large to tell)");
    }
    text
}

fn row_text(row: &NamedRow) -> String {
    let back = |role: &String| row.back_to.iter().find(|(name, _)| name == role);
    let resume = |(role, states): &(String, Vec<String>)| {
        let back = back(role).map_or_default(|(_, back)| format!(" ({back})"));
        format!("{role}:{}{back}", states.join("/"))
    };
    let resumes: Vec<String> = row.resumes.iter().map(resume).collect();
    let untouched = if row.untouched.is_empty() {
        String::new()
    } else {
        format!("        ({} untouched)", folded(&row.untouched))
    };
    format!("failure of {} at {}   →   {}{untouched}\n", row.role, row.state, resumes.join(", "))
}

/// Whether the failures of two members of a family roll back the same number of roles in each family, to the same depth.
fn are_alike((one, other): (&NamedRow, &NamedRow)) -> bool {
    fn effects(row: &NamedRow) -> Vec<(&str, Option<&String>)> {
        let back = |role: &String| row.back_to.iter().find(|(name, _)| name == role).map(|(_, back)| back);
        let mut effects: Vec<_> = row.resumes.iter().map(|(role, _)| (declared_name(role), back(role))).collect();
        effects.sort_unstable();
        effects
    }
    declared_name(&one.role) == declared_name(&other.role) && effects(one) == effects(other)
}

fn border_names(image: &Image, role: RoleId) -> Vec<String> {
    let states = image.machines[role.index()].states.iter().filter(|state| state.border && !state.is_final());
    let mut seen = BTreeSet::new();
    states.filter(|state| seen.insert(&state.name)).map(|state| state.name.clone()).collect()
}

/// The rows of one role in state order, with the rows of equally named states merged.
fn named_rows(image: &Image, role: RoleId, rows: &[Row]) -> Vec<NamedRow> {
    let mut names: Vec<&str> = Vec::new();
    let mut united: BTreeMap<&str, Vec<BTreeSet<StateId>>> = BTreeMap::new();
    for (state, row) in (0u32..).map(StateId).zip(rows) {
        let name = state_name(image, role, state);
        let resumes = united.entry(name).or_insert_with(|| {
            names.push(name);
            vec![BTreeSet::new(); image.roles.len()]
        });
        for (all, states) in resumes.iter_mut().zip(&row.roles) {
            all.extend(states);
        }
    }
    let unite = |name: &&str| named_row(image, role, name, &united[name]);
    names.iter().map(unite).collect()
}

fn named_row(image: &Image, role: RoleId, state: &str, resumes: &[BTreeSet<StateId>]) -> NamedRow {
    let mut row = NamedRow {
        role: image.role_name(role).to_owned(),
        state: state.to_owned(),
        resumes: Vec::new(),
        back_to: Vec::new(),
        untouched: Vec::new(),
    };
    for (other, states) in image.role_ids().zip(resumes) {
        let name = image.role_name(other).to_owned();
        if states.is_empty() {
            row.untouched.push(name);
            continue;
        }
        let mut names: Vec<String> = Vec::new();
        for state in states.iter().map(|state| state_name(image, other, *state)) {
            if !names.iter().any(|known| known == state) {
                names.push(state.to_owned());
            }
        }
        row.resumes.push((name, names));
    }
    row
}

fn state_name(image: &Image, role: RoleId, state: StateId) -> &str {
    image.machine(role).and_then(|machine| machine.state(state)).map_or("?", |state| state.name.as_str())
}

fn as_map<S: Serializer>(entries: &[(String, impl Serialize)], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(entries.iter().map(|(role, states)| (role, states)))
}
