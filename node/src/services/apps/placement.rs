//! The leader's choice of an agent for a session. The state machine checks it, and never has to look at all agents.

use rekindle_statemachine::StateMachine;
use rekindle_statemachine::apps::command::Host;
use rekindle_statemachine::apps::limits::SESSIONS_PER_AGENT;
use rekindle_statemachine::ids::SessionId;

pub(super) struct Placement<'a> {
    state: &'a StateMachine,
    /// Attached agents that have capacity, with their load including the choices so far.
    loads: Vec<(usize, Host)>,
}

impl<'a> Placement<'a> {
    pub(super) fn new(state: &'a StateMachine, attached: Vec<Host>) -> Self {
        let loads = attached.into_iter().map(|host| (state.app_index().load(&host), host));
        Placement { state, loads: loads.filter(|(load, _)| *load < SESSIONS_PER_AGENT).collect() }
    }

    pub(super) fn has_capacity(&self) -> bool {
        !self.loads.is_empty()
    }

    /// The least loaded agent that accepts the session.
    pub(super) fn choose(&mut self, session: &SessionId) -> Option<Host> {
        let able = self.loads.iter_mut().filter(|(_, host)| self.state.accepts(host, session));
        let (load, host) = able.min_by_key(|(load, _)| *load).filter(|(load, _)| *load < SESSIONS_PER_AGENT)?;
        *load += 1;
        Some(host.clone())
    }
}
