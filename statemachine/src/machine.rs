//! The state machine: which rule an entry calls, on what, and what is kept of it besides.
//!
//! Cost of an entry: what its own size says, and what the sizes of the sessions that it changes say: one, or up to
//! [`SESSIONS_AT_ONCE`](limits::SESSIONS_AT_ONCE) if an agent came or went. Beside that, the logarithm of how many sessions,
//! agents, protocols and answered requests there are. `costs` counts it for each command.

mod applications;
mod cluster_restore;
mod imported_steps;
mod leases;
mod output_retention;
mod pending_acks;
mod queries;
mod registry;
mod reports;

#[cfg(test)]
mod bounds;
#[cfg(test)]
mod costs;

use crate::agents::Agent;
use crate::apps::AppIndex;
use crate::apps::command::AppEffect;
use crate::command::{Command, Entry, Rejection, Reply};
use crate::effect::Effect;
use crate::events::Happened;
use crate::features::{Feature, Level};
use crate::ids::{Generation, NodeId, SessionId};
use crate::index::Index;
use crate::limits;
use crate::rules::context::{Moment, RuleContext};
use crate::rules::start::Launch;
use crate::rules::{cancel, checkpoint_request, directives, pause, relocation, signal};
use crate::session::Session;
use crate::state::State;
use crate::tokens::{self, Token};

/// The whole replicated state.
///
/// Built from nothing with [`StateMachine::default`], or from a snapshot with [`StateMachine::restore`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct StateMachine {
    pub(crate) state: State,
    /// Derived from `state`, never stored.
    pub(crate) index: Index,
    /// By the entry that is being applied; nothing between two entries.
    pub(crate) happened: Vec<Happened>,
    pub(crate) app_index: AppIndex,
    /// Like `happened`.
    pub(crate) app_effects: Vec<AppEffect>,
}

/// What applying an entry gives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The answer to whoever proposed the command.
    pub reply: Reply,
    /// Work for the leader, in order. Followers drop it.
    pub effects: Vec<Effect>,
    /// What it has added to the stories of sessions, in order. The same on every node.
    pub happened: Vec<Happened>,
    pub app_effects: Vec<AppEffect>,
}

impl StateMachine {
    /// Applies the next entry of the log, which is the one at `index`.
    pub fn apply(&mut self, index: u64, entry: &Entry) -> Applied {
        self.state.time = self.state.time.max(entry.time);
        let moment = self.moment(entry.proposer);
        self.state.clients.expire(moment.time);
        let request = entry.request.filter(|_| !entry.command.repeats_itself());
        if let Some(reply) = request.and_then(|request| self.state.clients.answer(request, moment.time)) {
            return Applied { reply, effects: Vec::new(), happened: Vec::new(), app_effects: Vec::new() };
        }
        let mut effects = Vec::new();
        let reply = match self.execute(moment, index, &entry.command, &mut effects) {
            Ok(reply) => reply,
            Err(rejection) => Reply::Rejected(rejection),
        };
        if let Some(request) = request {
            self.state.clients.remember(request, moment.time, reply.clone());
        }
        let (happened, app_effects) = (std::mem::take(&mut self.happened), std::mem::take(&mut self.app_effects));
        Applied { reply, effects: directives::once_each(effects), happened, app_effects }
    }

    /// Takes note of the nodes that an entry of the log names as those of the cluster: no number is given twice, since what
    /// the first node of that number promised would count for the second.
    pub fn note_nodes(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        self.state.last_node = nodes.into_iter().fold(self.state.last_node, NodeId::max);
    }

    /// The greatest number that a node of the cluster ever had.
    pub fn last_node(&self) -> NodeId {
        self.state.last_node
    }

    fn moment(&self, proposer: NodeId) -> Moment {
        Moment { time: self.state.time, proposer, level: self.state.level }
    }

