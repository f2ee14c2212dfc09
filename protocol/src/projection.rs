//! Renders one role's machine as text, JSON or Graphviz.

mod network;

use std::fmt::Write as _;

use serde::{Serialize, Serializer, ser::SerializeStruct};

use crate::code::Code;
use crate::diagnostics::{Diagnostic, Report, listed};
use crate::global::inline::{self, CallBudget};
use crate::global::{Global, MessageId, Role};
use crate::graph::quoted;
use crate::local::determinise::determinise;
use crate::local::minimise::minimise;
use crate::local::{Act, ActKind, Local};
use crate::program::Program;

/// The minimal deterministic machine of one role.
///
/// As JSON it is `{"initial":N,"edges":[[from,"peer!label(T,U)",to],…],"borders":[N,…]}`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Projection {
    /// Name of the protocol.
    pub protocol: String,
    /// Name of the role.
    pub role: String,
    /// The initial state.
    pub initial: u32,
    /// The name of each state: the numbers of its next interactions, or `end`.
    pub states: Vec<String>,
    /// The transitions as (source, event, target), sorted by source.
    pub edges: Vec<(u32, String, u32)>,
    /// The states that are borders of the protocol, ascending.
    pub borders: Vec<u32>,
}

impl Program {
    /// Whether a protocol has families, runtime-taken branches, on-demand roles or patches, and should therefore be displayed as a network.
    pub fn is_extended(&self, protocol: Option<&str>) -> bool {
        let global =
            self.choose(protocol).ok().and_then(|id| inline::inline(self, id, &mut CallBudget::default()).ok());
        global.is_some_and(|global| global.is_extended()) || !self.patches(protocol).is_empty()
    }

    /// Checks a protocol (the only one that is not `aux` if none is named) and projects it to one role.
    pub fn project(&self, protocol: Option<&str>, role: &str) -> Result<Projection, Report> {
        let id = self.choose(protocol)?;
        let mut valid = self.valid(id, &self.sizes)?;
        let (mut machines, global) = (self.machines(&mut valid)?, valid.global);
        let called = |index: &Role| global.public_name(*index) == role;
        // Fall back to the role's name inside the protocol, which may differ from its public one.
        let named = || global.role_ids().find(|index| global.role_name(*index) == role);
        let Some(index) = global.role_ids().find(called).or_else(named) else {
            let roles = listed(global.roles.iter().map(|role| role.public.as_str()));
            let message = format!("`{}` has no role `{role}`", self.names.text(global.name));
            let finding = Diagnostic::new(Code::UnknownRole, global.span, message);
            return Err(self.report(vec![finding.hint(format!("its roles are {roles}"))]));
        };
        let local = machines.swap_remove(usize::from(index));
        let local = Self::deterministic(&global, index, local).map_err(|finding| self.report(vec![finding]))?;
        Ok(self.projection(&global, index, &local))
    }

    /// The minimal deterministic machine of a role.
    pub(crate) fn deterministic(global: &Global, role: Role, local: Local) -> Result<Local, Diagnostic> {
        let local = determinise(local).map_err(|_| Self::too_many_states(global, role))?;
        Ok(minimise(&local))
    }

    fn projection(&self, global: &Global, role: Role, local: &Local) -> Projection {
        let mut edges = Vec::new();
        for (from, state) in (0u32..).zip(&local.states) {
            edges.extend(state.moves.iter().map(|step| (from, self.event_text(global, step.act), step.to)));
        }
        Projection {
            protocol: self.names.text(global.name).to_owned(),
            role: global.public_name(role).to_owned(),
            initial: local.initial,
            states: local.states.iter().map(|state| crate::compile::state_name(&state.numbers)).collect(),
            edges,
            borders: (0u32..).zip(&local.states).filter(|(_, state)| state.border).map(|(number, _)| number).collect(),
        }
    }

    /// `peer!label(T,U)`
    fn event_text(&self, global: &Global, act: Act) -> String {
        let peer = global.public_name(act.peer);
        let sign = act.kind.sign();
        match act.kind {
            ActKind::Disconnect | ActKind::WrapClient | ActKind::WrapServer => format!("{peer}{sign}"),
            _ => format!("{peer}{sign}{}", self.compact_message(global, act.message)),
        }
    }

    fn compact_message(&self, global: &Global, message: MessageId) -> String {
        let label = global.messages.label(message).map_or("", |label| self.names.text(label));
        format!("{label}({})", global.messages.payload(message).join(","))
    }
}

impl Projection {
    /// A line for each state and each event.
    pub fn to_text(&self) -> String {
        let mut out = format!("{} at {}\n", self.protocol, self.role);
        let mut edges = self.edges.iter().peekable();
        for (state, name) in (0u32..).zip(&self.states) {
            let start = if state == self.initial { " (start)" } else { "" };
            let border = if self.borders.contains(&state) { " (border)" } else { "" };
            let name = if name.is_empty() { String::new() } else { format!(" [{name}]") };
            let _ = writeln!(out, "{state}{name}{start}{border}");
            while let Some((_, event, to)) = edges.next_if(|(from, _, _)| *from == state) {
                let _ = writeln!(out, "  {event} -> {to}");
            }
        }
        out
    }

    /// A Graphviz digraph.
    pub fn to_dot(&self) -> String {
        let name = quoted(&format!("{}@{}", self.protocol, self.role));
        let mut out = format!("digraph {name} {{\n  rankdir=LR;\n  start [shape=point];\n");
        for (state, name) in (0u32..).zip(&self.states) {
            let shape = if name == "end" { "doublecircle" } else { "circle" };
            let border = if self.borders.contains(&state) { ", style=bold" } else { "" };
            let _ = writeln!(out, "  {state} [shape={shape}, label={}{border}];", quoted(name));
        }
        let _ = writeln!(out, "  start -> {};", self.initial);
        for (from, event, to) in &self.edges {
            let _ = writeln!(out, "  {from} -> {to} [label={}];", quoted(event));
        }
        out.push_str("}\n");
        out
    }
}

impl Serialize for Projection {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_struct("Projection", 3)?;
        object.serialize_field("initial", &self.initial)?;
        object.serialize_field("edges", &self.edges)?;
        object.serialize_field("borders", &self.borders)?;
        object.end()
    }
}
