//! Builds graphs of the state machines of an unfinished session's roles, with each role's current state according to the log.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_proto::v1;
use rekindle_protocol::image::{Action, Direction, RoleId, StateId};
use rekindle_protocol::network::{Cursor, Fork, Network, Participant, declared_name, folded};

/// For a state machine with more states, the graph has no edges and shows only each role's next actions.
const MAX_STATES: usize = 64;

/// One graph per role. Members of a family share a graph if their state machines have the same edges.
pub(crate) fn graphs(network: &Network, cursors: &[Cursor]) -> Vec<v1::AppRoleGraph> {
    let mut graphs: Vec<v1::AppRoleGraph> = Vec::new();
    for (role, cursor) in network.roles.iter().zip(cursors).filter(|(role, _)| !role.node(role.initial).is_final()) {
        let (states, family) = (states(role), declared_name(&role.name));
        let edges = if states.len() <= MAX_STATES { edges(network, role, &states) } else { Vec::new() };
        let at = graphs.iter().position(|graph| graph.role == family && graph.edges == edges).unwrap_or_else(|| {
            graphs.push(v1::AppRoleGraph { role: family.to_owned(), edges, places: Vec::new() });
            graphs.len() - 1
        });
        let (state, next) = (number(&states, cursor.state()), next(network, role, cursor));
        let places = &mut graphs[at].places;
        match places.iter_mut().find(|place| place.state == state && place.next == next) {
            Some(place) => place.roles.push(role.name.clone()),
            None => places.push(v1::AppRolePlace {
                state,
                roles: vec![role.name.clone()],
                next,
                sends: sends(role, cursor),
            }),
        }
    }
    graphs
}

/// The states outside forks, in breadth-first order with the final ones last. The search stops beyond [`MAX_STATES`].
fn states(role: &Participant) -> Vec<StateId> {
    let (mut states, mut visited) = (vec![role.initial], 0);
    while let Some(node) = states.get(visited).filter(|_| visited <= MAX_STATES).map(|id| role.node(*id)) {
        for to in node.edges.iter().map(|edge| edge.to).chain(node.forks.iter().map(|fork| fork.join)) {
            if !states.contains(&to) {
                states.push(to);
            }
        }
        visited += 1;
    }
    states.sort_by_key(|id| role.node(*id).is_final());
    states
}

fn number(states: &[StateId], state: StateId) -> u32 {
    (0..).zip(states).find(|(_, it)| **it == state).map_or(0, |(number, _)| number)
}

fn edges(network: &Network, role: &Participant, states: &[StateId]) -> Vec<v1::AppGraphEdge> {
    let mut edges = Vec::new();
    for (from, node) in (0..).zip(states.iter().map(|id| role.node(*id))) {
        for edge in &node.edges {
            let mut text = describe(network, [&edge.action]).concat();
            if let Some(fallback) = node.fallbacks.iter().find(|it| it.sends.first() == Some(&edge.action)) {
                text = format!("{}: {text}", fallback.trigger.source());
            }
            edges.push(v1::AppGraphEdge { from, to: number(states, edge.to), text, parallel: Vec::new() });
        }
        for fork in &node.forks {
            let parallel = describe(network, actions_in(role, fork));
            let text = format!("in parallel: {}", parallel.join("; "));
            edges.push(v1::AppGraphEdge { from, to: number(states, fork.join), text, parallel });
        }
    }
    edges
}

fn actions_in<'a>(role: &'a Participant, fork: &Fork) -> Vec<&'a Action> {
    let (mut seen, mut actions) = (BTreeSet::new(), Vec::new());
    let mut open: Vec<StateId> = fork.lanes.iter().rev().copied().collect();
    while let Some(state) = open.pop() {
        if seen.insert(state) {
            actions.extend(role.node(state).edges.iter().map(|edge| &edge.action));
            open.extend(role.node(state).edges.iter().map(|edge| edge.to));
        }
    }
    actions
}

fn next(network: &Network, role: &Participant, cursor: &Cursor) -> Vec<String> {
    describe(network, cursor.transitions(role).map(|transition| &transition.edge.action))
}

fn sends(role: &Participant, cursor: &Cursor) -> Vec<String> {
    cursor.answers(role).map(|it| it.edge.action.label.clone()).collect::<BTreeSet<_>>().into_iter().collect()
}

/// One phrase for each direction and label, such as `send item to worker[1..8]`.
fn describe<'a>(network: &Network, actions: impl IntoIterator<Item = &'a Action>) -> Vec<String> {
    let mut peers: BTreeMap<(Direction, &str), BTreeSet<RoleId>> = BTreeMap::new();
    for action in actions {
        peers.entry((action.direction, &action.label)).or_default().insert(action.peer);
    }
    let phrase = |((direction, label), peers): ((Direction, &str), BTreeSet<RoleId>)| {
        let peers = folded(&peers.into_iter().map(|peer| network.role_name(peer)).collect::<Vec<_>>());
        match direction {
            Direction::Send => format!("send {label} to {peers}"),
            Direction::Receive => format!("receive {label} from {peers}"),
        }
    };
    peers.into_iter().map(phrase).collect()
}
