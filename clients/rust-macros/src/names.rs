//! Chooses the Rust names that `protocol!` gives to a protocol's states and messages.
//!
//! A name comes from a loop's label or from the state's own messages, never from a position in the protocol. An edit elsewhere
//! changes it only by adding a state with the same messages.

use std::collections::BTreeSet;

use proc_macro2::{Ident, Span};
use rekindle_protocol::codegen::names::{Names, pascal};
use rekindle_protocol::image::Direction;

use crate::machine::{Machine, Move, State};

/// A longer list of alternatives ends with `OrOther`.
const MAX_ALTERNATIVES: usize = 4;

/// The names that the generated code needs in the module of a role.
const RESERVED: [&str; 6] = ["Start", "Entry", "Joined", "Saved", "Rival", "Outcome"];

/// Hands out distinct identifiers.
#[derive(Default)]
pub(crate) struct Namespace(Names);

impl Namespace {
    pub(crate) fn of_role() -> Self {
        let mut namespace = Namespace::default();
        for name in RESERVED {
            namespace.claim(name);
        }
        namespace
    }

    pub(crate) fn claim(&mut self, name: &str) -> Ident {
        Ident::new(&self.0.claim(&identifier(name).to_string()), Span::call_site())
    }
}

/// Adds an underscore before a leading digit, or after a keyword.
pub(crate) fn identifier(name: &str) -> Ident {
    let mut name = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
    if name.starts_with(|letter: char| letter.is_ascii_digit()) {
        name.insert(0, '_');
    } else if name == "gen" || syn::parse_str::<Ident>(&name).is_err() {
        name.push('_');
    }
    Ident::new(&name, Span::call_site())
}

/// The name of each state. Equal names get the messages that lead to them, and a number if that is not enough.
pub(crate) fn states(machine: &Machine, namespace: &mut Namespace) -> Vec<Ident> {
    let plain: Vec<String> = machine.states.iter().map(state).collect();
    let distinct = plain.iter().enumerate().map(|(id, name)| {
        if id == 0 || plain.iter().filter(|other| *other == name).count() == 1 {
            return namespace.claim(name);
        }
        let incoming = machine.states.iter().flat_map(|state| &state.moves).filter(|step| step.to == Some(id));
        namespace.claim(&format!("{name}After{}", alternatives(incoming.map(|step| &step.message.label))))
    });
    distinct.collect()
}

/// `Round`, `SendChargeToBank` or `ReceiveDeclinedOrPaidFromBank`.
fn state(state: &State) -> String {
    if let Some(label) = state.loops.first() {
        return pascal(label);
    }
    if let Some((on, _)) = state.patch() {
        return format!("Patch{}", pascal(&on.message.label));
    }
    let mut parts = Vec::new();
    for (direction, verb) in [(Direction::Send, "Send"), (Direction::Receive, "Receive")] {
        let moves = state.moves(direction);
        if !moves.is_empty() {
            let labels = alternatives(moves.iter().map(|step| &step.message.label));
            let peers = alternatives(moves.iter().map(|step| &step.message.peer));
            parts.push(format!("{verb}{labels}{}{peers}", preposition(direction)));
        }
    }
    if parts.is_empty() { "Idle".to_owned() } else { parts.join("Or") }
}

/// The names that a state gives the enum of its messages: `AtStart`, `AtRound` or `AfterCharge`. No branch of the state affects them.
pub(crate) fn places(machine: &Machine, id: usize) -> BTreeSet<String> {
    let mut names: BTreeSet<_> = machine.states[id].loops.iter().map(|label| format!("At{}", pascal(label))).collect();
    if id == 0 {
        names.insert("AtStart".to_owned());
    }
    let incoming = machine.states.iter().flat_map(|state| &state.moves).filter(|step| step.to == Some(id));
    names.extend(incoming.map(|step| format!("After{}", pascal(&step.message.label))));
    names
}

/// `Paid`, or `PaidFromBank` if another of the moves has the same label.
pub(crate) fn message(step: &Move, moves: &[&Move]) -> String {
    let own = &step.message;
    if moves.iter().filter(|other| other.message.label == own.label).count() == 1 {
        return pascal(&own.label);
    }
    format!("{}{}{}", pascal(&own.label), preposition(own.direction), pascal(&own.peer))
}

/// `DeclinedOrPaid`, in alphabetical order.
pub(crate) fn alternatives<'a>(names: impl Iterator<Item = &'a String>) -> String {
    let names: BTreeSet<String> = names.map(|name| pascal(name)).collect();
    let names = Vec::from_iter(names);
    if names.len() > MAX_ALTERNATIVES { format!("{}OrOther", names[0]) } else { names.join("Or") }
}

fn preposition(direction: Direction) -> &'static str {
    match direction {
        Direction::Send => "To",
        Direction::Receive => "From",
    }
}
