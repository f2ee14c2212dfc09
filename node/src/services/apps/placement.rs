//! The leader's choice of an agent for a session. The state machine checks it, and never has to look at all agents.
//!
//! Invariant: only the scheduler places sessions that request resources, and it plans a round after the previous one is applied. So no
//! two choices count on the same free resources.

use std::collections::BTreeSet;

use rekindle_statemachine::StateMachine;
use rekindle_statemachine::apps::command::Host;
use rekindle_statemachine::apps::limits::SESSIONS_PER_AGENT;
use rekindle_statemachine::apps::resources::{self, Resources};
use rekindle_statemachine::apps::session::AppSession;
use rekindle_statemachine::ids::SessionId;

use crate::state::app_hub::Offer;

pub(super) struct Placement<'a> {
    state: &'a StateMachine,
    /// Attached agents that have capacity.
    agents: Vec<Candidate>,
    /// Demands that fit on no agent.
    unmet: BTreeSet<Resources>,
}

/// Its figures include the choices so far.
struct Candidate {
    offer: Offer,
    load: usize,
    /// Computed for the first session that requests resources.
    free: Option<Resources>,
}

impl Candidate {
    fn fits(&mut self, state: &StateMachine, demand: &Resources) -> bool {
        let Some(declared) = &self.offer.resources else { return true };
        let free = self.free.get_or_insert_with(|| {
            let mut free = Resources::clone(declared);
            // An agent without resources may host thousands of sessions.
            let hosted = state.app_index().hosted(&self.offer.host).take_while(|_| !declared.is_empty());
            for session in hosted.filter_map(|generation| state.apps().session(generation)) {
                subtract(&mut free, &demand_of(state, session));
            }
            free
        });
        demand.iter().all(|(name, count)| free.get(name).is_some_and(|free| free >= count))
    }
}

fn demand_of(state: &StateMachine, session: &AppSession) -> Resources {
    let spec = state.apps().spec_of(session);
    resources::demand(&spec.roles, session.network(spec))
}

fn subtract(free: &mut Resources, demand: &Resources) {
    for (name, free) in free {
        *free = free.saturating_sub(demand.get(name).copied().unwrap_or(0));
    }
}

impl<'a> Placement<'a> {
    pub(super) fn new(state: &'a StateMachine, attached: Vec<Offer>) -> Self {
        let candidate = |offer: Offer| Candidate { load: state.app_index().load(&offer.host), offer, free: None };
        let agents = attached.into_iter().map(candidate).filter(|agent| agent.load < SESSIONS_PER_AGENT).collect();
        Placement { state, agents, unmet: BTreeSet::new() }
    }

    pub(super) fn has_capacity(&self) -> bool {
        !self.agents.is_empty()
    }

    /// The least loaded agent that accepts a session without resources.
    pub(super) fn choose(&mut self, session: &SessionId) -> Option<Host> {
        let able = self.agents.iter_mut().filter(|agent| self.state.accepts(&agent.offer.host, session));
        let agent = able.min_by_key(|agent| agent.load).filter(|agent| agent.load < SESSIONS_PER_AGENT)?;
        agent.load += 1;
        Some(agent.offer.host.clone())
    }

    /// A session with resources goes to the fullest agent on which it fits, which keeps the others free for larger ones.
    pub(super) fn place(&mut self, session: &AppSession) -> Option<Host> {
        let (state, demand) = (self.state, demand_of(self.state, session));
        if demand.is_empty() {
            return self.choose(&session.id);
        }
        if self.unmet.contains(&demand) {
            return None;
        }
        let fitting: Vec<_> = self.agents.iter_mut().filter_map(|it| it.fits(state, &demand).then_some(it)).collect();
        if fitting.is_empty() {
            self.unmet.insert(demand);
            return None;
        }
        let spare = |agent: &Candidate| -> u64 {
            let requested = agent.free.iter().flatten().filter(|(name, _)| demand.contains_key(*name));
            requested.map(|(_, free)| u64::from(*free)).sum()
        };
        let able =
            fitting.into_iter().filter(|it| it.load < SESSIONS_PER_AGENT && state.accepts(&it.offer.host, &session.id));
        let agent = able.min_by_key(|agent| (spare(agent), agent.load))?;
        agent.load += 1;
        if let Some(free) = &mut agent.free {
            subtract(free, &demand);
        }
        Some(agent.offer.host.clone())
    }
}
