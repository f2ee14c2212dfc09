//! Dispatches the commands of deployment sessions to their rules, and keeps the index up to date.

mod agents;
mod imported_steps;
mod output_retention;
mod registry;
mod reports;

use rekindle_model::cluster::agents::Agent;
use rekindle_model::cluster::features::Feature;
use rekindle_model::ids::{AgentId, EntryTime, Generation, SessionId};
use rekindle_model::reply::{EntryReply, Outcome, Rejection};
use rekindle_model::shared::{Shared, SharedMap};

use crate::command::Command;
use crate::deployments::Deployments;
use crate::directive::DirectiveChange;
use crate::events::EmittedEvent;
use crate::index::Index;
use crate::limits;
use crate::rules::context::{EntryMeta, RuleContext};
use crate::rules::start::Launch;
use crate::rules::{cancel, checkpoint_request, directives, pause, relocation, signal};
use crate::session::{Phase, Session};

/// The history of finished sessions, with whose ids those of deployment sessions must not collide.
pub trait History {
    /// Rejects an id that belongs to the session of an app, or is in the history.
    fn check_id_is_free(&self, id: &SessionId) -> Result<(), Rejection>;
    /// Adds a session that has ended at `time`. `alone` holds only that session and its protocol.
    fn add(&mut self, session: &Session, alone: Deployments, outcome: Outcome, time: EntryTime);
    /// Deletes a deployment session, and returns whether it was there.
    fn delete(&mut self, id: &SessionId, named: Generation) -> bool;
}

/// What the leader of an earlier release would have sent after an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replayed {
    pub directives: Vec<DirectiveChange>,
    pub events: Vec<EmittedEvent>,
}

impl Replayed {
    /// Returns what the entry has produced, with each directive once.
    #[must_use]
    pub fn take(&mut self) -> Self {
        let Replayed { directives, events } = std::mem::take(self);
        Replayed { directives: directives::once_each(directives), events }
    }
}

/// Applies one entry to the deployment sessions.
pub struct Replay<'a> {
    pub deployments: &'a mut Deployments,
    pub index: &'a mut Index,
    pub agents: &'a SharedMap<AgentId, Agent>,
    pub history: &'a mut dyn History,
    pub meta: EntryMeta,
    pub events: &'a mut Vec<EmittedEvent>,
}

