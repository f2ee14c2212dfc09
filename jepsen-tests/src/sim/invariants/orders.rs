//! An agent's latest directive is self-contained: it has the location of every role, and the state can rebuild it for
//! the next leader.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_statemachine::StateMachine;
use rekindle_statemachine::effect::{Effect, Goal, Order, Place};
use rekindle_statemachine::ids::AgentId;
use rekindle_statemachine::session::{Phase, Session};

use super::broken;

#[derive(Debug, Default)]
pub(crate) struct Orders {
    sent: BTreeMap<AgentId, Order>,
}

impl Orders {
    /// Checks the directives that a log entry causes. Called after each entry.
    pub(crate) fn check(&mut self, machine: &StateMachine, session: &Session, effects: &[Effect]) {
        let mut told = BTreeSet::new();
        for effect in effects {
            match effect {
                Effect::Send { agent, session } => {
                    let Some(order) = machine.order(agent, session).next() else { continue };
                    told.insert(agent);
                    if self.sent.get(agent).is_some_and(|before| before.revision >= order.revision) {
                        broken("orders", format!("agent {agent} receives directive {} twice", order.revision));
                    }
                    self.sent.insert(agent.clone(), order);
                }
                Effect::Dismiss { agent, .. } => drop(self.sent.remove(agent)),
                Effect::Assign { .. } => {}
            }
        }
        // Of several directives from one entry, only the last counts. A frozen agent sends nothing, so it needs no
        // locations.
        let mut last = told.into_iter().filter_map(|agent| self.sent.get(agent));
        let works = |order: &Order| !matches!(order.goal, Goal::Freeze { .. });
        if let Some(order) = last.find(|order| works(order) && order.places != places(machine, session)) {
            broken("orders", format!("a directive lacks the placement of some roles: {order:?}"));
        }
    }

    /// Checks the directive that a new leader would send, or that a reattaching agent would get.
    pub(crate) fn check_outstanding(&self, machine: &StateMachine, agent: &AgentId) {
        // Ignore the fields that always reflect the current state: locations, blobs, pending moves, finished roles and
        // releases.
        let without = |order: &Order| {
            let mut order = Order { places: Vec::new(), blobs: Vec::new(), leaving: Vec::new(), ..order.clone() };
            order.outlived.clear();
            // A checkpoint requested during a recovery need only be sent when that ends.
            if machine.session(&order.session).is_some_and(|session| session.phase != Phase::Running) {
                order.save_at.clear();
                order.save_every = None;
            }
            if let Goal::Restore(restore) = &mut order.goal {
                restore.roles.iter_mut().for_each(|role| role.confirm_release = false);
            }
            order
        };
        let (sent, outstanding) = (self.sent.get(agent).map(without), machine.outstanding(agent).next());
        if sent != outstanding.as_ref().map(without) {
            broken("orders", format!("agent {agent} received {sent:?}, but a new leader sends {outstanding:?}"));
        }
    }
}

fn places(machine: &StateMachine, session: &Session) -> Vec<Place> {
    if session.has_ended() {
        return Vec::new();
    }
    let place = |agent: &Option<AgentId>| {
        let known = machine.agent(agent.as_ref()?)?;
        Some(Place { agent: known.id.clone(), address: known.address.clone() })
    };
    session.roles.iter().map(|role| place(&role.agent).unwrap_or_default()).collect()
}
