//! Implements the replicated state machine: dispatches each log entry to the function that applies it, and maintains the indexes.
//!
//! An entry costs time proportional to its own size and to that of the sessions that it changes: one, or up to
//! 16 if an agent joined or left. On top of that comes the logarithm of the
//! number of sessions, agents, protocols and recorded requests. The `costs` tests check this for each command. The exception is
//! the first `SetClock`, which may change every session.

mod batches;
mod cluster_restore;
mod engine;
mod leases;
mod legacy;

#[cfg(all(test, debug_assertions))]
mod tests {
    mod bounds;
    mod costs;
}

use std::collections::BTreeSet;

use rekindle_model::cluster::agents::Agent;
use rekindle_model::cluster::features::{Feature, Level};
use rekindle_model::cluster::leases::LeaseEffect;
use rekindle_model::cluster::tokens::{self, Token};
use rekindle_model::effect::Effect;
use rekindle_model::encoding::bytes::DecodeError;
use rekindle_model::ids::{AgentId, NodeId};
use rekindle_model::reply::{EntryReply, Refusal, Rejection};
use rekindle_model::session::offloaded::SessionRecord;
use rekindle_state::State;
use rekindle_state::entry::{Entry, EntryCommand};
use rekindle_state::tables::index::Index;

use self::legacy::{Legacy, Replayed};
use crate::rules::offloading;

/// The whole replicated state.
///
/// Built from nothing with [`StateMachine::default`], or from a snapshot with [`StateMachine::restore`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct StateMachine {
    state: State,
    /// Derived from `state`, never stored.
    index: Index,
    /// The agents whose leases have ended, and that are still in `state`. Derived like `index`.
    leaving: BTreeSet<AgentId>,
    /// Those of the entry that is being applied; empty between entries.
    effects: Vec<Effect>,
    /// Like `effects`.
    lease_effects: Vec<LeaseEffect>,
    legacy: Legacy,
}

impl From<State> for StateMachine {
    fn from(state: State) -> Self {
        let leaving =
            state.agents.values().filter(|agent| !agent.holds_lease()).map(|agent| agent.id.clone()).collect();
        let (index, legacy) = (Index::of(&state.apps), Legacy::of(&state));
        StateMachine { state, index, leaving, effects: Vec::new(), lease_effects: Vec::new(), legacy }
    }
}

/// The result of applying an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The reply to the command's proposer.
    pub reply: EntryReply,
    /// The changes of sessions and of the history, in order.
    pub effects: Vec<Effect>,
    /// Work for the leader, in order. Followers drop it.
    pub lease_effects: Vec<LeaseEffect>,
    /// The outcome for the sessions of deployment files, which no agent runs.
    pub replayed: Replayed,
}

impl StateMachine {
    /// Restores the output of [`State::snapshot`].
    pub fn restore(snapshot: &[u8]) -> Result<Self, DecodeError> {
        State::restore(snapshot).map(Self::from)
    }

    /// The state as of the last applied entry. Cloning it takes constant time, and later entries then copy what they change, once.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Applies the next entry of the log, which is the one at `index`. It must need no record, as is the case while no session is offloaded.
    pub fn apply(&mut self, index: u64, entry: &Entry) -> Applied {
        self.apply_with(index, entry, Vec::new())
    }