    fn execute(
        &mut self,
        moment: Moment,
        index: u64,
        command: &Command,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Rejection> {
        if let Some(feature) = command.needs().filter(|feature| !moment.speaks(*feature)) {
            return Err(Rejection::Invalid(format!("it needs feature level {}", feature.since())));
        }
        match command {
            Command::RegisterProtocol { image } => self.register_protocol(image),
            Command::DeleteProtocol { protocol } => self.delete_protocol(protocol),
            Command::StartSession { session, protocol, spec, table, generation, secret, from } => {
                let launch = Launch { session, protocol, spec, table, generation: *generation, secret: *secret, from };
                self.start_session(moment, generation.unwrap_or(Generation(index)), &launch, effects)
            }
            Command::StartSessionWithSteps { session, protocol, spec, table, secret, from, steps } => {
                let launch = Launch { session, protocol, spec, table, generation: None, secret: Some(*secret), from };
                self.start_session_with_steps(moment, Generation(index), &launch, steps, effects)
            }
            Command::DeleteSession { session, generation } => self.delete_session(session, *generation),
            Command::CancelSession { session, generation } => {
                self.on(moment, session, |scene, session| cancel::cancel(scene, session, *generation, effects))
            }
            Command::RegisterAgent { agent, instance, address, store, traits } => {
                let (id, address, registered, traits) = (agent.clone(), address.clone(), moment.time, traits.clone());
                let agent = Agent { id, instance: *instance, address, registered, store: *store, traits };
                self.register_agent(moment, agent, effects)
            }
            Command::ExpireAgent { agent, instance } => self.expire_agent(moment, agent, *instance, effects),
            Command::CatchUp => self.catch_up(moment, effects),
            Command::LoseAgent { agent } => self.declare_lost(moment, agent, effects),
            Command::CordonAgent { agent, duty } => self.cordon(moment, agent, *duty, effects),
            Command::SetLease { ttl_ms } => self.set_lease(*ttl_ms),
            Command::PauseSession { session, reason } => {
                self.on(moment, session, |scene, session| pause::by_operator(scene, session, reason, effects))
            }
            Command::ResumeSession { session, generation, from } => {
                self.on(moment, session, |scene, session| pause::resume(scene, session, *generation, *from, effects))
            }
            Command::RestartRole { session, generation, role } => self.on(moment, session, |scene, session| {
                relocation::restart_role(scene, session, *generation, *role, effects)
            }),
            Command::MoveRole { session, generation, role, to } => self.on(moment, session, |scene, session| {
                relocation::move_role(scene, session, (*generation, *role), to.as_ref(), effects)
            }),
            Command::SaveSession { session, generation, border, role } => self.on(moment, session, |scene, session| {
                checkpoint_request::save(scene, session, *generation, *border, *role, effects)
            }),
            Command::Say { session, generation, role, saying } => {
                let who = (*generation, *role);
                self.on(moment, session, |scene, session| signal::say(scene, session, who, saying, None, effects))
            }
            Command::Answer { session, generation, role, saying, after } => {
                let (who, after) = ((*generation, *role), Some(*after));
                self.on(moment, session, |scene, session| signal::say(scene, session, who, saying, after, effects))
            }
            Command::CreateToken { token, digest, access } => {
                let new = Token { digest: *digest, access: access.clone(), created: moment.time };
                tokens::create(&mut self.state.tokens, token, new).map(|()| Reply::Done)
            }
            Command::RevokeToken { token } => tokens::revoke(&mut self.state.tokens, token).map(|()| Reply::Done),
            Command::App(command) => self.apply_to_apps(index, command),
            Command::RaiseLevel { to } => self.raise_level(*to),
            Command::KnowAgent { agent, instance, token } => self.know_agent(agent, *instance, *token),
            Command::RelieveAgent { session, generation, agent, revision } => {
                self.relieve_agent(moment, (session, *generation), (agent, *revision), effects)
            }
            Command::Report(report) => self.take_report(moment, report, effects),
        }
    }

    fn raise_level(&mut self, to: Level) -> Result<Reply, Rejection> {
        if !to.is_spoken() {
            return Err(Rejection::Invalid(format!("no rules of feature level {to} are known")));
        }
        self.state.level = self.state.level.max(to);
        Ok(Reply::Done)
    }

    /// Lets a rule work on one session, and keeps the index and the list of ended sessions right.
    fn on(
        &mut self,
        moment: Moment,
        id: &SessionId,
        rule: impl FnOnce(&RuleContext<'_>, &mut Session) -> Result<Reply, Rejection>,
    ) -> Result<Reply, Rejection> {
        let State { sessions, protocols, agents, tables, .. } = &mut self.state;
        let unknown = || Rejection::UnknownSession(id.clone());
        let session = sessions.get_mut(id).ok_or_else(unknown)?.to_mut();
        let image = protocols.get(&session.protocol).ok_or_else(unknown)?;
        let (had_ended, named) = (session.has_ended(), session.table);
        let table = named.and_then(|id| tables.get(&id)).map(|table| &**table);
        self.index.remove(session);
        let (namespace, told) = (id.namespace(), session.events.back().map_or(0, |last| last.sequence));
        let result =
            rule(&RuleContext { moment, namespace, image, table, agents, index: &self.index, counted: false }, session);
        self.index.add(session);
        let new = session.events.range(session.events.partition_point(|event| event.sequence <= told)..);
        self.happened.extend(new.map(|event| Happened {
            session: id.clone(),
            generation: session.generation,
            started: session.started,
            image: image.clone(),
            event: event.clone(),
        }));
        session.events.drain(..session.events.len().saturating_sub(limits::EVENTS));
        if let Some(table) = named.filter(|table| !self.index.uses(table)) {
            tables.remove(&table);
        }
        debug_assert!(session.is_sound(image, |agent| agents.contains_key(agent)), "{session:?}");
        if session.has_ended() && !had_ended {
            self.state.ended.to_mut().push_back(id.clone());
            self.trim_ended_outputs();
            if self.state.ended.len() > limits::ENDED_SESSIONS
                && let Some(oldest) = self.state.ended.to_mut().pop_front()
            {
                if moment.speaks(Feature::Applications) {
                    self.archive(&oldest);
                }
                self.forget(&oldest);
            }
        }
        result
    }

    /// Its agents were told to end it, or are told when they come back that it is not among what stands.
    fn forget(&mut self, id: &SessionId) {
        if let Some(session) = self.state.sessions.remove(id) {
            self.index.remove(&session);
        }
    }
}