impl Replay<'_> {
    /// Applies the command of the entry at `index`.
    pub fn apply(
        &mut self,
        index: u64,
        command: &Command,
        effects: &mut Vec<DirectiveChange>,
    ) -> Result<EntryReply, Rejection> {
        match command {
            Command::RegisterProtocol { image } => self.register_protocol(image),
            Command::StartSession { session, protocol, spec, table, generation, secret, from } => {
                let launch = Launch { session, protocol, spec, table, generation: *generation, secret: *secret, from };
                self.start_session(generation.unwrap_or(Generation(index)), &launch, effects)
            }
            Command::CancelSession { session, generation } => {
                self.on(session, |ctx, session| cancel::cancel(ctx, session, *generation, effects))
            }
            Command::DeleteSession { session, generation } => self.delete_session(session, *generation),
            Command::DeleteProtocol { protocol } => self.delete_protocol(protocol),
            Command::PauseSession { session, reason } => {
                self.on(session, |ctx, session| pause::by_operator(ctx, session, reason, effects))
            }
            Command::ResumeSession { session, generation, from } => {
                self.on(session, |ctx, session| pause::resume(ctx, session, *generation, *from, effects))
            }
            Command::RestartRole { session, generation, role } => {
                self.on(session, |ctx, session| relocation::restart_role(ctx, session, *generation, *role, effects))
            }
            Command::SaveSession { session, generation, border, role } => self.on(session, |ctx, session| {
                checkpoint_request::save(ctx, session, *generation, *border, *role, effects)
            }),
            Command::SendSignal { session, generation, role, signal } => {
                let who = (*generation, *role);
                self.on(session, |ctx, session| signal::send(ctx, session, who, signal, None, effects))
            }
            Command::MoveRole { session, generation, role, to } => self.on(session, |ctx, session| {
                relocation::move_role(ctx, session, (*generation, *role), to.as_ref(), effects)
            }),
            Command::Answer { session, generation, role, signal, after } => {
                let (who, after) = ((*generation, *role), Some(*after));
                self.on(session, |ctx, session| signal::send(ctx, session, who, signal, after, effects))
            }
            Command::StartSessionWithSteps { session, protocol, spec, table, secret, from, steps } => {
                let launch = Launch { session, protocol, spec, table, generation: None, secret: Some(*secret), from };
                self.start_session_with_steps(Generation(index), &launch, steps, effects)
            }
            Command::RelieveAgent { session, generation, agent, revision } => {
                self.relieve_agent((session, *generation), (agent, *revision), effects)
            }
            Command::Report(report) => self.take_report(report, effects),
        }
    }

    /// Pauses every unfinished session.
    pub fn pause_all(&mut self, reason: &str) -> Result<(), Rejection> {
        let unfinished = self.deployments.sessions().filter(|session| !session.has_ended());
        for id in unfinished.map(|session| session.id.clone()).collect::<Vec<_>>() {
            self.on(&id, |ctx, session| pause::by_operator(ctx, session, reason, &mut Vec::new()))?;
        }
        Ok(())
    }

    /// Runs a rule on one session, and updates the index and the list of ended sessions.
    pub(crate) fn on(
        &mut self,
        id: &SessionId,
        rule: impl FnOnce(&RuleContext<'_>, &mut Session) -> Result<EntryReply, Rejection>,
    ) -> Result<EntryReply, Rejection> {
        let Deployments { sessions, protocols, tables, .. } = &mut *self.deployments;
        let (meta, agents) = (self.meta, self.agents);
        let unknown = || Rejection::UnknownSession(id.clone());
        let session = sessions.get_mut(id).ok_or_else(unknown)?.to_mut();
        let image = protocols.get(&session.protocol).ok_or_else(unknown)?;
        let (had_ended, named) = (session.has_ended(), session.table);
        let table = named.and_then(|id| tables.get(&id)).map(|table| &**table);
        self.index.remove(session);
        let (namespace, last_sequence) = (id.namespace(), session.events.back().map_or(0, |last| last.sequence));
        let result =
            rule(&RuleContext { meta, namespace, image, table, agents, index: self.index, counted: false }, session);
        self.index.add(session);
        let new = session.events.range(session.events.partition_point(|event| event.sequence <= last_sequence)..);
        self.events.extend(new.map(|event| EmittedEvent {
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
            self.deployments.ended.to_mut().push_back(id.clone());
            self.trim_ended_outputs();
            if self.deployments.ended.len() > limits::ENDED_SESSIONS
                && let Some(oldest) = self.deployments.ended.to_mut().pop_front()
            {
                if meta.has_feature(Feature::Applications) {
                    self.archive(&oldest);
                }
                self.forget(&oldest);
            }
        }
        result
    }

    /// Copies an ended session into the history, before it leaves memory.
    fn archive(&mut self, id: &SessionId) {
        let Some(session) = self.deployments.sessions.get(id) else { return };
        let Phase::Ended { outcome, time, .. } = session.phase else { return };
        let Some(image) = self.deployments.protocols.get(&session.protocol) else { return };
        let mut copy = Session::clone(session);
        copy.orders.clear();
        let alone = Deployments {
            protocols: SharedMap::from_iter([(session.protocol.clone(), image.clone())]),
            sessions: SharedMap::from_iter([(id.clone(), Shared::new(copy))]),
            ended: Shared::new([id.clone()].into()),
            ..Deployments::default()
        };
        self.history.add(session, alone, outcome, time);
    }

    /// Removes a session. Its agents were told to end it, or learn when they reattach that it has no directive.
    pub(crate) fn forget(&mut self, id: &SessionId) {
        if let Some(session) = self.deployments.sessions.remove(id) {
            self.index.remove(&session);
        }
    }
}
