//! Describes one role's state machine independently of how roles and states are numbered, to tell whether a worker has the same machine.
//!
//! Revisions store digests of it, so a change of its content or encoding disconnects their sessions from their workers.

use std::collections::BTreeMap;

use rekindle_protocol::image::{Direction, StateId};
use rekindle_protocol::network::{Network, Participant, Trigger};
use serde::Serialize;

#[derive(Serialize)]
pub(super) enum Item<'a> {
    Role { on_demand: bool, may_crash: bool },
    State { may_end: bool },
    Edge { direction: Direction, peer: &'a str, label: &'a str, payload: &'a [String], to: usize },
    Fork { lanes: Vec<usize>, quorum: Option<u16>, join: usize },
    Fallback { trigger: &'a Trigger, labels: Vec<&'a str>, to: usize },
}

/// The role's states in breadth-first order, each followed by its transitions.
pub(super) fn outline<'a>(network: &'a Network, role: &'a Participant) -> Vec<Item<'a>> {
    let mut items = vec![Item::Role { on_demand: role.on_demand, may_crash: role.may_crash }];
    let mut order = vec![role.initial];
    let mut numbers = BTreeMap::from([(role.initial, 0)]);
    let mut visited = 0;
    while let Some(node) = order.get(visited).map(|state| role.node(*state)) {
        visited += 1;
        let mut number = |state: StateId| {
            *numbers.entry(state).or_insert_with(|| {
                order.push(state);
                order.len() - 1
            })
        };
        items.push(Item::State { may_end: node.may_end });
        let mut edges: Vec<_> =
            node.edges.iter().map(|edge| (network.role_name(edge.action.peer), &edge.action, edge.to)).collect();
        edges.sort_by_key(|&(peer, action, _)| (peer, action.direction, &action.label));
        for (peer, action, to) in edges {
            items.push(Item::Edge {
                direction: action.direction,
                peer,
                label: &action.label,
                payload: &action.payload,
                to: number(to),
            });
        }
        for fork in &node.forks {
            let lanes = fork.lanes.iter().map(|lane| number(*lane)).collect();
            items.push(Item::Fork { lanes, quorum: fork.quorum, join: number(fork.join) });
        }
        for fallback in &node.fallbacks {
            let labels = fallback.sends.iter().map(|send| send.label.as_str()).collect();
            items.push(Item::Fallback { trigger: &fallback.trigger, labels, to: number(fallback.to) });
        }
    }
    items
}
