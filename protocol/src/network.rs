//! Defines `Network`, a protocol compiled for applications: a state machine for each role, at one size of each role family.
//!
//! It extends an [`Image`] with runtime-taken branches, and with forks, which keep the machine of a role with N
//! independent peers linear in N.
//!
//! Invariants
//! * a [`RoleId`] indexes `roles`, and a [`StateId`] indexes the `nodes` of its role;
//! * at any node, at most one transition has a given direction, peer and label, counting the first edges of its forks' lanes;
//! * the lanes of a fork use disjoint channels, and their nodes have neither forks nor fallbacks;
//! * a node without edges and forks is final: it ends the role, or the lane that it is in. No lane starts at one.

mod codec;
mod cursor;
mod pool;
mod stranded;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::cursor::{Cursor, Transition};
pub use self::pool::Pool;
pub use self::stranded::IsSilent;
use crate::image::{Action, Edge, Image, RoleId, StateId};

/// The label of the receive edge that a role takes when the sender has crashed and its messages are exhausted.
pub const CRASH: &str = "crash";

/// The label of the message that the runtime sends to an external role when a role with code begins to wait for it. No protocol can
/// spell it.
pub const PROMPT: &str = "(waiting)";

/// The labels of the two edges that test a patch in an [outline](crate::Program::outline). Their payload is the patch's name.
pub const PATCH_ON: &str = "(on)";
pub const PATCH_OFF: &str = "(off)";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Network {
    /// Simple name of the global protocol.
    pub name: String,
    /// In the order of declaration, with each family expanded in place.
    pub roles: Vec<Participant>,
    pub families: Vec<Family>,
    /// Every patch of the protocol, and whether it is on.
    pub patches: BTreeMap<String, bool>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Family {
    pub name: String,
    /// Member `name[i]` is at `i - 1`.
    pub members: Vec<RoleId>,
}

/// A role, or a member of a family, with its state machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Participant {
    /// `shop`, or `trainer[3]`.
    pub name: String,
    /// Whether the role starts only when its first message arrives.
    pub on_demand: bool,
    /// Whether the role stays down after a failure, so that its peers take their [`CRASH`] edges. Its own machine has
    /// no edge for the crash.
    pub may_crash: bool,
    pub initial: StateId,
    pub nodes: Vec<Node>,
    /// By `rec` label: the role's node when all roles are at the head of that loop and no message is in transit. Every
    /// role has the same labels, even one that takes no part in the loop. A loop inside a lane has an entry only if it
    /// makes up the whole of every lane, as in a pool; a role in several of those lanes is then at their fork.
    pub loops: BTreeMap<String, StateId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub edges: Vec<Edge>,
    /// Alternatives to `edges`. The first action of any lane enters its fork.
    pub forks: Vec<Fork>,
    /// The runtime-taken branches. Each is also an ordinary path from this node.
    pub fallbacks: Vec<Fallback>,
    /// The session may end while an on-demand role waits here.
    pub may_end: bool,
}

/// Lanes that advance independently. A multicast and a gather are forks whose lanes have one edge each.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fork {
    /// The first node of each lane.
    pub lanes: Vec<StateId>,
    /// Only for a gather: it ends after this many messages, and the others are discarded.
    pub quorum: Option<u16>,
    /// The node at which the role continues when the fork has ended.
    pub join: StateId,
    /// Each peer with the lanes in which it occurs, sorted.
    peers: Vec<(RoleId, u16)>,
}

/// A branch of the role's choice that the runtime takes if the role has not chosen when the trigger fires.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fallback {
    pub trigger: Trigger,
    /// The messages that the runtime sends on the role's behalf, in order. Not empty.
    pub sends: Vec<Action>,
    /// The node after those sends. A role with code can continue only if it is final, or the head of a loop around the choice.
    pub to: StateId,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trigger {
    /// A timeout, measured from the role's arrival at the choice.
    After {
        ms: u64,
    },
    /// Fires after this many failures at the same position.
    Failure {
        count: u32,
    },
    Signal {
        name: String,
    },
}

impl Network {
    /// A protocol in which these roles exchange no messages.
    pub fn without_messages(name: &str, roles: &[&str]) -> Self {
        let roles = roles.iter().map(|role| Participant::retired(role)).collect();
        Network { name: name.to_owned(), roles, ..Network::default() }
    }

