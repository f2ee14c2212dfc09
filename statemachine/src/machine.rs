//! The state machine: which rule an entry calls, on what, and what is kept of it besides.
//!
//! Cost of an entry: what its own size says, and what the sizes of the sessions that it changes say: one, or up to
//! [`SESSIONS_AT_ONCE`](limits::SESSIONS_AT_ONCE) if an agent came or went. Beside that, the logarithm of how many sessions,
//! agents, protocols and answered requests there are. `costs` counts it for each command.

mod applications;
mod elsewhere;
mod inheritance;
mod leases;
mod output_retention;

#[cfg(test)]
mod bounds;
#[cfg(test)]
mod costs;

use std::ops::RangeBounds;

use rekindle_protocol::image::{Image, RoleId};

use crate::agents::{Agent, Awaited, Owed};
use crate::apps::AppIndex;
use crate::apps::command::AppEffect;
use crate::command::{Command, Entry, Rejection, Reply};
use crate::effect::Effect;
use crate::events::Happened;
use crate::features::{Feature, Level};
use crate::ids::{AgentId, EntryTime, Generation, NodeId, ProtocolId, SessionId, TokenName};
use crate::index::Index;
use crate::limits;
use crate::protocols;
use crate::rules::scene::{Moment, Process, Report, Scene, require_named};
use crate::rules::start::Launch;
use crate::rules::{
    acknowledgement, cancel, checkpoint, deadlock, departure, failure, finish, giving, hold, letting_go, orders, pause,
    placement, position, saving, saying, start, stepping, version,
};
use crate::session::{Phase, Session};
use crate::shared::{Shared, SharedMap};
use crate::state::State;
use crate::tables::table_id;
use crate::tokens::{self, Token};
use crate::view::{Outstanding, View};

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
        Applied { reply, effects: orders::once_each(effects), happened, app_effects }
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
            Command::ResumeSession { session, generation, from } => {
                self.on(moment, session, |scene, session| pause::resume(scene, session, *generation, *from, effects))
            }
            Command::RestartRole { session, generation, role } => self.on(moment, session, |scene, session| {
                departure::restart_role(scene, session, *generation, *role, effects)
            }),
            Command::MoveRole { session, generation, role, to } => self.on(moment, session, |scene, session| {
                departure::move_role(scene, session, (*generation, *role), to.as_ref(), effects)
            }),
            Command::SaveSession { session, generation, border, role } => self.on(moment, session, |scene, session| {
                saving::save(scene, session, *generation, *border, *role, effects)
            }),
            Command::Say { session, generation, role, saying } => {
                let who = (*generation, *role);
                self.on(moment, session, |scene, session| saying::say(scene, session, who, saying, None, effects))
            }
            Command::Answer { session, generation, role, saying, after } => {
                let (who, after) = ((*generation, *role), Some(*after));
                self.on(moment, session, |scene, session| saying::say(scene, session, who, saying, after, effects))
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
            report => self.take_report(moment, report, effects),
        }
    }

    /// What an agent says of a role.
    #[allow(clippy::too_many_lines, reason = "one flat match")]
    fn take_report(
        &mut self,
        moment: Moment,
        command: &Command,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Rejection> {
        let process = |&generation, &role, &incarnation| Process { generation, role, incarnation };
        match command {
            Command::ReportFailure {
                session,
                generation,
                role,
                incarnation,
                kind,
                cause,
                history,
                age_ms,
                last_words,
            } => {
                let report = Report { process: process(generation, role, incarnation), history };
                let detected = EntryTime(moment.time.0.saturating_sub(*age_ms));
                let seen = failure::Seen { kind: *kind, cause, detected, last_words };
                self.on(moment, session, |scene, session| {
                    failure::report_failure(scene, session, report, &seen, effects)
                })
            }
            Command::ReportPosition { session, generation, role, incarnation, recovery, history } => {
                let report = Report { process: process(generation, role, incarnation), history };
                self.on(moment, session, |scene, session| {
                    position::report_position(scene, session, report, *recovery, effects)
                })
            }
            Command::AcknowledgeRestore { session, generation, role, incarnation, recovery, revision } => {
                let process = process(generation, role, incarnation);
                self.on(moment, session, |scene, session| {
                    acknowledgement::acknowledge(scene, session, process, *recovery, *revision, effects)
                })
            }
            Command::FinishRole { session, generation, role, incarnation, history, fault } => {
                let report = Report { process: process(generation, role, incarnation), history };
                self.on(moment, session, |scene, session| {
                    finish::finish(scene, session, report, fault.as_ref(), effects)
                })
            }
            Command::LeaveRole { session, generation, role, incarnation, history } => {
                let report = Report { process: process(generation, role, incarnation), history };
                self.on(moment, session, |scene, session| departure::leave_role(scene, session, report, effects))
            }
            Command::StoreCheckpoint { session, generation, role, incarnation, after, steps, raised, data } => {
                let process = process(generation, role, incarnation);
                let saved = checkpoint::Saved { after: *after, steps, raised: raised.as_deref(), data, outputs: None };
                self.on(moment, session, |scene, session| {
                    checkpoint::store_checkpoint(scene, session, process, &saved, effects)
                })
            }
            Command::StoreCheckpointWithOutputs {
                session,
                generation,
                role,
                incarnation,
                after,
                steps,
                raised,
                data,
                outputs,
            } => {
                let process = process(generation, role, incarnation);
                let saved =
                    checkpoint::Saved { after: *after, steps, raised: Some(raised), data, outputs: Some(*outputs) };
                self.on(moment, session, |scene, session| {
                    checkpoint::store_checkpoint(scene, session, process, &saved, effects)
                })
            }
            Command::RequestCheckpoints { session, generation, role, incarnation, stable, every } => {
                let process = process(generation, role, incarnation);
                self.on(moment, session, |scene, session| {
                    saving::request_checkpoints(scene, session, process, (*stable, *every), effects)
                })
            }
            Command::RecordQuestion { session, generation, role, incarnation, position, sent, digest } => {
                let process = process(generation, role, incarnation);
                self.on(moment, session, |scene, session| {
                    saying::record_question(scene, session, process, (*position, *sent), *digest)
                })
            }
            Command::LetGo { session, generation, role, agent, revision } => {
                self.on(moment, session, |scene, session| {
                    letting_go::let_go(scene, session, (*generation, *role), (agent, *revision), effects)
                })
            }
            Command::Warn { session, generation, role, incarnation, warning } => {
                let process = process(generation, role, incarnation);
                self.on(moment, session, |scene, session| hold::warn(scene, session, process, warning))
            }
            Command::ReportHold { session, generation, role, incarnation, hold: why } => {
                let process = process(generation, role, incarnation);
                self.on(moment, session, |scene, session| {
                    hold::report_hold(scene, session, process, why.as_ref(), effects)
                })
            }
            Command::ReportVersion { session, generation, role, incarnation, version } => {
                let process = process(generation, role, incarnation);
                self.on(moment, session, |scene, session| version::report(scene, session, process, *version))
            }
            Command::ReportBlocked { session, generation, role, incarnation, blocked, revision } => {
                let process = process(generation, role, incarnation);
                self.on(moment, session, |scene, session| {
                    deadlock::report_blocked(scene, session, process, blocked, *revision, effects)
                })
            }
            Command::BeginStep { session, generation, role, incarnation, number, key, position } => {
                let process = process(generation, role, incarnation);
                self.on(moment, session, |scene, session| {
                    stepping::begin(scene, session, process, (key, *number), *position)
                })
            }
            Command::EndStep { session, generation, role, incarnation, key, result, position } => {
                let process = process(generation, role, incarnation);
                self.on(moment, session, |_, session| stepping::end(session, process, key, result, *position))
            }
            Command::GiveOut { session, generation, role, incarnation, number, stands_from, data } => {
                let process = process(generation, role, incarnation);
                let place = (*number, *stands_from);
                self.on(moment, session, |scene, session| giving::give_out(scene, session, process, place, data))
            }
            Command::RegisterProtocol { .. }
            | Command::DeleteProtocol { .. }
            | Command::StartSession { .. }
            | Command::StartSessionWithSteps { .. }
            | Command::DeleteSession { .. }
            | Command::CancelSession { .. }
            | Command::RegisterAgent { .. }
            | Command::ExpireAgent { .. }
            | Command::CatchUp
            | Command::LoseAgent { .. }
            | Command::ResumeSession { .. }
            | Command::RestartRole { .. }
            | Command::MoveRole { .. }
            | Command::SaveSession { .. }
            | Command::Say { .. }
            | Command::Answer { .. }
            | Command::RelieveAgent { .. }
            | Command::CordonAgent { .. }
            | Command::SetLease { .. }
            | Command::CreateToken { .. }
            | Command::RevokeToken { .. }
            | Command::RaiseLevel { .. }
            | Command::App(_)
            | Command::KnowAgent { .. } => unreachable!("handled by `execute`"),
        }
    }

    fn raise_level(&mut self, to: Level) -> Result<Reply, Rejection> {
        if !to.is_spoken() {
            return Err(Rejection::Invalid(format!("no rules of feature level {to} are known")));
        }
        self.state.level = self.state.level.max(to);
        Ok(Reply::Done)
    }

    fn relieve_agent(
        &mut self,
        moment: Moment,
        (id, generation): (&SessionId, Generation),
        (agent, revision): (&AgentId, u64),
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Rejection> {
        let session = self.session(id).ok_or_else(|| Rejection::UnknownSession(id.clone()))?;
        require_named(session, generation)?;
        if session.revision != revision {
            return Err(Rejection::StaleOrder { current: session.revision, named: revision });
        }
        let owed = self.owed_by(session, agent);
        self.on(moment, id, |scene, session| {
            let roles = letting_go::relievable(scene, session, &owed, agent);
            letting_go::relieve(scene, session, &roles, agent, effects)
        })
    }

    fn register_protocol(&mut self, image: &Image) -> Result<Reply, Rejection> {
        let id = protocols::check(image)?;
        if let Some(known) = self.state.protocols.get(&id) {
            return if **known == *image {
                Ok(Reply::Protocol(id))
            } else {
                Err(Rejection::Invalid(format!("another protocol is known as `{id}`")))
            };
        }
        if self.state.protocols.len() >= limits::PROTOCOLS {
            return Err(Rejection::limit("protocols", limits::PROTOCOLS));
        }
        self.state.protocols.insert(id.clone(), Shared::new(image.clone()));
        Ok(Reply::Protocol(id))
    }

    fn delete_protocol(&mut self, id: &ProtocolId) -> Result<Reply, Rejection> {
        if !self.state.protocols.contains_key(id) {
            return Err(Rejection::UnknownProtocol(id.clone()));
        }
        if let Some(user) = self.index.user_of(id) {
            return Err(Rejection::ProtocolInUse { protocol: id.clone(), session: user.clone() });
        }
        self.state.protocols.remove(id);
        Ok(Reply::Done)
    }

    fn start_session(
        &mut self,
        moment: Moment,
        generation: Generation,
        launch: &Launch<'_>,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Rejection> {
        self.check_id_is_free(launch.session)?;
        let existing = self.state.sessions.get(launch.session);
        if let Some(existing) = existing.filter(|existing| !start::is_mended(existing, launch)) {
            return start::name_is_taken(existing, launch);
        }
        let image = self
            .state
            .protocols
            .get(launch.protocol)
            .ok_or_else(|| Rejection::UnknownProtocol(launch.protocol.clone()))?;
        start::check(launch, image)?;
        if existing.is_some() {
            return self.on(moment, launch.session, |_, session| Ok(start::mend(session, launch, effects)));
        }
        if self.state.sessions.len() - self.state.ended.len() >= limits::SESSIONS {
            return Err(Rejection::limit("live sessions", limits::SESSIONS));
        }
        // Format 1 had no such limit, and its log is to lead to the same state.
        let limited = launch.generation != Some(Generation::BEFORE);
        if limited
            && self.index.waiting.len() >= limits::WAITING_SESSIONS
            && placement::would_wait(&self.index, launch.session.namespace(), launch.spec)
        {
            let what = "sessions that wait for a local supervisor";
            return Err(Rejection::limit(what, limits::WAITING_SESSIONS));
        }
        let table = table_id(launch.table);
        let session = start::new_session(moment, generation, launch, image, table);
        if self.index.checkpoint_bytes + session.checkpoint_bytes() > limits::CHECKPOINT_TOTAL_BYTES {
            let what = "bytes of all checkpoints".to_owned();
            return Err(Rejection::Limit { what, limit: limits::CHECKPOINT_TOTAL_BYTES });
        }
        self.index.add(&session);
        self.state.sessions.insert(launch.session.clone(), Shared::new(session));
        if !self.state.tables.contains_key(&table) {
            self.state.tables.insert(table, Shared::new(launch.table.clone()));
        }
        self.on(moment, launch.session, |scene, session| {
            start::launch(scene, session, effects);
            Ok(Reply::Done)
        })
    }

    fn delete_session(&mut self, id: &SessionId, named: Generation) -> Result<Reply, Rejection> {
        if self.delete_archived(id, named) {
            return Ok(Reply::Done);
        }
        let session = self.state.sessions.get(id).ok_or_else(|| Rejection::UnknownSession(id.clone()))?;
        require_named(session, named)?;
        if !session.has_ended() {
            return Err(Rejection::SessionLives(id.clone()));
        }
        self.state.ended.to_mut().retain(|ended| ended != id);
        self.forget(id);
        Ok(Reply::Done)
    }

    /// Lets a rule work on one session, and keeps the index and the list of ended sessions right.
    fn on(
        &mut self,
        moment: Moment,
        id: &SessionId,
        rule: impl FnOnce(&Scene<'_>, &mut Session) -> Result<Reply, Rejection>,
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
            rule(&Scene { moment, namespace, image, table, agents, index: &self.index, counted: false }, session);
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

/// Queries. They read the state as of the last applied entry.
impl StateMachine {
    /// The state as of now, to be read while entries are applied.
    pub fn view(&self) -> View {
        View { state: self.state.clone(), loads: self.index.loads.clone() }
    }

    /// The feature level in force.
    pub fn level(&self) -> Level {
        self.state.level
    }

    /// The greatest entry time so far.
    pub fn time(&self) -> EntryTime {
        self.state.time
    }

    /// Every registered protocol, by id.
    pub fn protocols(&self) -> impl Iterator<Item = (&ProtocolId, &Image)> {
        self.state.protocols.iter().map(|(id, image)| (id, &**image))
    }

    /// One registered protocol.
    pub fn protocol(&self, id: &ProtocolId) -> Option<&Image> {
        self.state.protocols.get(id).map(|image| &**image)
    }

    /// Every session that is remembered, by id, ended ones too.
    pub fn sessions(&self) -> impl Iterator<Item = &Session> {
        self.state.sessions.values().map(|session| &**session)
    }

    /// One session.
    pub fn session(&self, id: &SessionId) -> Option<&Session> {
        self.state.sessions.get(id).map(|session| &**session)
    }

    /// Every agent that holds a lease, by id.
    pub fn agents(&self) -> impl Iterator<Item = &Agent> {
        self.state.agents.values().filter(|agent| agent.holds_lease())
    }

    /// One agent, if it holds a lease.
    pub fn agent(&self, id: &AgentId) -> Option<&Agent> {
        self.state.agents.get(id).filter(|agent| agent.holds_lease())
    }

    /// One token.
    pub fn token(&self, name: &TokenName) -> Option<&Token> {
        self.state.tokens.get(name)
    }

    /// How many roles of live sessions this agent runs.
    pub fn load(&self, agent: &AgentId) -> u64 {
        self.index.load(agent)
    }

    /// Everything that an agent is to make true: exactly one order for each session that it takes part in, by session.
    ///
    /// An ended session is in the list, with the goal [`Goal::End`](crate::effect::Goal::End), as long as it is remembered
    /// and the agent keeps its lease. The list is complete: what an agent still has of any other session is over and may
    /// be forgotten.
    ///
    /// Costs the same however many there are: each order is made when it is asked for, as it stands now.
    pub fn outstanding(&self, agent: &AgentId) -> Outstanding {
        Outstanding { state: self.state.clone(), agent: agent.clone(), sessions: self.index.sessions_of(agent) }
    }

    /// The order that an agent stands under in one session, if any. Costs as little as the whole list.
    pub fn order(&self, agent: &AgentId, session: &SessionId) -> Outstanding {
        let sessions = SharedMap::from_iter([(session.clone(), ())]);
        Outstanding { state: self.state.clone(), agent: agent.clone(), sessions }
    }

    /// What open recoveries wait for: who owes it, and since when. Of each session of these that has an open one.
    pub fn awaited(&self, sessions: impl RangeBounds<SessionId>) -> impl Iterator<Item = (&SessionId, Vec<Awaited>)> {
        let owed = |id| self.state.sessions.get(id).map_or_else(Vec::new, |session| self.awaited_by(session));
        self.index.unsettled.range(sessions).map(move |id| (id, owed(id)))
    }

    fn awaited_by(&self, session: &Session) -> Vec<Awaited> {
        let (open, what, since, roles): (_, _, _, Vec<_>) = match &session.phase {
            Phase::Gathering(open) => (&open.opening, Owed::Positions, open.opening.opened, open.awaited().collect()),
            // Whoever waits for an operator owes nothing.
            Phase::Restoring(_) if session.paused.is_some() => return Vec::new(),
            Phase::Restoring(open) => {
                let missing = session.numbered_roles().map(|(role, _)| role);
                let missing = missing.filter(|role| !open.has_acknowledged(*role, session.revision));
                (&open.opening, Owed::Acknowledgements, open.decision.time, missing.collect())
            }
            Phase::Running | Phase::Ended { .. } => return Vec::new(),
        };
        // Nobody owes anything for a role that waits for an agent, but for those that are to let go of it.
        let runs = roles.iter().filter_map(|id| Some((*id, session.role(*id)?.agent.as_ref()?, what)));
        let cling = session.numbered_roles().flat_map(|(id, role)| role.clings_to().map(move |agent| (id, agent)));
        let cling = cling.map(|(id, agent)| (id, agent, Owed::LettingGo)).filter(|_| what == Owed::Acknowledgements);
        let mut awaited: Vec<Awaited> = Vec::new();
        for (role, agent, what) in runs.chain(cling) {
            let Some(agent) = self.agent(agent) else { continue };
            if let Some(known) = awaited.iter_mut().find(|known| known.agent == agent.id && known.what == what) {
                known.roles.push(role);
                continue;
            }
            awaited.push(Awaited {
                agent: agent.id.clone(),
                instance: agent.instance,
                session: session.id.clone(),
                generation: session.generation,
                recovery: open.number,
                revision: session.revision,
                roles: vec![role],
                what,
                since,
                lost_after_ms: session.spec.lost_after_ms,
            });
        }
        awaited
    }

    /// Whether others can have roles of a session for which an agent owes something: see
    /// [`Command::RelieveAgent`](crate::command::Command::RelieveAgent).
    pub fn can_be_relieved(&self, session: &SessionId, agent: &AgentId) -> bool {
        let State { sessions, protocols, agents, .. } = &self.state;
        let Some(session) = sessions.get(session) else { return false };
        let Some(image) = protocols.get(&session.protocol) else { return false };
        let moment = self.moment(NodeId::default());
        let scene = Scene {
            moment,
            namespace: session.id.namespace(),
            image,
            table: None,
            agents,
            index: &self.index,
            counted: true,
        };
        !letting_go::relievable(&scene, session, &self.owed_by(session, agent), agent).is_empty()
    }

    /// The roles that run on an agent and for which it owes something.
    fn owed_by(&self, session: &Session, agent: &AgentId) -> Vec<RoleId> {
        let owed = self.awaited_by(session).into_iter();
        owed.filter(|owed| owed.agent == *agent && owed.what != Owed::LettingGo).flat_map(|owed| owed.roles).collect()
    }
}
