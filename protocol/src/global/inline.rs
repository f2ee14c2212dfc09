//! Inlining: replaces each `do` with the body of the called protocol, substituting its arguments.
//!
//! A recursive call with the same roles and arguments becomes a `continue`, so inlining terminates. A call with
//! different roles is inlined again.

mod families;
mod patches;

use std::collections::{HashMap, HashSet};

use super::messages::{MessageId, PayloadType, TypeKey};
use super::sizes::{Members, Roster, Sizing};
use super::{Feature, Global, Node, NodeId, NodeKind, crashes};
use crate::code::Code;
use crate::diagnostics::{Diagnostic, Severity, Span};
use crate::network::Trigger;
use crate::program::{DeclarationId, Participation, Program, ProtocolId};
use crate::syntax::ast::{
    Argument, Block, Message, ParameterKind, Payload, QName, RoleArgument, RoleReference, Statement, StatementKind,
};
use crate::syntax::names::Name;

/// How deep blocks and calls may be nested once inlined.
pub(crate) const MAX_DEPTH: usize = 400;

/// How many constructs an inlined protocol may have.
pub(crate) const MAX_NODES: usize = 1_000_000;

/// How many roles a protocol may have: most checks take a step for each role and construct.
pub const MAX_ROLES: usize = 1_024;

/// How many steps it may take to inline all calls of one file: a step for each construct, role, argument and payload type.
pub(crate) const MAX_CALL_STEPS: usize = 4_000_000;

/// The remaining steps out of [`MAX_CALL_STEPS`] for the protocols of a file. A protocol's own body is free, since it
/// is bounded by the length of the text.
pub(crate) struct CallBudget {
    steps: usize,
}

impl Default for CallBudget {
    fn default() -> Self {
        CallBudget { steps: MAX_CALL_STEPS }
    }
}

/// Inlines a protocol of `program`, at the sizes that the program has been given.
pub(crate) fn inline(program: &Program, id: ProtocolId, budget: &mut CallBudget) -> Result<Global, Diagnostic> {
    expand(program, id, Sizing::exact(&program.sizes), budget)
}

/// Inlines a protocol of `program`, and expands its families.
pub(crate) fn expand(
    program: &Program,
    id: ProtocolId,
    sizing: Sizing<'_>,
    budget: &mut CallBudget,
) -> Result<Global, Diagnostic> {
    let protocol = program.protocol(id);
    let absent = Participation::absent(program, id);
    let Roster { roles, reliable, families, declared } = sizing.roster(program, protocol, &absent)?;
    let global = Global {
        name: protocol.name.name,
        span: protocol.name.span,
        explicit: protocol.explicit,
        roles,
        reliable,
        families,
        symmetric: true,
        ..Global::default()
    };
    let (calls, continued, capped) = (HashMap::new(), HashSet::new(), sizing.cap.is_some());
    let mut inliner =
        Inliner { program, global, calls, continued, inner_loops: HashMap::new(), depth: 0, parts: 0, capped, budget };
    for (role, _) in protocol.roles.iter().zip(&declared).filter(|(_, members)| members.count > 0) {
        let family = role.size.map(|_| role.name.span);
        for (feature, span) in
            [(Feature::Reliable, role.reliable), (Feature::OnDemand, role.on_demand), (Feature::Family, family)]
        {
            if let Some(span) = span {
                inliner.feature(feature, span);
            }
        }
    }
    if protocol.explicit {
        inliner.feature(Feature::Connections, protocol.name.span);
    }
    let mut root = Vec::new();
    inliner.call(&Call { protocol: id, roles: declared, arguments: Vec::new() }, protocol.name.span, &mut root)?;
    inliner.global.root = root;
    super::externals::adapt(program, protocol, &mut inliner.global);
    crashes::mark(program, &mut inliner.global);
    Ok(inliner.global)
}

/// The argument that a `do` passes for a parameter.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Value {
    Message(MessageId),
    Type(PayloadType),
}

