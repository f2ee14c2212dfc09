//! Chooses agents for sessions by load, labels and free resources, on the leader. The state machine only validates the choice, so it never
//! has to scan all agents.
//!
//! Invariant: only the scheduler places sessions that request resources, and it plans a round only after the previous
//! one is applied. So the same free resources are never allocated twice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rekindle_model::cluster::leases::Host;
use rekindle_model::command::{Command, Place};
use rekindle_model::directive::outages::Outages;
use rekindle_model::ids::{AgentId, SessionId, SessionSecret};
use rekindle_model::limits::SESSIONS_PER_AGENT;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::revision::resources::{self, Resources};
use rekindle_model::revision::roles::RoleSettings;
use rekindle_model::session::SessionHead;
use rekindle_model::session::binding::Binding;
use rekindle_model::session::placement::{Seat, Share, seats};
use rekindle_statemachine::StateMachine;

use super::affinity;
use super::spreading::{Target, distribute, has_label, subtract};
use crate::state::notifications::Offer;

pub(crate) struct Placement<'a> {
    state: &'a StateMachine,
    /// Attached agents that have capacity.
    agents: Vec<Candidate>,
    /// Demands that fit on no agent.
    unmet: BTreeSet<Resources>,
    outages: Arc<Outages>,
}

/// An agent that may receive sessions. Its load and free resources include the placements made so far in this round.
struct Candidate {
    offer: Offer,
    load: usize,
    /// Computed lazily, when the first session requests resources.
    free: Option<Resources>,
}

impl Candidate {
    /// The agent's free resources; `None` if it accepts every demand.
    fn free(&mut self, machine: &StateMachine) -> Option<&Resources> {
        let (declared, host) = (self.offer.resources.as_ref()?, &self.offer.host);
        Some(self.free.get_or_insert_with(|| {
            let mut free = Resources::clone(declared);
            // Skip the scan for an agent that declares no resources, which may host thousands of sessions.
            let involved = machine.index().involving(host).take_while(|_| !declared.is_empty());
            for session in involved.filter_map(|generation| machine.state().apps().session(generation)) {
                let spec = machine.state().apps().spec_of(session);
                if spec.spread.is_none() {
                    subtract(&mut free, &demand_of(machine, session));
                    continue;
                }
                let seats = seats(spec, session.network(spec)).filter(|(_, role)| !role.resources.is_empty());
                for (_, role) in seats.filter(|(seat, _)| session.host_of(*seat) == Some(host)) {
                    subtract(&mut free, &role.resources);
                }
            }
            free
        }))
    }

    fn fits(&mut self, machine: &StateMachine, demand: &Resources) -> bool {
        self.free(machine).is_none_or(|free| demand.iter().all(|(name, count)| free.get(name) >= Some(count)))
    }

    /// Whether it can run a session that requests no resources.
    fn takes(
        &self,
        machine: &StateMachine,
        session: &SessionId,
        (spec, binding): (&RevisionSpec, &Binding),
        outages: &Outages,
    ) -> bool {
        self.load < SESSIONS_PER_AGENT
            && machine.accepts(&self.offer.host, session)
            && self.has_labels(machine, &spec.roles)
            && self.offer.serves(spec, binding, outages)
    }

    fn is(&self, agent: Option<&AgentId>) -> bool {
        Some(&self.offer.host.agent) == agent
    }

    /// Whether the agent has all labels that these roles require. An agent that accepts every demand also matches every label.
    fn has_labels(&self, machine: &StateMachine, roles: &[RoleSettings]) -> bool {
        let name = &self.offer.host.agent;
        let has = |label: &String| {
            machine.state().agent(name).is_some_and(|agent| has_label(&name.0, &agent.traits.labels, label))
        };
        self.offer.resources.is_none() || roles.iter().flat_map(|role| &role.labels).all(has)
    }
}

fn demand_of(machine: &StateMachine, session: &SessionHead) -> Resources {
    let spec = machine.state().apps().spec_of(session);
    resources::demand(&spec.roles, session.network(spec))
}

impl<'a> Placement<'a> {
    pub(crate) fn new(state: &'a StateMachine, attached: Vec<Offer>) -> Self {
        let candidate = |offer: Offer| Candidate { load: state.index().load(&offer.host), offer, free: None };
        let agents = attached.into_iter().map(candidate).filter(|agent| agent.load < SESSIONS_PER_AGENT).collect();
        Placement { state, agents, unmet: BTreeSet::new(), outages: Arc::default() }
    }

