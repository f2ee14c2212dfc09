//! Converts an inlined protocol to a drawable graph.

use std::collections::HashMap;

use super::{Arrow, ArrowKind, Columns, Frame, FrameKind, Graph, Interaction, MAX_NESTING, MAX_ROLES, MAX_STEPS, Step};
use crate::code::Code;
use crate::diagnostics::{Diagnostic, Span};
use crate::global::{Global, MessageId, NodeId, NodeKind, Role};
use crate::program::Program;
use crate::syntax::ast::{Block, StatementKind};
use crate::syntax::names::Name;

pub(super) fn graph(program: &Program, global: &Global) -> Result<Graph, Diagnostic> {
    let (roles, columns) = columns(global);
    if roles.len() > MAX_ROLES {
        return Err(too_large(global.span, &format!("has more than {MAX_ROLES} roles")));
    }
    let mut builder = Builder {
        program,
        global,
        columns,
        source_names: loop_names(program),
        loops: Vec::new(),
        borders: Vec::new(),
        patches: Vec::new(),
        pars: 0,
        open: Vec::new(),
        steps_left: MAX_STEPS,
    };
    let (steps, _) = builder.steps(&global.root, 0)?;
    Ok(Graph {
        protocol: program.names.text(global.name).to_owned(),
        explicit: global.explicit,
        roles,
        loops: builder.loops,
        borders: builder.borders,
        patches: builder.patches,
        steps,
    })
}

/// The name of each column, and the column of each role. A member that is folded into the first one has none.
fn columns(global: &Global) -> (Vec<String>, Vec<Option<Role>>) {
    let mut names: Vec<Option<String>> = global.roles.iter().map(|role| Some(role.public.clone())).collect();
    for family in global.families.iter().filter(|family| global.symmetric && family.members.count > 1) {
        family.members.roles().for_each(|member| names[usize::from(member)] = None);
        names[usize::from(family.members.first)] = Some(format!("{}[1..{}]", family.name, family.members.count));
    }
    let mut next = 0..;
    let columns = names.iter().map(|name| name.as_ref().and_then(|_| next.next())).collect();
    (names.into_iter().flatten().collect(), columns)
}

fn too_large(span: Span, how: &str) -> Diagnostic {
    Diagnostic::new(Code::TooLarge, span, format!("the protocol is too large to draw: it {how}"))
        .hint("draw a part of it: a protocol that it calls can be named, an `aux` one too")
}

struct Builder<'a> {
    program: &'a Program,
    global: &'a Global,
    columns: Vec<Option<Role>>,
    source_names: HashMap<Span, Name>,
    /// Names of the loops so far, and whether their heads are borders.
    loops: Vec<String>,
    borders: Vec<bool>,
    patches: Vec<String>,
    /// The number of enclosing `par` blocks. Inside one, a loop head is not a border.
    pars: usize,
    /// The enclosing loops: node, name in the source, index into `loops`.
    open: Vec<(NodeId, Option<Name>, usize)>,
    steps_left: usize,
}

/// Steps, and the roles that take part in them.
type Built = (Vec<Step>, Option<Columns>);

