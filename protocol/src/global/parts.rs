//! Finds the independent parts (lanes) of a `par`, and extracts pieces of a protocol as standalone protocols, to be checked separately.
//!
//! *Lanes* are the parts of a `par` in which no two parts use the same channel.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use super::{Feature, Global, Node, NodeId, NodeKind, Role};

impl Global {
    /// Calls `visit` for every node of a sequence, nested ones included.
    pub(crate) fn walk(&self, nodes: &[NodeId], visit: &mut impl FnMut(&NodeKind)) {
        for node in nodes {
            let kind = &self.node(*node).kind;
            visit(kind);
            kind.blocks().iter().for_each(|block| self.walk(block, visit));
        }
    }

    /// The roles that send, receive or choose in a sequence.
    pub(crate) fn roles_in(&self, nodes: &[NodeId]) -> BTreeSet<Role> {
        let mut roles = BTreeSet::new();
        self.walk(nodes, &mut |kind| match *kind {
            NodeKind::Message { from, to, .. } => roles.extend([from, to]),
            NodeKind::Choice { at, .. } => roles.extend([at]),
            _ => {}
        });
        roles
    }

    /// The lanes of a node, if it is a `par` that has them.
    pub(crate) fn lanes(&self, node: NodeId) -> Option<&[Vec<NodeId>]> {
        let NodeKind::Par { blocks } = &self.node(node).kind else { return None };
        self.have_disjoint_channels(blocks).then_some(blocks)
    }

    /// Whether no two of the sequences use the same channel.
    pub(crate) fn have_disjoint_channels(&self, blocks: &[Vec<NodeId>]) -> bool {
        let mut disjoint = !self.uses(Feature::Connections) && !self.uses(Feature::Wrap);
        let mut owners = HashMap::new();
        for (lane, block) in blocks.iter().enumerate() {
            self.walk(block, &mut |kind| {
                if let NodeKind::Message { from, to, .. } = *kind {
                    disjoint &= *owners.entry((from, to)).or_insert(lane) == lane;
                }
            });
        }
        disjoint
    }

    /// The outermost `par` nodes of a sequence, if their parts are lanes.
    pub(crate) fn outermost_lanes(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        let within = |&node: &NodeId| match &self.node(node).kind {
            NodeKind::Par { .. } => self.lanes(node).map(|_| node).into_iter().collect(),
            kind => kind.blocks().iter().flat_map(|block| self.outermost_lanes(block)).collect::<Vec<_>>(),
        };
        nodes.iter().flat_map(within).collect()
    }

    /// Extracts a sequence as a standalone protocol of the roles in it. The sequence must not continue an enclosing loop. The lanes of each
    /// `par` in `ordered` become sequential. An on-demand role stays on demand only if `on_demand` returns `true` for it.
    pub(crate) fn piece(
        &self,
        nodes: &[NodeId],
        ordered: &HashSet<NodeId>,
        on_demand: impl Fn(Role) -> bool,
    ) -> Global {
        let roles = self.roles_in(nodes);
        let info = |role: &Role| {
            let mut info = self.roles[usize::from(*role)].clone();
            info.on_demand &= on_demand(*role);
            info
        };
        let piece = Global {
            roles: roles.iter().map(info).collect(),
            nodes: Vec::new(),
            root: Vec::new(),
            messages: self.messages.clone(),
            reliable: roles.iter().map(|role| self.reliable[usize::from(*role)]).collect(),
            features: self.features.iter().copied().filter(|(feature, _)| *feature != Feature::Par).collect(),
            warnings: Vec::new(),
            interactions: Vec::new(),
            families: Vec::new(),
            groups: BTreeMap::new(),
            triggers: BTreeMap::new(),
            loops: BTreeMap::new(),
            patches: BTreeMap::new(),
            ..*self
        };
        let roles = roles.into_iter().zip(0..).collect();
        let mut copier = Copier { whole: self, piece, roles, loops: HashMap::new(), ordered };
        copier.piece.root = copier.sequence(nodes);
        copier.piece
    }
}

impl NodeKind {
    /// The sequences nested directly in this node.
    pub(crate) fn blocks(&self) -> &[Vec<NodeId>] {
        match self {
            NodeKind::Choice { blocks, .. } | NodeKind::Par { blocks } => blocks,
            NodeKind::Rec { body } => std::slice::from_ref(body),
            _ => &[],
        }
    }
}

struct Copier<'a> {
    whole: &'a Global,
    piece: Global,
    /// Maps roles of the whole protocol to those of the piece; `loops` does the same for loops.
    roles: HashMap<Role, Role>,
    loops: HashMap<NodeId, NodeId>,
    ordered: &'a HashSet<NodeId>,
}

impl Copier<'_> {
    fn sequence(&mut self, nodes: &[NodeId]) -> Vec<NodeId> {
        let mut copies = Vec::new();
        for &node in nodes {
            match self.whole.lanes(node).filter(|_| self.ordered.contains(&node)) {
                Some(lanes) => lanes.iter().for_each(|lane| copies.extend(self.sequence(lane))),
                None => copies.push(self.node(node)),
            }
        }
        copies
    }

    fn blocks(&mut self, blocks: &[Vec<NodeId>]) -> Vec<Vec<NodeId>> {
        blocks.iter().map(|block| self.sequence(block)).collect()
    }

    fn node(&mut self, id: NodeId) -> NodeId {
        let Node { kind, span } = self.whole.node(id);
        let copy = NodeId::try_from(self.piece.nodes.len()).unwrap_or(NodeId::MAX);
        self.piece.nodes.push(Node { kind: NodeKind::Rec { body: Vec::new() }, span: *span });
        self.piece.nodes[copy as usize].kind = match kind {
            &NodeKind::Message { from, to, message, crash, .. } => {
                self.piece.interactions.push(copy);
                let number = u32::try_from(self.piece.interactions.len()).unwrap_or(u32::MAX);
                NodeKind::Message { from: self.roles[&from], to: self.roles[&to], message, number, crash }
            }
            NodeKind::Choice { at, blocks } => NodeKind::Choice { at: self.roles[at], blocks: self.blocks(blocks) },
            NodeKind::Rec { body } => {
                self.loops.insert(id, copy);
                NodeKind::Rec { body: self.sequence(body) }
            }
            NodeKind::Continue { target } => NodeKind::Continue { target: self.loops[target] },
            NodeKind::Par { blocks } => {
                if !self.piece.uses(Feature::Par) {
                    self.piece.features.push((Feature::Par, *span));
                }
                NodeKind::Par { blocks: self.blocks(blocks) }
            }
            NodeKind::Connect { .. } | NodeKind::Disconnect { .. } | NodeKind::Wrap { .. } => {
                unreachable!("a protocol with connections has no lanes, and is not taken apart")
            }
        };
        copy
    }
}