    /// Lets sessions run without the services that are down.
    pub(crate) fn despite(self, outages: Arc<Outages>) -> Self {
        Placement { outages, ..self }
    }

    pub(crate) fn has_capacity(&self) -> bool {
        !self.agents.is_empty()
    }

    /// Whether some agent has the workers for a session that follows `spec`.
    pub(crate) fn serves(&self, spec: &RevisionSpec, binding: &Binding) -> bool {
        self.agents.iter().any(|agent| agent.offer.serves(spec, binding, &self.outages))
    }

    /// The least loaded agent that accepts a session without resources.
    pub(crate) fn choose(&mut self, session: &SessionId, spec: &RevisionSpec, binding: &Binding) -> Option<Host> {
        self.choose_for(session, (spec, binding), None)
    }

    fn choose_for(
        &mut self,
        session: &SessionId,
        (spec, binding): (&RevisionSpec, &Binding),
        wanted: Option<&AgentId>,
    ) -> Option<Host> {
        let able = self.agents.iter_mut().filter(|it| it.takes(self.state, session, (spec, binding), &self.outages));
        let agent = able.min_by_key(|agent| (!agent.is(wanted), agent.load))?;
        agent.load += 1;
        Some(agent.offer.host.clone())
    }

    fn usual_agent(&self, session: &SessionHead, spec: &RevisionSpec) -> Option<AgentId> {
        (self.agents.len() > 1 && affinity::applies(session, spec)).then_some(())?;
        let able =
            self.agents.iter().filter(|it| it.takes(self.state, &session.id, (spec, &session.binding), &self.outages));
        let loads: Vec<_> = able.map(|it| (&it.offer.host.agent, it.load)).collect();
        affinity::choose(&session.id, &loads).cloned()
    }

    /// The least loaded agent to which a role can move now. Unless the session is spread over agents, all its roles must fit there.
    pub(crate) fn destination(
        mut self,
        session: &SessionHead,
        role: &str,
        is_allowed: impl Fn(&Host) -> bool,
    ) -> Option<Host> {
        let (state, spec) = (self.state, self.state.state().apps().spec_of(session));
        let (roles, demand) = match spec.settings(role).filter(|_| spec.spread.is_some()) {
            Some(settings) => (std::slice::from_ref(settings), settings.resources.clone()),
            None => (&spec.roles[..], demand_of(state, session)),
        };
        self.agents.retain_mut(|it| {
            let accepts = is_allowed(&it.offer.host) && state.accepts(&it.offer.host, &session.id);
            accepts
                && it.offer.serves(spec, &session.binding, &self.outages)
                && it.has_labels(state, roles)
                && it.fits(state, &demand)
        });
        let load = |agent: &Candidate| agent.load + state.index().delegations(&agent.offer.host);
        self.agents.into_iter().min_by_key(load).map(|agent| agent.offer.host)
    }

    /// Chooses an agent for a session. One that requests resources goes to the fullest agent on which it fits (best
    /// fit), which keeps the others free for larger sessions. The destination of a pending move takes precedence, if it
    /// can still run the session.
    pub(crate) fn place(&mut self, session: &SessionHead) -> Option<Host> {
        let (machine, demand) = (self.state, demand_of(self.state, session));
        let spec = machine.state().apps().spec_of(session);
        let wanted = session.placement.destinations().next().map(|(_, agent)| agent);
        if demand.is_empty() {
            let usual = self.usual_agent(session, spec);
            return self.choose_for(&session.id, (spec, &session.binding), wanted.or(usual.as_ref()));
        }
        if self.unmet.contains(&demand) {
            return None;
        }
        let fitting: Vec<_> = self.agents.iter_mut().filter_map(|it| it.fits(machine, &demand).then_some(it)).collect();
        if fitting.is_empty() {
            self.unmet.insert(demand);
            return None;
        }
        let spare = |agent: &Candidate| -> u64 {
            let requested = agent.free.iter().flatten().filter(|(name, _)| demand.contains_key(*name));
            requested.map(|(_, free)| u64::from(*free)).sum()
        };
        let able = fitting
            .into_iter()
            .filter(|it| it.load < SESSIONS_PER_AGENT && machine.accepts(&it.offer.host, &session.id));
        let able = able.filter(|it| it.has_labels(machine, &spec.roles));
        let agent = able.min_by_key(|agent| (!agent.is(wanted), spare(agent), agent.load))?;
        agent.load += 1;
        if let Some(free) = &mut agent.free {
            subtract(free, &demand);
        }
        Some(agent.offer.host.clone())
    }

