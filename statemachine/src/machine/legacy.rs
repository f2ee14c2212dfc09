//! Connects the state machine to the reader of the deployment sessions that releases up to 0.8.0 stored. No other module imports it.

pub(super) use rekindle_legacy::Replayed;
use rekindle_legacy::directive::DirectiveChange;
pub(super) use rekindle_legacy::limits::SESSIONS_AT_ONCE;
use rekindle_legacy::rules::agent_loss::AgentLoss;
use rekindle_legacy::rules::context::EntryMeta;
use rekindle_legacy::session::Session;
use rekindle_legacy::{Command, Deployments, History, Index, Replay, View};
use rekindle_model::cluster::features::Level;
use rekindle_model::cluster::limits::KEEP_MS;
use rekindle_model::command::Restore;
use rekindle_model::effect::Effect;
use rekindle_model::ids::{AgentId, EntryTime, Generation, NodeId, SessionId, StoreId};
use rekindle_model::reply::{EntryReply, Outcome, Refusal, Rejection};
use rekindle_state::State;
use rekindle_state::history::Kind;
use rekindle_state::tables::Apps;

use crate::machine::StateMachine;

/// A history entry stores the index into this list.
const OUTCOMES: [Outcome; 3] = [Outcome::Completed, Outcome::Failed, Outcome::Cancelled];

/// What the state machine derives for deployment sessions, and never stores.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Legacy {
    pub(super) index: Index,
    /// That of the entry that is being applied; empty between entries.
    replayed: Replayed,
}

impl Legacy {
    pub(super) fn of(state: &State) -> Self {
        Legacy { index: Index::of(&state.deployments, state.open_agents()), replayed: Replayed::default() }
    }

    pub(super) fn take_replayed(&mut self) -> Replayed {
        self.replayed.take()
    }

    /// Whether one entry can update all sessions of this agent.
    pub(super) fn can_update_at_once(&self, agent: &AgentId) -> bool {
        self.index.sessions_of(agent).len() <= SESSIONS_AT_ONCE
    }
}

impl StateMachine {
    /// The deployment sessions with their index.
    pub fn legacy(&self) -> View<'_> {
        let State { deployments, agents, level, .. } = &self.state;
        View { deployments, index: &self.legacy.index, agents, level: *level }
    }

    /// Runs a rule of deployment sessions as a part of the current entry.
    pub(super) fn replay<T>(
        &mut self,
        proposer: NodeId,
        rule: impl FnOnce(&mut Replay<'_>, &mut Vec<DirectiveChange>) -> T,
    ) -> T {
        let State { deployments, agents, apps, time, level, .. } = &mut self.state;
        let Legacy { index, replayed: Replayed { directives, events } } = &mut self.legacy;
        let meta = EntryMeta { time: *time, proposer, level: *level };
        let history = &mut SharedHistory { apps, effects: &mut self.effects, time: *time, level: *level };
        rule(&mut Replay { deployments, index, agents, history, meta, events }, directives)
    }

    pub(super) fn apply_legacy(
        &mut self,
        proposer: NodeId,
        index: u64,
        command: &Command,
    ) -> Result<EntryReply, Rejection> {
        self.replay(proposer, |replay, changes| replay.apply(index, command, changes))
    }

    /// Fails the roles of an agent whose process has been replaced. The pair has its disk before and now.
    pub(super) fn replace_legacy_roles(
        &mut self,
        proposer: NodeId,
        agent: &AgentId,
        (before, now): (StoreId, StoreId),
    ) -> Result<(), Rejection> {
        self.replay(proposer, |replay, changes| {
            replay.replace_agent(agent, AgentLoss::Process { before, now }, changes)
        })
    }

    /// Replaces a deployment session with a session of an app. A refused import changes neither.
    pub(super) fn import_session(
        &mut self,
        entry: u64,
        generation: Generation,
        restore: &Restore,
    ) -> Result<EntryReply, Rejection> {
        let (session, carryover) = self.state.deployments.begin_import(generation, restore)?;
        let outcome = self.with_apps(entry, |context| context.import(restore, carryover));
        match outcome {
            Ok(_) => self.state.deployments.finish_import(session, &mut self.legacy.index),
            Err(_) => self.state.deployments.abort_import(session),
        }
        outcome
    }
}

/// The history, which holds the finished sessions of both kinds.
struct SharedHistory<'a> {
    apps: &'a mut Apps,
    effects: &'a mut Vec<Effect>,
    time: EntryTime,
    level: Level,
}

impl History for SharedHistory<'_> {
    fn check_id_is_free(&self, id: &SessionId) -> Result<(), Rejection> {
        match self.apps.history().in_state(id).map(|finished| finished.kind) {
            Some(Kind::Deployment { outcome }) => {
                let outcome = OUTCOMES.get(usize::from(outcome)).copied().unwrap_or(Outcome::Failed);
                Err(Rejection::NameTaken { session: id.clone(), outcome, reason: None })
            }
            None if self.apps.find(id).is_none() => Ok(()),
            _ => Err(Rejection::Refused(Refusal::IdInUse(id.clone()))),
        }
    }

    fn add(&mut self, session: &Session, alone: Deployments, outcome: Outcome, time: EntryTime) {
        let alone = State { time: self.time, level: self.level, deployments: alone, ..State::default() };
        let outcome = (0..).zip(OUTCOMES).find_map(|(number, known)| (known == outcome).then_some(number));
        let name = (&session.id, session.generation, outcome.unwrap_or_default());
        let expires = EntryTime(self.apps.clock.at(time).0.saturating_add(KEEP_MS));
        self.apps.history.add_snapshot(name, alone.snapshot(), expires, self.effects);
    }

    fn delete(&mut self, id: &SessionId, named: Generation) -> bool {
        let found = self.apps.history().in_state(id).is_some_and(|finished| {
            matches!(finished.kind, Kind::Deployment { .. })
                && [Generation::UNNAMED, finished.generation].contains(&named)
        });
        if found {
            self.apps.history.delete(id, self.effects);
        }
        found
    }
}