/// A call that is being inlined. A recursive call to it becomes a `continue`.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Call {
    protocol: ProtocolId,
    roles: Vec<Members>,
    arguments: Vec<Value>,
}

/// The name bindings of one call.
struct Frame {
    module: usize,
    roles: HashMap<Name, Members>,
    variables: Vec<families::Variable>,
    parameters: HashMap<Name, Value>,
    loops: Vec<(Name, NodeId)>,
}

struct Inliner<'a> {
    program: &'a Program,
    budget: &'a mut CallBudget,
    global: Global,
    /// Calls in progress, each with its loop.
    calls: HashMap<Call, NodeId>,
    /// Loops that are the target of a `continue`.
    continued: HashSet<NodeId>,
    /// The names of the loops that are in a `par` or a `foreach`.
    inner_loops: HashMap<NodeId, Name>,
    depth: usize,
    /// How many `par` and `foreach` enclose the current place.
    parts: usize,
    /// The families are capped below their declared sizes.
    capped: bool,
}

type Inlined<T> = Result<T, Diagnostic>;

impl Inliner<'_> {
    fn call(&mut self, call: &Call, span: Span, out: &mut Vec<NodeId>) -> Inlined<()> {
        let Some((mut frame, node)) = self.open(call, span, out)? else { return Ok(()) };
        let protocol = self.program.protocol(call.protocol);
        let body = self.block(&mut frame, &protocol.body)?;
        self.calls.remove(call);
        self.close((node, protocol.name.name), body, out);
        self.depth -= 1;
        Ok(())
    }

    /// Opens a call as a new loop. If the same call is already in progress, emits a `continue` instead and returns `None`.
    fn open(&mut self, call: &Call, span: Span, out: &mut Vec<NodeId>) -> Inlined<Option<(Box<Frame>, NodeId)>> {
        if let Some(&target) = self.calls.get(call) {
            self.continued.insert(target);
            out.push(self.push(NodeKind::Continue { target }, span)?);
            return Ok(None);
        }
        self.enter(span)?;
        let protocol = self.program.protocol(call.protocol);
        let mut frame = Frame {
            module: call.protocol.module,
            roles: protocol.roles.iter().zip(&call.roles).map(|(role, actual)| (role.name.name, *actual)).collect(),
            variables: self.sizes(protocol, &call.roles, span)?,
            parameters: HashMap::new(),
            loops: Vec::new(),
        };
        for (parameter, value) in protocol.parameters.iter().zip(&call.arguments) {
            frame.parameters.insert(parameter.name.name, value.clone());
        }
        let node = self.push(NodeKind::Rec { body: Vec::new() }, span)?;
        self.calls.insert(call.clone(), node);
        Ok(Some((Box::new(frame), node)))
    }

    /// Closes a loop. If no `continue` targets it, its body replaces it.
    fn close(&mut self, (node, name): (NodeId, Name), inner: Vec<NodeId>, out: &mut Vec<NodeId>) {
        if !self.continued.contains(&node) {
            out.extend(inner);
            return;
        }
        if let NodeKind::Rec { body } = &mut self.global.nodes[node as usize].kind {
            *body = inner;
        }
        if self.parts == 0 {
            self.global.loops.insert(node, name);
        } else {
            self.inner_loops.insert(node, name);
        }
        out.push(node);
    }

    fn enter(&mut self, span: Span) -> Inlined<()> {
        if self.depth >= MAX_DEPTH {
            let message = format!("blocks and calls are nested more than {MAX_DEPTH} deep once inlined");
            let finding = Diagnostic::new(Code::TooDeep, span, message);
            return Err(finding.hint("call with the same roles and arguments, so that the call becomes a loop"));
        }
        self.depth += 1;
        Ok(())
    }

    fn push(&mut self, kind: NodeKind, span: Span) -> Inlined<NodeId> {
        if self.global.nodes.len() >= MAX_NODES {
            let message = format!("the protocol has more than {MAX_NODES} interactions once inlined");
            let finding = Diagnostic::new(Code::TooLarge, span, message).label("while inlining this");
            return Err(finding.hint("each call adds all its interactions: call less often, or use a loop"));
        }
        self.spend(1, span)?;
        let id = NodeId::try_from(self.global.nodes.len()).unwrap_or(NodeId::MAX);
        self.global.nodes.push(Node { kind, span });
        Ok(id)
    }

    /// Takes steps from the budget, if a call is being inlined.
    fn spend(&mut self, steps: usize, span: Span) -> Inlined<()> {
        // The outermost protocol is the first one in progress.
        if self.calls.len() < 2 { Ok(()) } else { self.charge(steps, span) }
    }

    fn charge(&mut self, steps: usize, span: Span) -> Inlined<()> {
        let Some(left) = self.budget.steps.checked_sub(steps) else {
            let message = format!("the calls of this file take more than {MAX_CALL_STEPS} steps to inline");
            let finding = Diagnostic::new(Code::TooLarge, span, message).label("while inlining this");
            return Err(finding.hint("each call adds all its interactions: call less often, or use several files"));
        };
        self.budget.steps = left;
        Ok(())
    }

    fn feature(&mut self, feature: Feature, span: Span) {
        if !self.global.features.iter().any(|(known, _)| *known == feature) {
            self.global.features.push((feature, span));
        }
    }

    fn block(&mut self, frame: &mut Frame, block: &Block) -> Inlined<Vec<NodeId>> {
        let mut out = Vec::new();
        for statement in block {
            self.statement(frame, statement, &mut out)?;
        }
        Ok(out)
    }

    fn nested(&mut self, frame: &mut Frame, block: &Block, span: Span) -> Inlined<Vec<NodeId>> {
        self.enter(span)?;
        let out = self.block(frame, block);
        self.depth -= 1;
        out
    }

    /// A copy of the block of a `foreach` or a `par i in`.
    fn part(&mut self, frame: &mut Frame, block: &Block, span: Span) -> Inlined<Vec<NodeId>> {
        self.parts += 1;
        let out = self.nested(frame, block, span);
        self.parts -= 1;
        out
    }

    fn parts(&mut self, frame: &mut Frame, blocks: &[Block], span: Span) -> Inlined<Vec<Vec<NodeId>>> {
        self.feature(Feature::Par, span);
        self.parts += 1;
        let parts = self.branches(frame, blocks, span);
        self.parts -= 1;
        parts
    }

    fn par(&mut self, mut blocks: Vec<Vec<NodeId>>, span: Span, out: &mut Vec<NodeId>) -> Inlined<()> {
        self.feature(Feature::Par, span);
        blocks.retain(|block| !block.is_empty());
        let name_of = |block: &Vec<NodeId>| self.inner_loops.get(&block[0]).copied().filter(|_| block.len() == 1);
        let Some(first) = blocks.first().map(name_of) else { return Ok(()) };
        let name = first.filter(|_| self.parts == 0 && blocks.iter().all(|block| name_of(block) == first));
        let node = self.push(NodeKind::Par { blocks }, span)?;
        self.global.loops.extend(name.map(|name| (node, name)));
        out.push(node);
        Ok(())
    }

    fn branches(&mut self, frame: &mut Frame, blocks: &[Block], span: Span) -> Inlined<Vec<Vec<NodeId>>> {
        let mut branches = Vec::with_capacity(blocks.len());
        for block in blocks {
            branches.push(self.nested(frame, block, span)?);
        }
        Ok(branches)
    }

    fn choice(
        &mut self,
        frame: &Frame,
        (chooser, span): (&RoleReference, Span),
        opens: &[Span],
        triggers: &[Option<(Trigger, Span)>],
        mut branches: Vec<Vec<NodeId>>,
        out: &mut Vec<NodeId>,
    ) -> Inlined<()> {
        let triggers = triggers.iter().zip(&branches);
        if let Some((Some((_, span)), _)) = triggers.clone().find(|(it, branch)| it.is_some() && branch.is_empty()) {
            let finding = Diagnostic::new(Code::RuntimeBranch, *span, "the runtime cannot take an empty branch");
            let role = self.program.text_at(chooser.span);
            return Err(finding.hint(format!("begin it with a message from `{role}`")));
        }
        let triggers: Vec<_> = triggers.filter(|(_, branch)| !branch.is_empty()).map(|(it, _)| it).collect();
        if branches.iter().any(Vec::is_empty) {
            self.warn_of_empty(chooser, span, opens, &branches);
            branches.retain(|branch| !branch.is_empty());
        }
        if !branches.is_empty() {
            let at = self.members(frame, chooser)?.first;
            let node = self.push(NodeKind::Choice { at, blocks: branches }, span)?;
            for (block, trigger) in triggers.into_iter().enumerate() {
                let Some(trigger) = trigger else { continue };
                self.feature(Feature::Trigger, trigger.1);
                self.global.triggers.insert((node, block), trigger.clone());
            }
            out.push(node);
        }
        Ok(())
    }

    /// Warns that empty branches are dropped.
    fn warn_of_empty(&mut self, chooser: &RoleReference, span: Span, opens: &[Span], branches: &[Vec<NodeId>]) {
        let role = self.program.text_at(chooser.span);
        let warning = |span: Span, message: String| {
            Diagnostic::new(Code::EmptyBranch, span, message)
                .severity(Severity::Warning)
                .hint(format!("let `{role}` send a message in it to each role that must know"))
        };
        if branches.iter().all(Vec::is_empty) {
            let message = "nothing happens in any branch of this choice: it is ignored".to_owned();
            self.global.warnings.push(warning(span, message));
            return;
        }
        for (open, _) in opens.iter().zip(branches).filter(|(_, branch)| branch.is_empty()) {
            let message = format!("this branch is empty and is ignored: `{role}` always takes another one");
            let warning =
                warning(*open, message).label("nothing is sent here, so no role could tell that it was taken");
            self.global.warnings.push(warning);
        }
    }

    /// Inlines compound statements. Separate from the simple ones, to keep the stack frames of the recursion small.
    fn statement(&mut self, frame: &mut Frame, statement: &Statement, out: &mut Vec<NodeId>) -> Inlined<()> {
        let span = statement.span;
        match &statement.kind {
            StatementKind::Choice { at, blocks, opens, triggers } => self
                .branches(frame, blocks, span)
                .and_then(|branches| self.patched_choice(frame, (at, span), (blocks, opens, triggers), branches, out)),
            StatementKind::Patch { name, blocks } => self.patch(frame, *name, (blocks, span), out),
            StatementKind::Par { blocks } => {
                self.parts(frame, blocks, span).and_then(|parts| self.par(parts, span, out))
            }
            StatementKind::Each { parallel: true, variable, range, body } => {
                self.copies(frame, (true, *variable, range), (body, span)).and_then(|lanes| self.par(lanes, span, out))
            }
            StatementKind::Each { parallel: false, variable, range, body } => {
                self.copies(frame, (false, *variable, range), (body, span)).map(|copies| out.extend(copies.concat()))
            }
            StatementKind::Rec { variable, body } => self.rec(frame, variable.name, (body, span), out),
            StatementKind::Do { protocol, arguments, roles } => {
                match self.prepared(frame, span, protocol, arguments, roles) {
                    Ok(Some(call)) => self.call(&call, span, out),
                    other => other.map(drop),
                }
            }
            StatementKind::Message { .. }
            | StatementKind::Connect { .. }
            | StatementKind::Disconnect { .. }
            | StatementKind::Wrap { .. }
            | StatementKind::Continue { .. } => self.simple(frame, statement, out),
        }
    }

    fn rec(
        &mut self,
        frame: &mut Frame,
        name: Name,
        (body, span): (&Block, Span),
        out: &mut Vec<NodeId>,
    ) -> Inlined<()> {
        let node = self.push(NodeKind::Rec { body: Vec::new() }, span)?;
        frame.loops.push((name, node));
        let body = self.nested(frame, body, span)?;
        frame.loops.pop();
        self.close((node, name), body, out);
        Ok(())
    }

    /// Resolves the protocol, roles and arguments of a `do`.
    fn prepared(
        &mut self,
        frame: &Frame,
        span: Span,
        protocol: &QName,
        arguments: &[Argument],
        roles: &[RoleArgument],
    ) -> Inlined<Option<Call>> {
        let scopes = &self.program.scopes;
        let Some(called) = scopes[frame.module].protocol(frame.module, scopes, protocol) else { return Ok(None) };
        let inner = arguments.iter().map(|argument| match argument {
            Argument::Message(message) => 1 + weight(message),
            Argument::Name(name) => name.parts.len(),
        });
        self.spend(protocol.parts.len() + roles.len() + inner.sum::<usize>(), span)?;
        let roles = self.in_order(frame, called, roles)?;
        let arguments = self.arguments(frame, called, arguments);
        Ok(Some(Call { protocol: called, roles, arguments }))
    }

    /// The roles that a `do` passes, in the order in which the called protocol declares its roles.
    fn in_order(&mut self, frame: &Frame, called: ProtocolId, arguments: &[RoleArgument]) -> Inlined<Vec<Members>> {
        let called = self.program.protocol(called);
        let mut roles = vec![Members::default(); called.roles.len()];
        // Name resolution has already checked roles without an index for duplicates.
        let indexed = arguments.iter().any(|argument| argument.role.index.is_some());
        let mut passed = HashSet::new();
        for (at, argument) in arguments.iter().enumerate() {
            let members = self.members(frame, &argument.role)?;
            if indexed && let Some(twice) = members.roles().find(|role| !passed.insert(*role)) {
                let name = &self.global.roles[usize::from(twice)].name;
                let message = format!("`{name}` plays two roles of the called protocol");
                let finding = Diagnostic::new(Code::RoleArguments, argument.role.span, message);
                return Err(finding.hint("pass different members, or use a larger size"));
            }
            if let Some(place) = called.place(at, argument) {
                roles[place] = members;
            }
        }
        Ok(roles)
    }

    fn simple(&mut self, frame: &Frame, statement: &Statement, out: &mut Vec<NodeId>) -> Inlined<()> {
        let span = statement.span;
        match &statement.kind {
            StatementKind::Message { message, from, quorum, to } => {
                self.spend(weight(message), span)?;
                let message = self.message(frame, message);
                for receiver in to {
                    self.transfer(frame, (from, quorum.as_ref(), receiver), (message, span), out)?;
                }
            }
            StatementKind::Connect { message, from, to } => {
                self.feature(Feature::Connections, span);
                self.spend(message.as_ref().map_or(0, weight), span)?;
                let message = match message {
                    Some(message) => self.message(frame, message),
                    None => self.global.messages.intern(None, &[]),
                };
                let (from, to) = (frame.members(*from).first, frame.members(*to).first);
                let number = self.number();
                let node = self.push(NodeKind::Connect { from, to, message, number }, span)?;
                self.global.interactions.push(node);
                out.push(node);
            }
            StatementKind::Disconnect { left, right } => {
                self.feature(Feature::Connections, span);
                let (left, right) = (frame.members(*left).first, frame.members(*right).first);
                out.push(self.push(NodeKind::Disconnect { left, right }, span)?);
            }
            StatementKind::Wrap { from, to } => {
                self.feature(Feature::Wrap, span);
                let (from, to) = (frame.members(*from).first, frame.members(*to).first);
                out.push(self.push(NodeKind::Wrap { from, to }, span)?);
            }
            StatementKind::Continue { variable } => {
                let target = frame.loops.iter().rev().find(|(name, _)| *name == variable.name);
                let target = target.map_or(0, |(_, node)| *node);
                self.continued.insert(target);
                out.push(self.push(NodeKind::Continue { target }, span)?);
            }
            StatementKind::Choice { .. }
            | StatementKind::Par { .. }
            | StatementKind::Each { .. }
            | StatementKind::Rec { .. }
            | StatementKind::Patch { .. }
            | StatementKind::Do { .. } => unreachable!("constructs that hold others are not simple"),
        }
        Ok(())
    }

    fn number(&self) -> u32 {
        u32::try_from(self.global.interactions.len() + 1).unwrap_or(u32::MAX)
    }

    fn message(&mut self, frame: &Frame, message: &Message) -> MessageId {
        let Some(payload) = &message.payload else {
            let label = message.label.map(|label| label.name);
            if let Some(Value::Message(id)) = label.and_then(|label| frame.parameters.get(&label)) {
                return *id;
            }
            return self.global.messages.intern(label, &[]);
        };
        let payload: Vec<PayloadType> = payload.iter().map(|element| self.payload(frame, element)).collect();
        self.global.messages.intern(message.label.map(|label| label.name), &payload)
    }

    fn payload(&mut self, frame: &Frame, element: &Payload) -> PayloadType {
        match element {
            Payload::Type(name) => self.payload_type(frame, name),
            Payload::Delegation { protocol, role } => {
                self.feature(Feature::Delegation, role.span);
                let scopes = &self.program.scopes;
                let text = format!("{}@{}", self.qualified(protocol), self.program.names.text(role.name));
                let key = match scopes[frame.module].protocol(frame.module, scopes, protocol) {
                    Some(id) => TypeKey::Delegated(id, role.name),
                    None => TypeKey::Free(role.name),
                };
                PayloadType { key, text }
            }
        }
    }

    fn payload_type(&self, frame: &Frame, name: &QName) -> PayloadType {
        let simple = name.parts[name.parts.len() - 1].name;
        if name.parts.len() == 1
            && let Some(Value::Type(payload)) = frame.parameters.get(&simple)
        {
            return payload.clone();
        }
        let scopes = &self.program.scopes;
        match scopes[frame.module].declaration(frame.module, scopes, name) {
            Some((id, _)) => PayloadType { key: TypeKey::Declared(id), text: self.spelled(id) },
            None => PayloadType { key: TypeKey::Free(simple), text: self.program.names.text(simple).to_owned() },
        }
    }

    /// The display name of a type: simple if the main module declares it, otherwise fully qualified, regardless of the spelling here.
    fn spelled(&self, id: DeclarationId) -> String {
        let module = &self.program.modules[id.module];
        let text = self.program.names.text(module.declarations[id.index].name.name);
        match &module.name {
            Some(name) if id.module > 0 => format!("{}.{text}", self.qualified(name)),
            _ => text.to_owned(),
        }
    }

    fn qualified(&self, name: &QName) -> String {
        let parts: Vec<&str> = name.parts.iter().map(|part| self.program.names.text(part.name)).collect();
        parts.join(".")
    }

    fn arguments(&mut self, frame: &Frame, called: ProtocolId, arguments: &[Argument]) -> Vec<Value> {
        let kinds: Vec<ParameterKind> =
            self.program.protocol(called).parameters.iter().map(|parameter| parameter.kind).collect();
        let mut values = Vec::with_capacity(arguments.len());
        for (argument, kind) in arguments.iter().zip(kinds) {
            values.push(match (argument, kind) {
                (Argument::Message(message), _) => Value::Message(self.message(frame, message)),
                (Argument::Name(name), ParameterKind::Type) => Value::Type(self.payload_type(frame, name)),
                (Argument::Name(name), ParameterKind::Signature) => {
                    let simple = name.parts[name.parts.len() - 1].name;
                    match frame.parameters.get(&simple) {
                        Some(Value::Message(id)) if name.parts.len() == 1 => Value::Message(*id),
                        _ => Value::Message(self.global.messages.intern(Some(simple), &[])),
                    }
                }
            });
        }
        values
    }
}

/// The budget steps that a message costs in addition to its node.
fn weight(message: &Message) -> usize {
    let payload = message.payload.iter().flatten().map(|element| match element {
        Payload::Type(name) | Payload::Delegation { protocol: name, .. } => name.parts.len(),
    });
    payload.sum()
}