    /// Places a session's seats on several agents: all or none for a new session, and as many as fit for one that already has workers.
    pub(crate) fn spread(&mut self, session: &SessionHead) -> Option<Command> {
        let (machine, has_home) = (self.state, session.host().is_some());
        let is_new = !has_home && session.placement.delegations().is_empty();
        let spec = machine.state().apps().spec_of(session);
        let (label, demand) = (spec.spread.as_ref()?, demand_of(machine, session));
        if (!has_home && session.placement.awaits_delegates()) || (is_new && !self.has_in_total(&demand)) {
            return None;
        }
        let (mut agents, mut targets) = (Vec::new(), Vec::new());
        for candidate in self.agents.iter_mut().filter(|it| it.load < SESSIONS_PER_AGENT) {
            let host = &candidate.offer.host;
            let is_able = machine.accepts(host, &session.id) && session.placement.may_delegate_to(host);
            let Some(agent) = machine.state().agent(&host.agent).filter(|_| is_able) else { continue };
            let load = candidate.load + machine.index().delegations(host);
            targets.push(Target {
                name: host.agent.0.clone(),
                labels: &agent.traits.labels,
                free: candidate.free(machine).cloned(),
                load,
            });
            agents.push((candidate, &agent.address));
        }
        let target_of = |host: &Host| agents.iter().position(|(candidate, _)| candidate.offer.host == *host);
        let wanted: BTreeMap<_, _> = session.placement.destinations().filter(|_| is_new).collect();
        let (mut placed, mut open) = (Vec::new(), Vec::new());
        for (seat, role) in seats(spec, session.network(spec)) {
            if let Some(host) = session.host_of(seat) {
                placed.push((seat, role, target_of(host)));
            } else {
                let agent = wanted.get(&seat.role);
                open.push((seat, role, agent.and_then(|it| agents.iter().position(|(to, _)| to.is(Some(it))))));
            }
        }
        let chosen = distribute(&targets, label, &placed, &open);
        let missing = chosen.iter().filter(|(_, _, target)| target.is_none()).count();
        if (is_new && missing > 0) || (has_home && missing == chosen.len()) {
            return None;
        }
        // Every message passes through the home agent, and the first role usually takes part in most of them.
        let first = chosen.first().and_then(|(_, _, target)| *target).unwrap_or(0);
        let home = session.host().or_else(|| Some(&agents.get(first)?.0.offer.host))?.clone();
        let mut seats: BTreeMap<usize, BTreeSet<Seat>> = BTreeMap::new();
        for (seat, role, at) in chosen.into_iter().filter_map(|(seat, role, target)| Some((seat, role, target?))) {
            seats.entry(at).or_default().insert(seat);
            if let Some(free) = &mut agents[at].0.free {
                subtract(free, &role.resources);
            }
        }
        let share = |(at, seats): (usize, _)| {
            let (candidate, address) = &mut agents[at];
            candidate.load += 1;
            let (host, token) = (candidate.offer.host.clone(), SessionSecret::new(rand::random()));
            Share { host, address: String::clone(address), token, seats }
        };
        let (planned_for, shares) =
            ((session.placement.epoch, session.revision), seats.into_iter().map(share).collect());
        Some(Command::Place(Box::new(Place { session: session.generation, planned_for, home, shares })))
    }

    /// Whether all agents together have enough free resources. This cheap check rules out most sessions of a backlog.
    fn has_in_total(&mut self, demand: &Resources) -> bool {
        demand.iter().all(|(name, count)| {
            let amount = |free: &Resources| free.get(name).copied().unwrap_or(0);
            let free = self.agents.iter_mut().map(|agent| agent.free(self.state).map_or(u32::MAX, amount));
            free.fold(0, u32::saturating_add) >= *count
        })
    }
}
