//! Converts a role's state machine to the form in which the `start` frame carries it. A worker follows it to tell the role what it may
//! send.

use std::collections::BTreeSet;

use rekindle_protocol::image::{Direction, Edge, StateId};
use rekindle_protocol::network::{Fork, Network, Participant};
use serde::{Deserialize, Serialize};

/// Every `start` frame carries the machine, so a larger one is left out.
const MAX_EDGES: usize = 512;

/// The part of a role's state machine that is outside lanes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    edges: Vec<MachineEdge>,
    /// The states in which the role may enter lanes that `edges` does not describe.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    forks: Vec<StateId>,
}

/// The source, whether the role sends, the peer, the label, the payload's type names, and the target.
type MachineEdge = (StateId, bool, String, String, Vec<String>, StateId);

impl Machine {
    pub fn of(network: &Network, role: &Participant) -> Option<Box<Self>> {
        let mut machine = Machine::default();
        let (mut pending, mut seen) = (vec![role.initial], BTreeSet::new());
        while let Some(state) = pending.pop() {
            if !seen.insert(state) {
                continue;
            }
            let node = role.node(state);
            let describe = |Edge { action, .. }: &Edge, peer: String, to: StateId| {
                (state, action.direction == Direction::Send, peer, action.label.clone(), action.payload.clone(), to)
            };
            for edge in &node.edges {
                machine.edges.push(describe(edge, network.role_name(edge.action.peer).to_owned(), edge.to));
                pending.push(edge.to);
            }
            for fork in &node.forks {
                match whole_family(network, role, fork) {
                    Some((family, edge)) => machine.edges.push(describe(edge, format!("{family}[*]"), fork.join)),
                    None => machine.forks.push(state),
                }
                pending.push(fork.join);
            }
            if machine.edges.len() > MAX_EDGES {
                return None;
            }
        }
        Some(Box::new(machine))
    }
}

/// If the fork is a multicast to a whole family or a gather from it: the family, and the edge of its first lane.
fn whole_family<'a>(network: &'a Network, role: &'a Participant, fork: &Fork) -> Option<(&'a str, &'a Edge)> {
    let only_edge = |lane: &StateId| match &role.node(*lane).edges[..] {
        [edge] if role.node(edge.to).is_final() => Some(edge),
        _ => None,
    };
    let edges: Vec<&Edge> = fork.lanes.iter().map(only_edge).collect::<Option<_>>()?;
    let first = *edges.first()?;
    let is_alike = |it: &&Edge| it.action.direction == first.action.direction && it.action.label == first.action.label;
    let family = network.families.iter().find(|it| it.members.iter().eq(edges.iter().map(|edge| &edge.action.peer)))?;
    edges.iter().all(is_alike).then_some((&family.name, first))
}