    /// Applies the next entry, after loading the sessions that it needs whole. `records` are those of [`StateMachine::records_for`].
    pub fn apply_with(&mut self, index: u64, entry: &Entry, records: Vec<SessionRecord>) -> Applied {
        debug_assert!(records.iter().map(|record| record.id).eq(self.records_for(&entry.command)), "{entry:?}");
        self.state.time = self.state.time.max(entry.time);
        self.state.clients.expire(self.state.time);
        let request = entry.request.filter(|_| !entry.command.is_idempotent());
        if let Some(reply) = request.and_then(|request| self.state.clients.answer(request, self.state.time)) {
            return self.conclude(reply);
        }
        self.state.apps.history.begin_entry(entry.lookups.as_ref());
        let loaded = offloading::load(&mut self.state.apps, &mut self.index, records);
        let reply = self.execute(entry.proposer, index, &entry.command).unwrap_or_else(EntryReply::Rejected);
        offloading::offload_again(&mut self.state.apps, &mut self.index, (&loaded, index), &mut self.effects);
        self.state.apps.history.end_entry();
        // An app's refusal changes nothing and may be transient, so it is not cached: a retry with the same idempotency key is evaluated
        // again.
        let is_refusal =
            matches!(reply, EntryReply::Rejected(Rejection::Refused(_))) && self.state.level.has(Feature::Extensions);
        if let Some(request) = request.filter(|_| !is_refusal) {
            self.state.clients.remember(request, self.state.time, reply.clone());
        }
        self.conclude(reply)
    }

    fn conclude(&mut self, reply: EntryReply) -> Applied {
        let (effects, lease_effects) = (std::mem::take(&mut self.effects), std::mem::take(&mut self.lease_effects));
        Applied { reply, effects, lease_effects, replayed: self.legacy.take_replayed() }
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

    fn execute(&mut self, proposer: NodeId, index: u64, command: &EntryCommand) -> Result<EntryReply, Rejection> {
        if let Some(feature) = command.needs().filter(|feature| !self.state.level.has(*feature)) {
            return Err(Rejection::invalid(format!("it needs feature level {}", feature.since())));
        }
        if command.named_session().is_some_and(|id| !self.state.apps.history.knows(id)) {
            return Err(Rejection::Refused(Refusal::StaleLookup));
        }
        match command {
            EntryCommand::ImportSession { generation, restore } => self.import_session(index, *generation, restore),
            EntryCommand::RegisterAgent { agent, instance, address, store, traits } => {
                let (id, address, registered, traits) =
                    (agent.clone(), address.clone(), self.state.time, traits.clone());
                let agent = Agent { id, instance: *instance, address, registered, store: *store, traits };
                self.register_agent(proposer, agent)
            }
            EntryCommand::ExpireAgent { agent, instance } => self.expire_agent(proposer, agent, *instance),
            EntryCommand::CatchUp => self.catch_up(proposer),
            EntryCommand::LoseAgent { agent } => self.declare_lost(proposer, agent),
            EntryCommand::CordonAgent { agent, duty } => self.cordon(proposer, agent, *duty),
            EntryCommand::SetLease { ttl_ms } => self.set_lease(*ttl_ms),
            EntryCommand::CreateToken { token, digest, access } => {
                let new = Token { digest: *digest, access: access.clone(), created: self.state.time };
                tokens::create(&mut self.state.tokens, token, new).map(|()| EntryReply::Done)
            }
            EntryCommand::RevokeToken { token } => {
                tokens::revoke(&mut self.state.tokens, token).map(|()| EntryReply::Done)
            }
            EntryCommand::Engine(command) => self.apply_to_apps(index, command),
            EntryCommand::Legacy(command) => self.apply_legacy(proposer, index, command),
            EntryCommand::Batch { members } => Ok(self.apply_batch(index, members)),
            EntryCommand::RaiseLevel { to } => self.raise_level(*to),
            EntryCommand::SetClock { offset_ms } => {
                self.set_clock(*offset_ms);
                Ok(EntryReply::Done)
            }
            EntryCommand::RecordAgentToken { agent, instance, token } => {
                self.record_agent_token(agent, *instance, *token)
            }
        }
    }

    fn raise_level(&mut self, to: Level) -> Result<EntryReply, Rejection> {
        if !to.is_supported() {
            return Err(Rejection::invalid(format!("no rules of feature level {to} are known")));
        }
        self.state.level = self.state.level.max(to);
        if to.has(Feature::Extensions) {
            self.state.apps.history.stored.get_or_insert_default();
        }
        Ok(EntryReply::Done)
    }
}
