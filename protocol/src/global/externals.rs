//! Adapts a protocol to its external roles. They run no code, so they need not be notified of choices.
//!
//! Each external role becomes on-demand. Where it would send without a preceding request, a [`PROMPT`] from the
//! receiver is inserted. The result is checked like any other protocol.

use std::collections::{BTreeSet, HashMap};

use super::{Feature, Global, Node, NodeId, NodeKind, Role};
use crate::network::PROMPT;
use crate::program::Program;
use crate::syntax::ast::Protocol;
use crate::syntax::names::Name;

/// The external roles that may send without a prompt, because they have already received a message in this branch.
type Asked = BTreeSet<Role>;

impl Program {
    /// A copy whose protocols are adapted to its external roles, if it has any.
    pub(crate) fn adapted(&self) -> Option<Program> {
        let declares_any = self.main().protocols.iter().flat_map(|it| &it.roles).any(|role| role.is_external);
        let mut adapted = (declares_any || !self.external_roles.is_empty()).then(|| self.clone())?;
        adapted.prompt = Some(adapted.names.intern(PROMPT));
        Some(adapted)
    }
}

pub(super) fn adapt(program: &Program, protocol: &Protocol, global: &mut Global) {
    let Some(prompt) = program.prompt else { return };
    let names: Vec<&str> =
        program.external_roles.iter().map(String::as_str).chain(program.declared_external(protocol)).collect();
    let is_external = |role: &Role| names.iter().any(|name| *name == global.public_name(*role));
    let externals: BTreeSet<Role> = global.role_ids().filter(is_external).collect();
    for role in &externals {
        global.roles[usize::from(*role)].on_demand = true;
        if !global.uses(Feature::OnDemand) {
            global.features.push((Feature::OnDemand, global.span));
        }
    }
    let root = global.root.clone();
    let mut adapter = Adapter { global, externals, prompt, at_continue: HashMap::new(), is_trial: false };
    adapter.global.root = adapter.sequence(&root, &mut Asked::new());
}

struct Adapter<'a> {
    global: &'a mut Global,
    externals: BTreeSet<Role>,
    prompt: Name,
    /// By loop: the roles that need no prompt at any `continue` of that loop.
    at_continue: HashMap<NodeId, Asked>,
    /// Whether this is a dry run, which only computes `at_continue` and changes no node.
    is_trial: bool,
}

impl Adapter<'_> {
    fn sequence(&mut self, nodes: &[NodeId], asked: &mut Asked) -> Vec<NodeId> {
        let mut adapted = Vec::with_capacity(nodes.len());
        for &id in nodes {
            let mut kind = self.global.node(id).kind.clone();
            match &mut kind {
                NodeKind::Message { from, to, .. } => {
                    adapted.extend(self.ask(*from, id, asked));
                    asked.insert(*to);
                }
                NodeKind::Choice { blocks, .. } if self.global.patches.contains_key(&id) => {
                    let before = std::mem::replace(asked, self.externals.clone());
                    for block in blocks {
                        let mut own = before.clone();
                        *block = self.sequence(block, &mut own);
                        asked.retain(|role| own.contains(role));
                    }
                }
                NodeKind::Choice { at, blocks } => {
                    adapted.extend(self.ask(*at, id, asked));
                    let mut after = self.externals.clone();
                    for block in blocks {
                        let mut own = Asked::from([*at]);
                        *block = self.sequence(block, &mut own);
                        after.retain(|role| own.contains(role));
                    }
                    asked.extend(after);
                }
                NodeKind::Par { blocks } => {
                    for block in blocks {
                        *block = self.sequence(block, &mut asked.clone());
                    }
                }
                NodeKind::Rec { body } => {
                    if !self.is_trial {
                        self.is_trial = true;
                        self.sequence(body, &mut asked.clone());
                        self.is_trial = false;
                        let again = self.at_continue.get(&id);
                        asked.retain(|role| again.is_none_or(|again| again.contains(role)));
                    }
                    *body = self.sequence(body, asked);
                }
                NodeKind::Continue { target } => {
                    let again = self.at_continue.entry(*target).or_insert_with(|| asked.clone());
                    again.retain(|role| asked.contains(role));
                }
                NodeKind::Connect { .. } | NodeKind::Disconnect { .. } | NodeKind::Wrap { .. } => {}
            }
            if !self.is_trial {
                self.global.nodes[id as usize].kind = kind;
            }
            adapted.push(id);
        }
        adapted
    }

    /// The prompt that `role` needs before it acts at `node`.
    fn ask(&mut self, role: Role, node: NodeId, asked: &mut Asked) -> Option<NodeId> {
        if !self.externals.contains(&role) || !asked.insert(role) || self.is_trial {
            return None;
        }
        let from = self.first_receiver(node).filter(|receiver| !self.externals.contains(receiver))?;
        let id = NodeId::try_from(self.global.nodes.len()).ok()?;
        let number = u32::try_from(self.global.interactions.len() + 1).ok()?;
        let (message, span) = (self.global.messages.intern(Some(self.prompt), &[]), self.global.node(node).span);
        self.global
            .nodes
            .push(Node { kind: NodeKind::Message { from, to: role, message, number, crash: false }, span });
        self.global.interactions.push(id);
        Some(id)
    }

    fn first_receiver(&self, node: NodeId) -> Option<Role> {
        match &self.global.node(node).kind {
            NodeKind::Message { to, .. } => Some(*to),
            NodeKind::Choice { blocks, .. } => self.first_receiver(*blocks.first()?.first()?),
            NodeKind::Rec { body } => self.first_receiver(*body.first()?),
            _ => None,
        }
    }
}
