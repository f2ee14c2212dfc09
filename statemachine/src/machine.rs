//! Implements the replicated state machine: dispatches each log entry to the function that applies it, and maintains the indexes.
//!
//! An entry costs time proportional to its own size and to that of the sessions that it changes: one, or up to
//! [`SESSIONS_AT_ONCE`](limits::SESSIONS_AT_ONCE) if an agent joined or left. On top of that comes the logarithm of the
//! number of sessions, agents, protocols and recorded requests. The `costs` tests check this for each command. The exception is
//! the first `SetClock`, which may change every application session.

mod applications;
mod batches;
pub(crate) mod clients;
mod cluster_restore;
pub(crate) mod deployment;
mod leases;
pub(crate) mod queries;
pub(crate) mod state;

#[cfg(test)]
mod tests {
    mod bounds;
    mod costs;
}

use crate::apps::model::{AppEffect, SessionRecord};
use crate::apps::rules::offloading;
use crate::apps::state::index::AppIndex;
use crate::cluster::agents::Agent;
use crate::cluster::features::{Feature, Level};
use crate::cluster::tokens::{self, Token};
use crate::command::{Command, Entry};
use crate::deployment::effect::Effect;
use crate::deployment::events::EmittedEvent;
use crate::deployment::index::Index;
use crate::deployment::rules::context::{EntryMeta, RuleContext};
use crate::deployment::rules::start::Launch;
use crate::deployment::rules::{cancel, checkpoint_request, directives, pause, relocation, signal};
use crate::deployment::session::Session;
use crate::ids::{Generation, NodeId, SessionId};
use crate::limits;
use crate::machine::state::State;
use crate::reply::{Refusal, Rejection, Reply};

/// The whole replicated state.
///
/// Built from nothing with [`StateMachine::default`], or from a snapshot with [`StateMachine::restore`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct StateMachine {
    pub(crate) state: State,
    /// Derived from `state`, never stored.
    pub(crate) index: Index,
    /// The events of the entry that is being applied; empty between entries.
    pub(crate) emitted: Vec<EmittedEvent>,
    pub(crate) app_index: AppIndex,
    /// Like `emitted`.
    pub(crate) app_effects: Vec<AppEffect>,
}

/// The result of applying an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The reply to the command's proposer.
    pub reply: Reply,
    /// Work for the leader, in order. Followers drop it.
    pub effects: Vec<Effect>,
    /// The session events that the entry emitted, in order. They are the same on every node.
    pub emitted: Vec<EmittedEvent>,
    pub app_effects: Vec<AppEffect>,
}

impl StateMachine {
    /// Applies the next entry of the log, which is the one at `index`. It must need no record, as is the case while no session is offloaded.
    pub fn apply(&mut self, index: u64, entry: &Entry) -> Applied {
        self.apply_with(index, entry, Vec::new())
    }

    /// Applies the next entry, after loading the sessions that it needs whole. `records` are those of [`StateMachine::records_for`].
    pub fn apply_with(&mut self, index: u64, entry: &Entry, records: Vec<SessionRecord>) -> Applied {
        debug_assert!(records.iter().map(|record| record.id).eq(self.records_for(&entry.command)), "{entry:?}");
        self.state.time = self.state.time.max(entry.time);
        let meta = self.meta(entry.proposer);
        self.state.clients.expire(meta.time);
        let request = entry.request.filter(|_| !entry.command.is_idempotent());
        if let Some(reply) = request.and_then(|request| self.state.clients.answer(request, meta.time)) {
            return Applied { reply, effects: Vec::new(), emitted: Vec::new(), app_effects: Vec::new() };
        }
        let mut effects = Vec::new();
        self.state.apps.history.begin_entry(entry.lookups.as_ref());
        let loaded = offloading::load(&mut self.state.apps, &mut self.app_index, records);
        let reply = self.execute(meta, index, &entry.command, &mut effects).unwrap_or_else(Reply::Rejected);
        offloading::offload_again(&mut self.state.apps, &mut self.app_index, (&loaded, index), &mut self.app_effects);
        self.state.apps.history.end_entry();
        // An app's refusal changes nothing and may be transient, so it is not cached: a retry with the same idempotency key is evaluated
        // again.
        let is_refusal = matches!(reply, Reply::Rejected(Rejection::App(_))) && meta.has_feature(Feature::Extensions);
        if let Some(request) = request.filter(|_| !is_refusal) {
            self.state.clients.remember(request, meta.time, reply.clone());
        }
        let (emitted, app_effects) = (std::mem::take(&mut self.emitted), std::mem::take(&mut self.app_effects));
        Applied { reply, effects: directives::once_each(effects), emitted, app_effects }
    }

    /// Records the node ids of a membership entry, so that none is reused: the new node would inherit the old one's
    /// votes and acknowledgements.
    pub fn note_nodes(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        self.state.last_node = nodes.into_iter().fold(self.state.last_node, NodeId::max);
    }

    /// The highest node id ever assigned.
    pub fn last_node(&self) -> NodeId {
        self.state.last_node
    }

    fn meta(&self, proposer: NodeId) -> EntryMeta {
        EntryMeta { time: self.state.time, proposer, level: self.state.level }
    }

