//! Compiles a checked protocol to a [`Network`].

use std::collections::{BTreeMap, HashMap, HashSet};
use std::mem::discriminant;

use super::machine::{self, Machine, Projector, Symbol};
use super::races::Races;
use crate::code::Code;
use crate::diagnostics::Diagnostic;
use crate::global::{FamilyInfo, Global, NodeId};
use crate::image::{Action, Direction, Edge, RoleId, StateId};
use crate::local::ActKind;
use crate::network::{Fallback, Family, Fork, Network, Node, PATCH_OFF, PATCH_ON, Participant, Trigger, declared_name};
use crate::program::Program;

impl Program {
    /// Builds the network. Fails if a role could enter the wrong branch, or if the runtime cannot execute a construct.
    pub(crate) fn network(&self, global: &Global) -> Result<Network, Vec<Diagnostic>> {
        let mut findings = triggers(global);
        let parts = machine::parts(global);
        let reordered = global.groups.values().any(|group| group.quorum.is_some())
            || global.is_extended() && !global.outermost_lanes(&global.root).is_empty();
        let (mut roles, mut heads) = (Vec::new(), Vec::new());
        for role in global.role_ids() {
            self.ensure_not_cancelled()?;
            let participant = |ordered| {
                let mut projector = Projector::new(self, global, &parts, role, ordered);
                let machine = projector.machine(&global.root)?;
                if !projector.is_outline() {
                    Races { projector: &projector, reordered }.check(&machine)?;
                }
                Emitter { projector: &projector, nodes: Vec::new(), heads: BTreeMap::new(), branches: Vec::new() }
                    .participant(&machine)
            };
            // If the unordered form fails, fall back to index order, in which the checks have accepted multicasts and gathers.
            match participant(false).or_else(|finding| participant(true).map_err(|_| finding)) {
                Ok((participant, own)) => {
                    roles.push(participant);
                    heads.push(own);
                }
                Err(finding) => findings.push(finding),
            }
        }
        if !findings.is_empty() {
            return Err(findings);
        }
        self.name_loops(global, &mut roles, &heads);
        let family = |family: &FamilyInfo| Family {
            name: family.name.clone(),
            members: family.members.roles().map(RoleId).collect(),
        };
        let families = global.families.iter().map(family).collect();
        Ok(Network { name: self.names.text(global.name).to_owned(), roles, families, patches: BTreeMap::new() })
    }

    /// Fills each role's `loops` with the loops at whose head every role has a node. Later loops of the same name are
    /// numbered: `X`, `X (2)`.
    fn name_loops(&self, global: &Global, roles: &mut [Participant], heads: &[Heads]) {
        let mut counts = HashMap::new();
        for (id, name) in &global.loops {
            let count = *counts.entry(*name).and_modify(|count| *count += 1).or_insert(1);
            let name = self.names.text(*name);
            let label = if count == 1 { name.to_owned() } else { format!("{name} ({count})") };
            let nodes: Option<Vec<StateId>> = heads.iter().map(|heads| Some(heads.get(id)?.1)).collect();
            for (role, node) in roles.iter_mut().zip(nodes.into_iter().flatten()) {
                role.loops.insert(label.clone(), node);
            }
        }
    }
}

/// Reports triggers that can never fire.
fn triggers(global: &Global) -> Vec<Diagnostic> {
    let (mut seen, mut findings) = (HashSet::new(), Vec::new());
    for ((choice, _), (trigger, span)) in &global.triggers {
        let signal = if let Trigger::Signal { name } = trigger { name.as_str() } else { "" };
        let (message, hint) = if *trigger == (Trigger::Failure { count: 0 }) {
            ("failures are counted from 1", "write `on failure 1` to take the branch at the first failure")
        } else if seen.insert((choice, discriminant(trigger), signal)) {
            continue;
        } else {
            ("the choice already has a branch for this trigger", "keep one of them: only the first to fire is taken")
        };
        findings.push(Diagnostic::new(Code::RuntimeBranch, *span, message).hint(hint));
    }
    findings
}

/// For each loop, the number of moves and the id of its head: of the borders marked as its head, the one with the
/// fewest moves. A border with more moves also precedes other loops.
type Heads = BTreeMap<NodeId, (usize, StateId)>;

struct Emitter<'a> {
    projector: &'a Projector<'a>,
    nodes: Vec<Node>,
    heads: Heads,
    /// For each runtime-taken branch: its node, its index in that node's fallbacks, and its index in the projector's.
    branches: Vec<(StateId, usize, usize)>,
}

