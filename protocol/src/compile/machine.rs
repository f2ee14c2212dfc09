//! Projects a protocol to one role's state machine in a `Network`. Each fork into parallel lanes becomes a single move.
//!
//! The projection erases the interactions in which the role takes no part, and is then determinised and minimised.
//! Facts about a state that must survive both steps are encoded as moves to a sink state: see [`Symbol`].

use std::collections::{BTreeMap, HashMap};

use super::nfa::Nfa;
use super::outline::with_tests_first;
use crate::code::Code;
use crate::diagnostics::{Diagnostic, Span};
use crate::global::{Global, Group, NodeId, NodeKind, Patch, Role};
use crate::local::{Act, ActKind, Alphabet, Local, Move};
use crate::network::Trigger;
use crate::program::Program;
use crate::syntax::names::Name;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Symbol {
    Act(Act),
    /// An index into [`Projector::forks`].
    Fork(usize),
    /// The session's answer for a patch. Only in outlines.
    Patch(Name, bool),
    /// The protocol, or the lane, may end in this state.
    End,
    /// The protocol may be at the head of this loop.
    Head(NodeId),
    /// An index into [`Projector::fallbacks`].
    Fallback(usize),
}

impl Alphabet for Symbol {}

pub(super) type Machine = Local<Symbol>;

impl Machine {
    /// A state's actions and forks, without the moves that only encode facts.
    pub(super) fn steps(&self, state: u32) -> &[Move<Symbol>] {
        let moves = &self.states[state as usize].moves;
        &moves[..moves.partition_point(|step| step.act < Symbol::End)]
    }

    pub(super) fn has(&self, state: u32, symbol: Symbol) -> bool {
        self.after(state, symbol).is_some()
    }

    pub(super) fn after(&self, state: u32, symbol: Symbol) -> Option<u32> {
        let moves = &self.states[state as usize].moves;
        moves.binary_search_by_key(&symbol, |step| step.act).ok().map(|at| moves[at].to)
    }

    pub(super) fn symbols(&self) -> impl Iterator<Item = Symbol> {
        self.states.iter().flat_map(|state| &state.moves).map(|step| step.act)
    }
}

pub(super) struct Fork {
    /// The machine of each lane. Lanes contain neither forks nor fallbacks.
    pub(super) lanes: Vec<Machine>,
    pub(super) quorum: Option<u16>,
    /// The lanes in which each peer occurs.
    pub(super) peers: BTreeMap<Role, Vec<usize>>,
    pub(super) span: Span,
}

pub(super) struct Fallback {
    pub(super) trigger: Trigger,
    /// The sends and multicasts that the runtime performs for the role.
    pub(super) path: Vec<Symbol>,
    pub(super) span: Span,
}

/// For each `par`, the parts in which each role occurs.
pub(super) type Parts = HashMap<(NodeId, Role), Vec<usize>>;

pub(super) fn parts(global: &Global) -> Parts {
    let mut parts = Parts::new();
    for (id, node) in (0..).zip(&global.nodes) {
        let NodeKind::Par { blocks } = &node.kind else { continue };
        for (part, block) in blocks.iter().enumerate() {
            global.roles_in(block).into_iter().for_each(|role| parts.entry((id, role)).or_default().push(part));
        }
    }
    parts
}

pub(super) struct Projector<'a> {
    pub(super) program: &'a Program,
    pub(super) global: &'a Global,
    parts: &'a Parts,
    pub(super) role: Role,
    /// Whether multicasts, and gathers without a quorum, are projected as sequences in index order instead of as forks.
    ordered: bool,
    pub(super) forks: Vec<Fork>,
    /// Interns forks: equal forks share one symbol, so that branches which begin with them merge.
    known: HashMap<(Vec<Machine>, Option<u16>), usize>,
    pub(super) fallbacks: Vec<Fallback>,
}

/// The state after a construct; `None` if the role never gets past it.
type Exit = Result<Option<u32>, Diagnostic>;