    fn execute(
        &mut self,
        meta: EntryMeta,
        index: u64,
        command: &Command,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Rejection> {
        if let Some(feature) = command.needs().filter(|feature| !meta.has_feature(*feature)) {
            return Err(Rejection::invalid(format!("it needs feature level {}", feature.since())));
        }
        if command.named_session().is_some_and(|id| !self.state.apps.history.knows(id)) {
            return Err(Rejection::App(Refusal::StaleLookup));
        }
        match command {
            Command::RegisterProtocol { image } => self.register_protocol(image),
            Command::DeleteProtocol { protocol } => self.delete_protocol(protocol),
            Command::StartSession { session, protocol, spec, table, generation, secret, from } => {
                let launch = Launch { session, protocol, spec, table, generation: *generation, secret: *secret, from };
                self.start_session(meta, generation.unwrap_or(Generation(index)), &launch, effects)
            }
            Command::StartSessionWithSteps { session, protocol, spec, table, secret, from, steps } => {
                let launch = Launch { session, protocol, spec, table, generation: None, secret: Some(*secret), from };
                self.start_session_with_steps(meta, Generation(index), &launch, steps, effects)
            }
            Command::ImportSession { generation, restore } => self.import_session(index, *generation, restore),
            Command::DeleteSession { session, generation } => self.delete_session(session, *generation),
            Command::CancelSession { session, generation } => {
                self.on(meta, session, |ctx, session| cancel::cancel(ctx, session, *generation, effects))
            }
            Command::RegisterAgent { agent, instance, address, store, traits } => {
                let (id, address, registered, traits) = (agent.clone(), address.clone(), meta.time, traits.clone());
                let agent = Agent { id, instance: *instance, address, registered, store: *store, traits };
                self.register_agent(meta, agent, effects)
            }
            Command::ExpireAgent { agent, instance } => self.expire_agent(meta, agent, *instance, effects),
            Command::CatchUp => self.catch_up(meta, effects),
            Command::LoseAgent { agent } => self.declare_lost(meta, agent, effects),
            Command::CordonAgent { agent, duty } => self.cordon(meta, agent, *duty, effects),
            Command::SetLease { ttl_ms } => self.set_lease(*ttl_ms),
            Command::PauseSession { session, reason } => {
                self.on(meta, session, |ctx, session| pause::by_operator(ctx, session, reason, effects))
            }
            Command::ResumeSession { session, generation, from } => {
                self.on(meta, session, |ctx, session| pause::resume(ctx, session, *generation, *from, effects))
            }
            Command::RestartRole { session, generation, role } => self
                .on(meta, session, |ctx, session| relocation::restart_role(ctx, session, *generation, *role, effects)),
            Command::MoveRole { session, generation, role, to } => self.on(meta, session, |ctx, session| {
                relocation::move_role(ctx, session, (*generation, *role), to.as_ref(), effects)
            }),
            Command::SaveSession { session, generation, border, role } => self.on(meta, session, |ctx, session| {
                checkpoint_request::save(ctx, session, *generation, *border, *role, effects)
            }),
            Command::SendSignal { session, generation, role, signal } => {
                let who = (*generation, *role);
                self.on(meta, session, |ctx, session| signal::send(ctx, session, who, signal, None, effects))
            }
            Command::Answer { session, generation, role, signal, after } => {
                let (who, after) = ((*generation, *role), Some(*after));
                self.on(meta, session, |ctx, session| signal::send(ctx, session, who, signal, after, effects))
            }
            Command::CreateToken { token, digest, access } => {
                let new = Token { digest: *digest, access: access.clone(), created: meta.time };
                tokens::create(&mut self.state.tokens, token, new).map(|()| Reply::Done)
            }
            Command::RevokeToken { token } => tokens::revoke(&mut self.state.tokens, token).map(|()| Reply::Done),
            Command::App(command) => self.apply_to_apps(index, command),
            Command::Batch { members } => Ok(self.apply_batch(index, members)),
            Command::RaiseLevel { to } => self.raise_level(*to),
            Command::SetClock { offset_ms } => {
                self.set_clock(*offset_ms);
                Ok(Reply::Done)
            }
            Command::RecordAgentToken { agent, instance, token } => self.record_agent_token(agent, *instance, *token),
            Command::RelieveAgent { session, generation, agent, revision } => {
                self.relieve_agent(meta, (session, *generation), (agent, *revision), effects)
            }
            Command::Report(report) => self.take_report(meta, report, effects),
        }
    }

    fn raise_level(&mut self, to: Level) -> Result<Reply, Rejection> {
        if !to.is_supported() {
            return Err(Rejection::invalid(format!("no rules of feature level {to} are known")));
        }
        self.state.level = self.state.level.max(to);
        if to.has(Feature::Extensions) {
            self.state.apps.history.stored.get_or_insert_default();
        }
        Ok(Reply::Done)
    }

    /// Runs a rule on one session, and updates the index and the list of ended sessions.
    fn on(
        &mut self,
        meta: EntryMeta,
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
        let (namespace, last_sequence) = (id.namespace(), session.events.back().map_or(0, |last| last.sequence));
        let result =
            rule(&RuleContext { meta, namespace, image, table, agents, index: &self.index, counted: false }, session);
        self.index.add(session);
        let new = session.events.range(session.events.partition_point(|event| event.sequence <= last_sequence)..);
        self.emitted.extend(new.map(|event| EmittedEvent {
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
        debug_assert!(session.invariants_hold(image, |agent| agents.contains_key(agent)), "{session:?}");
        if session.has_ended() && !had_ended {
            self.state.ended.to_mut().push_back(id.clone());
            self.trim_ended_outputs();
            if self.state.ended.len() > limits::ENDED_SESSIONS
                && let Some(oldest) = self.state.ended.to_mut().pop_front()
            {
                if meta.has_feature(Feature::Applications) {
                    self.archive(&oldest);
                }
                self.forget(&oldest);
            }
        }
        result
    }

    /// Removes a session. Its agents were told to end it, or learn when they reattach that it has no directive.
    fn forget(&mut self, id: &SessionId) {
        if let Some(session) = self.state.sessions.remove(id) {
            self.index.remove(&session);
        }
    }
}