impl Builder<'_> {
    fn steps(&mut self, nodes: &[NodeId], depth: usize) -> Result<Built, Diagnostic> {
        let mut steps = Vec::with_capacity(nodes.len());
        let mut columns = None;
        for &id in nodes {
            if self.is_folded(&self.global.node(id).kind) {
                continue;
            }
            let step = self.step(id, depth)?;
            columns = match &step {
                Step::Arrow(arrow) => joined(columns, Some(Columns::of(arrow.from, arrow.to))),
                Step::Frame(frame) => joined(columns, frame.columns),
                Step::Continue(_) => columns,
            };
            steps.push(step);
        }
        Ok((steps, columns))
    }

    fn is_folded(&self, kind: &NodeKind) -> bool {
        let has_column = |role: Role| self.columns[usize::from(role)].is_some();
        matches!(*kind, NodeKind::Message { from, to, .. } if !has_column(from) || !has_column(to))
    }

    /// Whether a part of a `par` has messages, and all of them are folded.
    fn is_folded_lane(&self, block: &[NodeId]) -> bool {
        let (mut folded, mut drawn) = (false, false);
        self.global.walk(block, &mut |kind| {
            folded |= self.is_folded(kind);
            drawn |= matches!(kind, NodeKind::Message { .. }) && !self.is_folded(kind);
        });
        folded && !drawn
    }

    fn column(&self, role: Role) -> Role {
        self.columns[usize::from(role)].unwrap_or_default()
    }

    fn step(&mut self, id: NodeId, depth: usize) -> Result<Step, Diagnostic> {
        let node = self.global.node(id);
        self.steps_left = self
            .steps_left
            .checked_sub(1)
            .ok_or_else(|| too_large(self.global.span, &format!("has more than {MAX_STEPS} steps once inlined")))?;
        Ok(match &node.kind {
            NodeKind::Message { from, to, message, number, crash } => {
                let kind = if *crash { ArrowKind::Crash } else { ArrowKind::Message };
                self.arrow(kind, *from, *to, Some((*message, *number)))
            }
            NodeKind::Connect { from, to, message, number } => {
                self.arrow(ArrowKind::Connect, *from, *to, Some((*message, *number)))
            }
            NodeKind::Disconnect { left, right } => self.arrow(ArrowKind::Disconnect, *left, *right, None),
            NodeKind::Wrap { from, to } => self.arrow(ArrowKind::Wrap, *from, *to, None),
            NodeKind::Choice { blocks, .. } if self.global.patches.contains_key(&id) => {
                self.patches.push(self.program.names.text(self.global.patches[&id].name).to_owned());
                let drawn = if blocks[1].is_empty() { &blocks[..1] } else { blocks };
                self.frame(FrameKind::Patch(self.patches.len() - 1), id, drawn, depth)?
            }
            NodeKind::Choice { at, blocks } => self.frame(FrameKind::Choice(self.column(*at)), id, blocks, depth)?,
            NodeKind::Par { blocks } => {
                self.pars += 1;
                let drawn: Vec<_> = blocks.iter().filter(|block| !self.is_folded_lane(block)).cloned().collect();
                let frame = self.frame(FrameKind::Par, id, &drawn, depth);
                self.pars -= 1;
                frame?
            }
            NodeKind::Rec { body } => {
                let index = self.open_loop(id, node.span);
                let frame = self.frame(FrameKind::Loop(index), id, std::slice::from_ref(body), depth);
                self.open.pop();
                frame?
            }
            NodeKind::Continue { target } => {
                // Invariant of `Global`: the loop is open.
                let open = self.open.iter().rev().find(|(node, _, _)| node == target);
                Step::Continue(open.map_or(0, |(_, _, index)| *index))
            }
        })
    }

    fn arrow(&self, kind: ArrowKind, from: Role, to: Role, message: Option<(MessageId, u32)>) -> Step {
        let messages = &self.global.messages;
        let interaction = message.map(|(message, number)| Interaction {
            number,
            label: messages.label(message).map_or("", |label| self.program.names.text(label)).to_owned(),
            payload: messages.payload(message).to_vec(),
            quorum: self.global.groups.get(&self.global.interactions[number as usize - 1]).and_then(|it| it.quorum),
        });
        Step::Arrow(Arrow { kind, from: self.column(from), to: self.column(to), interaction })
    }

    fn frame(&mut self, kind: FrameKind, id: NodeId, blocks: &[Vec<NodeId>], depth: usize) -> Result<Step, Diagnostic> {
        if depth >= MAX_NESTING {
            let span = self.global.node(id).span;
            return Err(too_large(span, &format!("nests frames more than {MAX_NESTING} deep once inlined")));
        }
        let mut columns = match kind {
            FrameKind::Choice(at) => Some(Columns::of(at, at)),
            FrameKind::Loop(_) | FrameKind::Par | FrameKind::Patch(_) => None,
        };
        let mut branches = Vec::with_capacity(blocks.len());
        for block in blocks {
            let (steps, inner) = self.steps(block, depth + 1)?;
            columns = joined(columns, inner);
            branches.push(steps);
        }
        let trigger = |block| self.global.triggers.get(&(id, block)).map(|(trigger, _)| trigger.source());
        Ok(Step::Frame(Frame { kind, columns, branches, triggers: (0..blocks.len()).map(trigger).collect() }))
    }

    /// Enters a loop. It is named after its variable or protocol, and numbered if an enclosing loop has the same name.
    fn open_loop(&mut self, id: NodeId, span: Span) -> usize {
        let name = self.source_names.get(&span).copied();
        let text = name.map_or("loop", |name| self.program.names.text(name));
        let around = self.open.iter().filter(|(_, other, _)| *other == name).count();
        let index = self.loops.len();
        self.loops.push(if around == 0 { text.to_owned() } else { format!("{text} ({})", around + 1) });
        self.borders.push(self.pars == 0);
        self.open.push((id, name, index));
        index
    }
}

fn joined(one: Option<Columns>, other: Option<Columns>) -> Option<Columns> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.with(other)),
        (one, other) => one.or(other),
    }
}

/// The names of the loops, keyed by the span that inlining gives them. A `rec` is named after its variable, and
/// recursion through calls after the protocol that calls itself.
fn loop_names(program: &Program) -> HashMap<Span, Name> {
    let mut names = HashMap::new();
    for protocol in program.modules.iter().flat_map(|module| &module.protocols) {
        names.insert(protocol.name.span, protocol.name.name);
        collect(&protocol.body, &mut names);
    }
    names
}

fn collect(block: &Block, names: &mut HashMap<Span, Name>) {
    for statement in block {
        match &statement.kind {
            StatementKind::Rec { variable, body } => {
                names.insert(statement.span, variable.name);
                collect(body, names);
            }
            StatementKind::Each { body, .. } => collect(body, names),
            StatementKind::Do { protocol, .. } => {
                names.extend(protocol.parts.last().map(|part| (statement.span, part.name)));
            }
            StatementKind::Choice { blocks, .. }
            | StatementKind::Par { blocks }
            | StatementKind::Patch { blocks, .. } => {
                for block in blocks {
                    collect(block, names);
                }
            }
            _ => {}
        }
    }
}