impl<'a> Projector<'a> {
    pub(super) fn new(program: &'a Program, global: &'a Global, parts: &'a Parts, role: Role, ordered: bool) -> Self {
        let (forks, known, fallbacks) = (Vec::new(), HashMap::new(), Vec::new());
        Projector { program, global, parts, role, ordered, forks, known, fallbacks }
    }

    pub(super) fn name(&self) -> &'a str {
        self.global.role_name(self.role)
    }

    pub(super) fn is_outline(&self) -> bool {
        !self.global.patches.is_empty()
    }

    /// The machine of the whole protocol, or of a lane.
    pub(super) fn machine(&mut self, nodes: &[NodeId]) -> Result<Machine, Diagnostic> {
        let mut nfa = Nfa::new();
        if let Some(exit) = self.sequence(&mut nfa, nodes, Nfa::START)? {
            nfa.skip(exit, Nfa::END);
        }
        for (entry, start, key) in std::mem::take(&mut nfa.triggered) {
            let (trigger, span) = self.global.triggers[&key].clone();
            let path = match self.sends(&nfa, start) {
                Ok(path) => path,
                // In an outline, a branch that depends on a patch is an ordinary one.
                Err(_) if self.is_outline() => continue,
                Err(obstacle) => return Err(self.impossible(span, obstacle)),
            };
            nfa.mark(entry, Symbol::Fallback(self.fallbacks.len()));
            self.fallbacks.push(Fallback { trigger, path, span });
        }
        nfa.deterministic().and_then(with_tests_first).map_err(|_| Program::too_many_states(self.global, self.role))
    }

    fn sequence(&mut self, nfa: &mut Nfa, nodes: &[NodeId], mut state: u32) -> Exit {
        let outermost = std::ptr::eq(nodes, self.global.root.as_slice());
        let mut rest = nodes;
        while let Some(&node) = rest.first() {
            let group = self.global.groups.get(&node);
            let (taken, after) = rest.split_at(group.map_or(1, |group| usize::from(group.members.count)));
            let exit = match group {
                Some(group) => self.group(nfa, *group, taken, state)?,
                None => self.node(nfa, node, state)?,
            };
            let Some(exit) = exit else { return Ok(None) };
            if outermost {
                nfa.make_border(exit);
            }
            (state, rest) = (exit, after);
        }
        Ok(Some(state))
    }

    fn node(&mut self, nfa: &mut Nfa, id: NodeId, entry: u32) -> Exit {
        let global = self.global;
        if let Some(patch) = global.patches.get(&id) {
            return self.patch(nfa, *patch, global.node(id).kind.blocks(), entry);
        }
        match &global.node(id).kind {
            NodeKind::Message { from, crash: true, .. } if *from == self.role => Ok(None),
            NodeKind::Choice { at, blocks } => {
                let mut exit = None;
                for (number, block) in blocks.iter().enumerate() {
                    let mut start = entry;
                    if *at == self.role && global.triggers.contains_key(&(id, number)) {
                        start = nfa.state();
                        nfa.skip(entry, start);
                        nfa.triggered.push((entry, start, (id, number)));
                    }
                    if let Some(end) = self.sequence(nfa, block, start)? {
                        let exit = *exit.get_or_insert_with(|| nfa.state());
                        nfa.skip(end, exit);
                    }
                }
                Ok(exit)
            }
            NodeKind::Rec { body } => {
                let open = nfa.open_loop(id, entry, global.loops.contains_key(&id));
                let exit = self.sequence(nfa, body, open.head)?;
                Ok(nfa.close_loop(&open, exit))
            }
            NodeKind::Continue { target } => {
                nfa.repeat(entry, *target);
                Ok(None)
            }
            NodeKind::Par { blocks } => self.par(nfa, id, blocks, entry),
            _ => Ok(Some(self.act(id).map_or(entry, |act| nfa.step(entry, Symbol::Act(act))))),
        }
    }

    /// Projects both blocks of a patch, after a test if they concern the role.
    fn patch(&mut self, nfa: &mut Nfa, patch: Patch, blocks: &[Vec<NodeId>], entry: u32) -> Exit {
        let mut is_concerned = false;
        self.global.walk(&blocks.concat(), &mut |kind| match *kind {
            NodeKind::Message { from, to, .. } => is_concerned |= from == self.role || to == self.role,
            NodeKind::Continue { .. } => is_concerned = true,
            _ => {}
        });
        let mut exit = None;
        for (block, is_on) in blocks.iter().zip([true, false]) {
            let start = if is_concerned { nfa.step(entry, Symbol::Patch(patch.name, is_on)) } else { entry };
            if patch.is_branch && block.is_empty() {
                continue;
            }
            if let Some(end) = self.sequence(nfa, block, start)? {
                let exit = *exit.get_or_insert_with(|| nfa.state());
                nfa.skip(end, exit);
            }
        }
        Ok(exit)
    }

    /// Projects a `par`. For a pool, it also marks the loop head: that of the role's own part if the role is in exactly
    /// one part, otherwise `entry`.
    fn par(&mut self, nfa: &mut Nfa, id: NodeId, blocks: &[Vec<NodeId>], entry: u32) -> Exit {
        let global = self.global;
        let is_pool = global.loops.contains_key(&id) && global.root.contains(&id);
        let own = self.parts.get(&(id, self.role)).map_or(&[][..], Vec::as_slice);
        if let [only] = own {
            let exit = self.sequence(nfa, &blocks[*only], entry)?;
            if let Some(head) = nfa.head(blocks[*only][0]).filter(|_| is_pool) {
                nfa.mark(head, Symbol::Head(id));
            }
            return Ok(exit);
        }
        if is_pool {
            nfa.mark(entry, Symbol::Head(id));
        }
        let (span, mut lanes) = (global.node(id).span, Vec::new());
        for part in own {
            lanes.extend(self.lanes(&blocks[*part], span)?);
        }
        Ok(Some(self.fork(nfa, entry, (lanes, None), span)))
    }

    /// The role's action in a message, if it takes part.
    fn act(&self, id: NodeId) -> Option<Act> {
        let NodeKind::Message { from, to, message, crash, .. } = self.global.node(id).kind else { return None };
        let hears = if crash { ActKind::Detect } else { ActKind::Receive };
        let (kind, peer) = if from == self.role { (ActKind::Send, to) } else { (hears, from) };
        (from == self.role || to == self.role).then_some(Act { kind, peer, message })
    }

    fn group(&mut self, nfa: &mut Nfa, group: Group, messages: &[NodeId], entry: u32) -> Exit {
        if group.hub != self.role {
            let own = self.role.checked_sub(group.members.first).and_then(|place| messages.get(usize::from(place)));
            return own.map_or(Ok(Some(entry)), |own| self.node(nfa, *own, entry));
        }
        let first = self.global.node(messages[0]);
        if matches!(first.kind, NodeKind::Message { crash: true, .. }) || self.ordered && group.quorum.is_none() {
            let mut messages = messages.iter();
            return messages.try_fold(Some(entry), |at, node| at.map_or(Ok(None), |at| self.node(nfa, *node, at)));
        }
        let lanes = messages.iter().filter_map(|node| self.act(*node)).map(Nfa::single).collect();
        Ok(Some(self.fork(nfa, entry, (lanes, group.quorum), first.span)))
    }

    /// The lanes that one part of a `par` adds to its fork: several if the part is nothing but a fork.
    fn lanes(&mut self, block: &[NodeId], span: Span) -> Result<Vec<Machine>, Diagnostic> {
        let is_fork = |symbol| matches!(symbol, Symbol::Fork(_));
        let mut lane = self.machine(block)?;
        if let [Move { act: Symbol::Fork(fork), to }] = *lane.steps(lane.initial)
            && lane.steps(to).is_empty()
            && self.forks[fork].quorum.is_none()
        {
            return Ok(self.forks[fork].lanes.clone());
        }
        if !self.ordered && lane.symbols().any(is_fork) {
            self.ordered = true;
            let ordered = self.machine(block);
            self.ordered = false;
            lane = ordered?;
        }
        let name = self.name();
        for symbol in lane.symbols() {
            if let Symbol::Fallback(fallback) = symbol {
                let message = format!("the runtime cannot choose for `{name}`, which is in several parts of a `par`");
                let finding = Diagnostic::new(Code::RuntimeBranch, self.fallbacks[fallback].span, message);
                return Err(finding.hint("give the branch to a role that is in one part only, such as `W[i]`"));
            }
            if is_fork(symbol) {
                let message = format!("the runtime cannot execute a `par` or a quorum within each lane of `{name}`");
                let finding = Diagnostic::new(Code::NotRunnable, span, message);
                return Err(finding.hint("write the inner one as a `foreach` or a plain gather"));
            }
        }
        Ok(if lane.steps(lane.initial).is_empty() { Vec::new() } else { vec![lane] })
    }

    fn fork(&mut self, nfa: &mut Nfa, entry: u32, key: (Vec<Machine>, Option<u16>), span: Span) -> u32 {
        if key.0.is_empty() {
            return entry;
        }
        let optional = key.0.iter().all(|lane| lane.has(lane.initial, Symbol::End));
        let fork = *self.known.entry(key).or_insert_with_key(|(lanes, quorum)| {
            let mut peers: BTreeMap<Role, Vec<usize>> = BTreeMap::new();
            for (number, lane) in lanes.iter().enumerate() {
                for symbol in lane.symbols() {
                    let Symbol::Act(act) = symbol else { continue };
                    let with = peers.entry(act.peer).or_default();
                    with.extend((with.last() != Some(&number)).then_some(number));
                }
            }
            self.forks.push(Fork { lanes: lanes.clone(), quorum: *quorum, peers, span });
            self.forks.len() - 1
        });
        let exit = nfa.step(entry, Symbol::Fork(fork));
        if optional {
            nfa.skip(entry, exit);
        }
        exit
    }

    /// The role's sends from `state` up to its next border. Fails with the reason if the path is not a fixed, non-empty sequence of sends.
    fn sends(&self, nfa: &Nfa, mut state: u32) -> Result<Vec<Symbol>, &'static str> {
        let mut path = Vec::new();
        while !nfa.is_border(state) {
            let moves = nfa.closure(state);
            let steps = || moves.iter().filter(|step| step.act < Symbol::End);
            if steps().any(|step| self.first_acts(step.act).iter().any(|act| act.kind != ActKind::Send)) {
                return Err("would have to receive");
            }
            let single = |lane: &Machine| matches!(lane.steps(lane.initial), [only] if lane.steps(only.to).is_empty());
            let plain = |symbol| !matches!(symbol, Symbol::Fork(fork) if !self.forks[fork].lanes.iter().all(single));
            let [step] = moves[..] else { return Err("would have to choose") };
            if !plain(step.act) {
                return Err("would have to run the lanes of a `par`");
            }
            path.push(step.act);
            state = step.to;
        }
        if path.is_empty() { Err("sends nothing") } else { Ok(path) }
    }

    pub(super) fn impossible(&self, span: Span, obstacle: &str) -> Diagnostic {
        let name = self.name();
        Diagnostic::new(Code::RuntimeBranch, span, format!("the runtime cannot take this branch for `{name}`"))
            .label(format!("`{name}` {obstacle} before it ends or reaches a border"))
            .hint(format!("let `{name}` only send in this branch, and then end or `continue` its loop"))
    }

    /// The actions with which a move can begin.
    pub(super) fn first_acts(&self, symbol: Symbol) -> Vec<Act> {
        match symbol {
            Symbol::Act(act) => vec![act],
            Symbol::Fork(fork) => {
                let steps = self.forks[fork].lanes.iter().flat_map(|lane| lane.steps(lane.initial));
                steps.flat_map(|step| self.first_acts(step.act)).collect()
            }
            Symbol::Patch(..) | Symbol::End | Symbol::Head(_) | Symbol::Fallback(_) => Vec::new(),
        }
    }
}