    pub fn patches_off(&self) -> BTreeSet<String> {
        self.patches.iter().filter(|(_, is_on)| !**is_on).map(|(name, _)| name.clone()).collect()
    }

    pub fn has_prompts(&self) -> bool {
        self.roles.iter().flat_map(|role| &role.nodes).flat_map(|node| &node.edges).any(|it| it.action.label == PROMPT)
    }

    pub fn role_ids(&self) -> impl Iterator<Item = RoleId> + use<> {
        (0..u16::try_from(self.roles.len()).unwrap_or(u16::MAX)).map(RoleId)
    }

    /// The role or member of that name.
    pub fn role(&self, name: &str) -> Option<RoleId> {
        let member = || {
            let (family, index) = split_member(name)?;
            self.family(family)?.members.get(index.checked_sub(1)?).copied()
        };
        member().or_else(|| self.role_ids().find(|role| self.role_name(*role) == name))
    }

    pub fn family(&self, name: &str) -> Option<&Family> {
        self.families.iter().find(|family| family.name == name)
    }

    /// The name of a role; `?` for an id that is not in this protocol.
    pub fn role_name(&self, role: RoleId) -> &str {
        self.roles.get(role.index()).map_or("?", |role| &role.name)
    }

    /// The names of the roles and families, as the protocol declares them.
    pub fn declared(&self) -> Vec<&str> {
        let mut seen = BTreeSet::new();
        self.roles.iter().map(|role| declared_name(&role.name)).filter(|name| seen.insert(*name)).collect()
    }

    pub fn sizes(&self) -> BTreeMap<String, u16> {
        let size = |family: &Family| u16::try_from(family.members.len()).unwrap_or(u16::MAX);
        self.families.iter().map(|family| (family.name.clone(), size(family))).collect()
    }

    /// A copy in which roles keep the ids that they have in `previous`. Roles that exist only in `previous` remain, with empty machines.
    #[must_use]
    pub fn renumbered(&self, previous: &Network) -> Network {
        let mut roles: Vec<Participant> = previous.roles.iter().map(|role| Participant::retired(&role.name)).collect();
        let mut ids = Vec::with_capacity(self.roles.len());
        for role in &self.roles {
            ids.push(previous.role(&role.name).unwrap_or_else(|| {
                roles.push(Participant::retired(&role.name));
                RoleId(u16::try_from(roles.len() - 1).unwrap_or(u16::MAX))
            }));
        }
        for (role, id) in self.roles.iter().zip(&ids) {
            roles[id.index()] = role.clone();
            roles[id.index()].nodes.iter_mut().for_each(|node| node.renumber(&ids));
        }
        let family = |family: &Family| Family {
            name: family.name.clone(),
            members: family.members.iter().map(|member| ids[member.index()]).collect(),
        };
        let families = self.families.iter().map(family).collect();
        Network { name: self.name.clone(), roles, families, patches: self.patches.clone() }
    }
}

/// The family and index of a name such as `trainer[3]`.
pub fn split_member(name: &str) -> Option<(&str, usize)> {
    let (family, index) = name.strip_suffix(']')?.split_once('[')?;
    Some((family, index.parse().ok()?))
}

/// Joins names, collapsing each run of consecutive members into a range: `ps, trainer[1..8]`.
pub fn folded<S: AsRef<str>>(names: &[S]) -> String {
    let follows = |one: &S, next: &S| {
        split_member(one.as_ref())
            .is_some_and(|(family, index)| split_member(next.as_ref()) == Some((family, index + 1)))
    };
    let runs = names.chunk_by(follows).map(|run| match split_member(run[0].as_ref()) {
        Some((family, first)) if run.len() > 1 => format!("{family}[{first}..{}]", first + run.len() - 1),
        _ => run[0].as_ref().to_owned(),
    });
    runs.collect::<Vec<_>>().join(", ")
}

/// The family of a member, or the name itself.
pub fn declared_name(name: &str) -> &str {
    name.split_once('[').map_or(name, |(family, _)| family)
}

impl From<&Image> for Network {
    fn from(image: &Image) -> Self {
        let roles = image.roles.iter().zip(&image.machines).map(|(name, machine)| {
            let nodes = machine.states.iter().map(|state| Node { edges: state.edges.clone(), ..Node::default() });
            Participant { initial: machine.initial, nodes: nodes.collect(), ..Participant::retired(name) }
        });
        Network { name: image.name.clone(), roles: roles.collect(), ..Network::default() }
    }
}