impl Emitter<'_> {
    fn participant(mut self, machine: &Machine) -> Result<(Participant, Heads), Diagnostic> {
        let Projector { global, role, .. } = self.projector;
        let info = &global.roles[usize::from(*role)];
        let mut first = machine.steps(machine.initial).iter().flat_map(|step| self.projector.first_acts(step.act));
        if info.on_demand && !self.projector.is_outline() && first.any(|act| act.kind == ActKind::Send) {
            let message = format!("`{}` is on demand, and sends before it has received anything", info.name);
            let finding = Diagnostic::new(Code::OnDemand, info.span, message).label("it would never start");
            return Err(finding.hint("send it a message first, or leave `on demand` out"));
        }
        let initial = self.machine(machine)?;
        let participant = Participant {
            name: info.public.clone(),
            on_demand: info.on_demand,
            may_crash: global.handles_crashes() && !global.reliable[usize::from(*role)],
            initial,
            nodes: self.nodes,
            loops: BTreeMap::new(),
        };
        let name = declared_name(&participant.name);
        let has_code = self.projector.program.roles_with_code.iter().any(|role| role == name);
        for (choice, at, fallback) in self.branches.into_iter().filter(|_| has_code) {
            if !participant.code_can_continue(choice, &participant.node(choice).fallbacks[at]) {
                let message =
                    format!("`{name}` has code, which cannot continue after the runtime has taken this branch");
                let finding = Diagnostic::new(Code::RuntimeBranch, self.projector.fallbacks[fallback].span, message);
                return Err(
                    finding.hint("let the branch end the role or `continue` its loop, or make the role external")
                );
            }
        }
        Ok((participant, self.heads))
    }

    /// Appends the nodes of a machine, and then those of its lanes. Returns the machine's initial node.
    fn machine(&mut self, machine: &Machine) -> Result<StateId, Diagnostic> {
        let (mut order, mut ids) = (vec![machine.initial], HashMap::from([(machine.initial, self.reserve())]));
        let mut next = 0;
        while let Some(&state) = order.get(next) {
            for step in machine.steps(state) {
                ids.entry(step.to).or_insert_with(|| {
                    order.push(step.to);
                    self.reserve()
                });
            }
            next += 1;
        }
        for state in order {
            self.nodes[ids[&state].index()] = self.node(machine, state, &ids)?;
        }
        Ok(ids[&machine.initial])
    }

    fn reserve(&mut self) -> StateId {
        self.nodes.push(Node::default());
        StateId(u32::try_from(self.nodes.len() - 1).unwrap_or(u32::MAX))
    }

    fn node(&mut self, machine: &Machine, state: u32, ids: &HashMap<u32, StateId>) -> Result<Node, Diagnostic> {
        let Projector { program, global, forks, .. } = self.projector;
        let own = &machine.states[state as usize];
        let mut node = Node::default();
        for step in &own.moves {
            match step.act {
                Symbol::Act(act) => node.edges.push(Edge { action: program.action(global, act), to: ids[&step.to] }),
                Symbol::Fork(fork) => {
                    let lanes = forks[fork].lanes.iter().map(|lane| self.machine(lane)).collect::<Result<_, _>>()?;
                    node.forks.push(Fork::new(lanes, forks[fork].quorum, ids[&step.to], &self.nodes));
                }
                Symbol::Patch(name, is_on) => {
                    let label = if is_on { PATCH_ON } else { PATCH_OFF }.to_owned();
                    let payload = vec![program.names.text(name).to_owned()];
                    let action = Action { direction: Direction::Receive, peer: RoleId(0), label, payload };
                    node.edges.push(Edge { action, to: ids[&step.to] });
                }
                Symbol::End => node.may_end = !node.is_final(),
                Symbol::Head(id) if own.border => {
                    let head = (own.moves.len(), ids[&state]);
                    self.heads.entry(id).and_modify(|known| *known = head.min(*known)).or_insert(head);
                }
                Symbol::Head(_) => {}
                Symbol::Fallback(fallback) => match self.fallback(machine, state, fallback, ids) {
                    Ok(branch) => {
                        self.branches.push((ids[&state], node.fallbacks.len(), fallback));
                        node.fallbacks.push(branch);
                    }
                    Err(_) if self.projector.is_outline() => {}
                    Err(finding) => return Err(finding),
                },
            }
        }
        Ok(node)
    }

    fn fallback(
        &self,
        machine: &Machine,
        state: u32,
        fallback: usize,
        ids: &HashMap<u32, StateId>,
    ) -> Result<Fallback, Diagnostic> {
        let Projector { program, global, fallbacks, .. } = self.projector;
        let machine::Fallback { trigger, path, span } = &fallbacks[fallback];
        let to = path.iter().try_fold(state, |state, symbol| machine.after(state, *symbol));
        let Some(to) = to.filter(|to| machine.states[*to as usize].border || self.projector.is_outline()) else {
            let finding = self.projector.impossible(*span, "cannot tell it from another branch");
            return Err(finding.hint("begin it with a label of its own"));
        };
        let acts = path.iter().flat_map(|symbol| self.projector.first_acts(*symbol));
        let sends: Vec<Action> = acts.map(|act| program.action(global, act)).collect();
        if let (Trigger::After { .. }, Some(send)) = (trigger, sends.iter().find(|send| !send.payload.is_empty())) {
            let message = format!("the runtime has no payload for `{}` when the time is up", send.label);
            let finding = Diagnostic::new(Code::RuntimeBranch, *span, message);
            return Err(finding.hint(format!("write `{}()` without a payload", send.label)));
        }
        Ok(Fallback { trigger: trigger.clone(), sends, to: ids[&to] })
    }
}
