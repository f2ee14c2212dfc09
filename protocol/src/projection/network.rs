//! Renders the roles' state machines of a compiled protocol (a `Network`) for display. Family members that differ only in their indices are
//! shown once, and so are parallel lanes.

use std::collections::HashMap;

use super::Projection;
use crate::image::{Action, StateId};
use crate::network::{Fork, Network, Participant, declared_name};

impl Network {
    /// The machines of a role, a member or a family, or of all roles. Empty if there is no such role.
    pub fn projections(&self, wanted: Option<&str>) -> Vec<Projection> {
        let is_wanted = |name: &str| wanted.is_none_or(|wanted| wanted == name || wanted == declared_name(name));
        let roles = self.roles.iter().filter(|role| is_wanted(&role.name));
        let all: Vec<Projection> = roles.map(|role| self.projection(role, role.initial)).collect();
        let alike = |one: &Projection, other: &Projection| {
            declared_name(&one.role) == declared_name(&other.role) && shape(one) == shape(other)
        };
        let folded = all.chunk_by(alike).map(|run| match run {
            [first, .., last] => {
                Projection { role: format!("{} (likewise up to {})", first.role, last.role), ..first.clone() }
            }
            _ => run[0].clone(),
        });
        folded.collect()
    }

    fn projection(&self, role: &Participant, initial: StateId) -> Projection {
        let mut projection = Projection {
            protocol: self.name.clone(),
            role: role.name.clone(),
            initial: 0,
            states: Vec::new(),
            edges: Vec::new(),
            borders: Vec::new(),
        };
        let (mut order, mut numbers) = (vec![initial], HashMap::from([(initial, 0)]));
        while let Some(&id) = order.get(projection.states.len()) {
            let (node, from) = (role.node(id), numbers[&id]);
            let mut events: Vec<_> = node.edges.iter().map(|edge| (self.event(&edge.action, None), edge.to)).collect();
            events.extend(node.forks.iter().flat_map(|fork| self.fork(role, fork)));
            events.extend(node.fallbacks.iter().map(|fallback| (fallback.trigger.source(), fallback.to)));
            for (event, to) in events {
                let to = *numbers.entry(to).or_insert_with(|| {
                    order.push(to);
                    u32::try_from(order.len() - 1).unwrap_or(u32::MAX)
                });
                projection.edges.push((from, event, to));
            }
            let mut names: Vec<&str> =
                role.loops.iter().filter(|(_, head)| **head == id).map(|(it, _)| &**it).collect();
            projection.borders.extend((!names.is_empty()).then_some(from));
            names.extend(node.may_end.then_some("may end"));
            projection.states.push(if node.is_final() { "end".to_owned() } else { names.join(", ") });
        }
        projection
    }

    /// One event for a multicast or a gather; otherwise one for each run of lanes that are alike, and one for the join.
    fn fork(&self, role: &Participant, fork: &Fork) -> Vec<(String, StateId)> {
        let lanes: Vec<_> =
            (1..).zip(&fork.lanes).map(|(at, lane)| (at, *lane, shape(&self.projection(role, *lane)))).collect();
        let runs: Vec<_> = lanes.chunk_by(|one, other| one.2 == other.2).collect();
        let only = |lane: &StateId| match &role.node(*lane).edges[..] {
            [edge] if role.node(edge.to).is_final() => Some(&edge.action),
            _ => None,
        };
        if let (1, Some(action)) = (runs.len(), fork.lanes.first().and_then(only))
            && let Some(family) = self.family(declared_name(self.role_name(action.peer)))
            && family.members.len() == fork.lanes.len()
        {
            let quorum = fork.quorum.map_or_default(|quorum| format!("{quorum} of "));
            return vec![(self.event(action, Some(&format!("{quorum}{}[*]", family.name))), fork.join)];
        }
        let lanes = runs.iter().map(|run| match run {
            [first, .., last] => (format!("lane {} (likewise up to {})", first.0, last.0), first.1),
            _ => (format!("lane {}", run[0].0), run[0].1),
        });
        let join = fork.quorum.map_or_else(|| "all lanes".to_owned(), |quorum| format!("{quorum} lanes"));
        lanes.chain([(format!("after {join}"), fork.join)]).collect()
    }

    fn event(&self, action: &Action, peer: Option<&str>) -> String {
        let peer = peer.unwrap_or_else(|| self.role_name(action.peer));
        format!("{peer}{}{}({})", action.direction.sign(), action.label, action.payload.join(","))
    }
}

/// The edges of a machine without the indices of members.
fn shape(projection: &Projection) -> Vec<(u32, String, u32)> {
    let without_index = |event: &str| match event.split_once('[').zip(event.split_once(']')) {
        Some(((before, _), (_, after))) => format!("{before}{after}"),
        None => event.to_owned(),
    };
    projection.edges.iter().map(|(from, event, to)| (*from, without_index(event), *to)).collect()
}
