//! Builds the control flow graph of a global protocol for the checks: its points, and the interactions that lead from one to the next.
//!
//! The parts of a `par` run concurrently, but are represented here like the branches of a choice.

use super::{Global, NodeId, NodeKind};

/// A step's target point, and the node that it executes; `None` for a silent step.
pub(crate) type Step = (u32, Option<NodeId>);

/// Points and steps; point 0 is the start, point 1 the end.
#[derive(Clone, Debug)]
pub(crate) struct Flow {
    /// The outgoing steps of each point.
    pub(crate) steps: Vec<Vec<Step>>,
    /// Per node: the innermost loop that encloses it, not counting the node itself.
    loops: Vec<NodeId>,
    /// Per node that is a loop: the point of its head.
    heads: Vec<u32>,
    /// Per point: whether it is a border, between two statements of the protocol or at the head of a loop.
    borders: Vec<bool>,
}

/// The entry in `loops` for a node outside any loop.
const OUTSIDE: NodeId = NodeId::MAX;

impl Flow {
    /// The point at which the protocol begins.
    pub(crate) const START: u32 = 0;
    /// The point at which the protocol ends.
    pub(crate) const END: u32 = 1;

    /// Builds the control flow of a protocol.
    pub(crate) fn of(global: &Global) -> Self {
        let mut flow = Flow {
            steps: vec![Vec::new(), Vec::new()],
            loops: vec![OUTSIDE; global.nodes.len()],
            heads: vec![0; global.nodes.len()],
            borders: vec![true, true],
        };
        flow.sequence(global, &global.root, (Flow::START, Flow::END), OUTSIDE);
        flow
    }

    /// The loops around a node, from the inside out.
    pub(crate) fn loops_around(&self, node: NodeId) -> impl Iterator<Item = NodeId> + '_ {
        let around = move |node: &NodeId| Some(self.loops[*node as usize]).filter(|outer| *outer != OUTSIDE);
        std::iter::successors(around(&node), around)
    }

    /// The point at the head of a loop.
    pub(crate) fn head(&self, node: NodeId) -> u32 {
        self.heads[node as usize]
    }

    /// Whether a point is a border, or leads to one by a silent step.
    pub(crate) fn is_border(&self, point: u32) -> bool {
        match self.steps[point as usize].as_slice() {
            _ if self.borders[point as usize] => true,
            // A silent step leads to the head of a loop, which is a border.
            [(_, None)] => true,
            _ => false,
        }
    }

    fn point(&mut self, is_border: bool) -> u32 {
        self.steps.push(Vec::new());
        self.borders.push(is_border);
        u32::try_from(self.steps.len() - 1).unwrap_or(u32::MAX)
    }

    fn sequence(&mut self, global: &Global, nodes: &[NodeId], (mut entry, exit): (u32, u32), around: NodeId) {
        for (index, &node) in nodes.iter().enumerate() {
            // A step that is followed by a `continue` leads directly to the loop's head.
            let target = match nodes.get(index + 1).map(|next| &global.node(*next).kind) {
                None => exit,
                Some(NodeKind::Continue { target }) => self.heads[*target as usize],
                Some(_) => self.point(std::ptr::eq(nodes, global.root.as_slice())),
            };
            self.node(global, node, (entry, target), around);
            entry = target;
        }
    }

    fn node(&mut self, global: &Global, id: NodeId, (entry, exit): (u32, u32), around: NodeId) {
        self.loops[id as usize] = around;
        let step = match &global.node(id).kind {
            NodeKind::Choice { blocks, .. } | NodeKind::Par { blocks } => {
                for block in blocks {
                    self.sequence(global, block, (entry, exit), around);
                }
                return;
            }
            NodeKind::Rec { body } => {
                let head = self.point(true);
                self.heads[id as usize] = head;
                self.sequence(global, body, (head, exit), id);
                (head, None)
            }
            NodeKind::Continue { target } if self.heads[*target as usize] == entry => return,
            NodeKind::Continue { target } => (self.heads[*target as usize], None),
            NodeKind::Message { .. }
            | NodeKind::Connect { .. }
            | NodeKind::Wrap { .. }
            | NodeKind::Disconnect { .. } => (exit, Some(id)),
        };
        self.steps[entry as usize].push(step);
    }
}