impl Participant {
    fn retired(name: &str) -> Self {
        let (nodes, loops) = (vec![Node::default()], BTreeMap::new());
        Participant { name: name.to_owned(), on_demand: false, may_crash: false, initial: StateId(0), nodes, loops }
    }

    /// Whether this is the empty machine that [`Network::renumbered`] leaves for a role that the protocol no longer has.
    pub fn is_retired(&self) -> bool {
        self.loops.is_empty() && matches!(&self.nodes[..], [only] if only.is_final())
    }

    /// An id that is out of range stands for a final node.
    pub fn node(&self, id: StateId) -> &Node {
        static FINAL: Node = Node { edges: Vec::new(), forks: Vec::new(), fallbacks: Vec::new(), may_end: false };
        self.nodes.get(id.index()).unwrap_or(&FINAL)
    }

    /// Whether a role's code can continue after a runtime-taken branch. Code cannot jump ahead, so the branch must end
    /// the role or return to a node that every path to the choice passes.
    pub fn code_can_continue(&self, choice: StateId, fallback: &Fallback) -> bool {
        self.node(fallback.to).is_final() || !self.reaches(self.initial, choice, Some(fallback.to))
    }

    /// Whether a path leads from one node to another without passing `avoided`.
    pub fn reaches(&self, from: StateId, to: StateId, avoided: Option<StateId>) -> bool {
        let (mut seen, mut open) = (BTreeSet::from([from]), vec![from]);
        while let Some(id) = open.pop() {
            if Some(id) == avoided {
                continue;
            }
            if id == to {
                return true;
            }
            let node = self.node(id);
            let next = node.edges.iter().map(|edge| edge.to).chain(node.forks.iter().map(|fork| fork.join));
            open.extend(next.filter(|next| seen.insert(*next)));
        }
        false
    }
}

impl Node {
    pub fn is_final(&self) -> bool {
        self.edges.is_empty() && self.forks.is_empty()
    }

    /// If this node of an [outline](crate::Program::outline) tests a patch: its name, and the next node with it on and off.
    pub fn patch(&self) -> Option<(&str, StateId, StateId)> {
        let edge = |label| self.edges.iter().find(|edge| edge.action.label == label);
        let (on, off) = (edge(PATCH_ON)?, edge(PATCH_OFF)?);
        Some((on.action.payload.first()?, on.to, off.to))
    }

    /// Whether a send is the first of a branch that the runtime takes.
    pub fn starts_fallback(&self, action: &Action) -> bool {
        self.fallbacks.iter().any(|fallback| fallback.sends.first() == Some(action))
    }

    fn renumber(&mut self, ids: &[RoleId]) {
        let sends = self.fallbacks.iter_mut().flat_map(|fallback| &mut fallback.sends);
        for action in self.edges.iter_mut().map(|edge| &mut edge.action).chain(sends) {
            action.peer = ids[action.peer.index()];
        }
        for fork in &mut self.forks {
            fork.peers.iter_mut().for_each(|(peer, _)| *peer = ids[peer.index()]);
            fork.peers.sort_unstable();
        }
    }
}

impl Fork {
    /// `nodes` must already hold the nodes of the lanes.
    pub fn new(lanes: Vec<StateId>, quorum: Option<u16>, join: StateId, nodes: &[Node]) -> Self {
        let mut peers = BTreeSet::new();
        for (lane, first) in (0..).zip(&lanes) {
            let (mut seen, mut open) = (BTreeSet::from([*first]), vec![*first]);
            while let Some(node) = open.pop().and_then(|id| nodes.get(id.index())) {
                peers.extend(node.edges.iter().map(|edge| (edge.action.peer, lane)));
                open.extend(node.edges.iter().map(|edge| edge.to).filter(|next| seen.insert(*next)));
            }
        }
        Fork { lanes, quorum, join, peers: peers.into_iter().collect() }
    }

    fn lanes_with(&self, peer: RoleId) -> impl Iterator<Item = u16> {
        let first = self.peers.partition_point(|(other, _)| *other < peer);
        self.peers[first..].iter().take_while(move |(other, _)| *other == peer).map(|(_, lane)| *lane)
    }
}
