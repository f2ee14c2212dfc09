//! A global protocol with its subprotocols inlined: the form that checks and projection work on.
//!
//! Invariants
//! * a [`NodeKind::Continue`] is inside the loop that it names;
//! * a [`NodeKind::Rec`] is in a sequence only if a `continue` targets it; a choice holds no empty branch;
//! * nesting is bounded by [`MAX_DEPTH`](inline::MAX_DEPTH), which bounds recursion over it; sequences are flat
//!   vectors.

pub(crate) mod automaton;
mod crashes;
mod externals;
pub(crate) mod flow;
pub(crate) mod inline;
mod messages;
pub(crate) mod parts;
pub(crate) mod sizes;

use std::collections::BTreeMap;

use crate::diagnostics::{Diagnostic, Span};
use crate::network::Trigger;
use crate::syntax::names::Name;

pub(crate) use crashes::CRASH;
pub(crate) use messages::{MessageId, Messages};
use sizes::Members;

/// A node of [`Global`].
pub(crate) type NodeId = u32;

/// A role, as an index into [`Global::roles`].
pub(crate) type Role = u16;

/// An inlined global protocol.
#[derive(Clone, Debug, Default)]
pub(crate) struct Global {
    pub(crate) name: Name,
    /// Where the protocol is named.
    pub(crate) span: Span,
    /// Roles start unconnected.
    pub(crate) explicit: bool,
    pub(crate) roles: Vec<RoleInfo>,
    pub(crate) nodes: Vec<Node>,
    pub(crate) root: Vec<NodeId>,
    pub(crate) messages: Messages,
    /// Roles that never crash. If none is named and nothing handles a crash, crashes are not part of the protocol.
    pub(crate) reliable: Vec<bool>,
    /// The non-basic constructs that the protocol uses, with the first occurrence of each.
    pub(crate) features: Vec<(Feature, Span)>,
    /// Warnings about constructs that inlining dropped: harmless, but possibly unintended.
    pub(crate) warnings: Vec<Diagnostic>,
    /// The node of each interaction; interaction `n` is at index `n - 1`.
    pub(crate) interactions: Vec<NodeId>,
    pub(crate) families: Vec<FamilyInfo>,
    /// Multicasts and gathers, by their first message.
    pub(crate) groups: BTreeMap<NodeId, Group>,
    /// The branches that the runtime takes, by choice and block.
    pub(crate) triggers: BTreeMap<(NodeId, usize), (Trigger, Span)>,
    /// The names of the loops outside any `par` or `foreach`. A pool, which is a `par` whose parts are loops of the
    /// same name, counts as one loop.
    pub(crate) loops: BTreeMap<NodeId, Name>,
    /// The choices that stand for patches, if both of their blocks are inlined. Their blocks may be empty, and no role chooses.
    pub(crate) patches: BTreeMap<NodeId, Patch>,
    /// All members of each family are interchangeable: they are only named by `W[*]`, or by `W[i]` inside `par i in W`
    /// or a `foreach i in W` whose copies share no channel.
    pub(crate) symmetric: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Patch {
    pub(crate) name: Name,
    /// Whether it makes up a whole branch of a choice. Its empty block then removes that branch.
    pub(crate) is_branch: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct FamilyInfo {
    /// Its public name.
    pub(crate) name: String,
    pub(crate) members: Members,
}

/// A multicast or a gather: consecutive messages of a sequence, one between `hub` and each of at least two members.
///
/// The checks assume that order. In a network the hub may send or receive them in any order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Group {
    pub(crate) hub: Role,
    pub(crate) members: Members,
    /// The number of messages that completes a gather, if less than the number of members.
    pub(crate) quorum: Option<u16>,
}

/// A declared role, or a member of a family.
#[derive(Clone, Debug)]
pub(crate) struct RoleInfo {
    /// Its name in the source, for findings.
    pub(crate) name: String,
    /// Its public name, for running and drawing the protocol.
    pub(crate) public: String,
    pub(crate) span: Span,
    /// Whether the role is on demand, so that it need not be notified of branches in which it takes no part.
    pub(crate) on_demand: bool,
}

/// A construct that a check or the runtime must handle specially.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    Connections,
    Wrap,
    Par,
    Delegation,
    Reliable,
    Crash,
    Family,
    Quorum,
    Trigger,
    OnDemand,
}

/// One construct and its place in the source.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) kind: NodeKind,
    pub(crate) span: Span,
}

/// The constructs left after inlining.
#[derive(Clone, Debug)]
pub(crate) enum NodeKind {
    /// One message to one receiver; `number` counts interactions from 1.
    Message {
        from: Role,
        to: Role,
        message: MessageId,
        number: u32,
        /// Nothing is sent: `from` has crashed permanently, and `to` handles it.
        crash: bool,
    },
    /// A message that opens a connection.
    Connect {
        from: Role,
        to: Role,
        message: MessageId,
        number: u32,
    },
    Disconnect {
        left: Role,
        right: Role,
    },
    Wrap {
        from: Role,
        to: Role,
    },
    Choice {
        at: Role,
        blocks: Vec<Vec<NodeId>>,
    },
    Rec {
        body: Vec<NodeId>,
    },
    Continue {
        target: NodeId,
    },
    Par {
        blocks: Vec<Vec<NodeId>>,
    },
}

impl Global {
    pub(crate) fn node(&self, id: NodeId) -> &Node {
        &self.nodes[id as usize]
    }

    /// Whether the protocol uses a construct.
    pub(crate) fn uses(&self, wanted: Feature) -> bool {
        self.features.iter().any(|(feature, _)| *feature == wanted)
    }

    /// Whether the protocol uses extensions to Scribble. It is then checked compositionally, and as a network.
    pub(crate) fn is_extended(&self) -> bool {
        [Feature::Family, Feature::Trigger, Feature::OnDemand].into_iter().any(|feature| self.uses(feature))
    }

    /// Whether crashes are part of the protocol: roles that are not reliable may stop permanently at any point.
    pub(crate) fn handles_crashes(&self) -> bool {
        self.uses(Feature::Crash) || self.uses(Feature::Reliable)
    }

    /// Whether a role sends, receives, connects or otherwise acts in a leaf node.
    pub(crate) fn takes_part(&self, role: Role, node: NodeId) -> bool {
        match self.node(node).kind {
            NodeKind::Message { from, to, .. }
            | NodeKind::Connect { from, to, .. }
            | NodeKind::Wrap { from, to }
            | NodeKind::Disconnect { left: from, right: to } => from == role || to == role,
            _ => false,
        }
    }

    /// A role's name in the source.
    pub(crate) fn role_name(&self, role: Role) -> &str {
        &self.roles[usize::from(role)].name
    }

    /// A role's public name.
    pub(crate) fn public_name(&self, role: Role) -> &str {
        &self.roles[usize::from(role)].public
    }

    /// The interaction of that number.
    pub(crate) fn interaction(&self, number: u32) -> &Node {
        self.node(self.interactions[number as usize - 1])
    }

    /// All roles in order.
    pub(crate) fn role_ids(&self) -> impl Iterator<Item = Role> + use<> {
        0..Role::try_from(self.roles.len()).unwrap_or(Role::MAX)
    }
}
