//! Defines the entries of the Raft log and the commands that they carry, grouped by sender.

use rekindle_model::cluster::access::{Access, TokenDigest};
use rekindle_model::cluster::features::{Feature, Level};
use rekindle_model::cluster::leases::Duty;
use rekindle_model::cluster::traits::AgentProfile;
use rekindle_model::command::{Command, Restore};
use rekindle_model::ids::{
    AgentId, AgentInstance, EntryTime, Generation, NodeId, RequestId, SessionId, StoreId, TokenName,
};
use rekindle_model::tagged;
use serde::{Deserialize, Serialize};

use crate::history::Lookups;

/// One entry of the replicated log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The proposer's clock; the state machine takes `max(previous, time)`.
    pub time: EntryTime,
    /// The leader that proposed the entry. Recorded with recoveries, for information only.
    pub proposer: NodeId,
    /// A repeated id gets the first reply again, and changes nothing.
    pub request: Option<RequestId>,
    pub command: EntryCommand,
    /// What the leader read from the history store for this command. Entries of format 6 have it after the other fields.
    #[serde(skip)]
    pub lookups: Option<Lookups>,
}

tagged! {
    /// Everything that can change the state. The number after a variant is its tag in the log; [`rekindle_legacy::Command`] has the others.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum EntryCommand {
        // From clients.
        /// An operator declares that an agent will not return, and that its disk is lost.
        LoseAgent { agent: AgentId } = 14,
        /// An operator sets whether an agent is assigned roles.
        CordonAgent {
            agent: AgentId,
            /// The agent's new duty.
            duty: Duty,
        } = 17,
        /// Registers a client token.
        CreateToken {
            token: TokenName,
            /// The digest by which the token is recognized.
            digest: TokenDigest,
            access: Access,
        } = 26,
        /// Revokes a client token.
        RevokeToken { token: TokenName } = 27,
        /// Replaces an unfinished session with an app session of the same id, which starts at its stable line.
        ImportSession { generation: Generation, restore: Box<Restore> } = 43,

        // From the leader.
        /// Grants an agent a lease. A new instance of a known agent replaces the old one, whose roles fail. If they
        /// span more sessions than one entry can process, the new instance gets no lease yet and must retry.
        RegisterAgent {
            agent: AgentId,
            /// Identifies this run of the agent process.
            instance: AgentInstance,
            /// Where other agents reach it, `host:port`.
            address: String,
            /// Identifies its on-disk store. A different store than before means that the host's disk was lost.
            store: StoreId,
            /// Its labels and capacity, for placement.
            traits: AgentProfile,
        } = 3,
        /// Ends an agent's lease because it ran out or the agent did not respond in time. Its roles fail.
        ExpireAgent {
            agent: AgentId,
            /// The instance whose lease ends.
            instance: AgentInstance,
        } = 4,
        /// Continues the work left over when an agent joined or left, which concerned more sessions than one entry can
        /// process. The leader proposes it while `StateMachine::is_behind` is true.
        CatchUp = 13,
        /// Sets the lease duration. Only the first such command takes effect, so that later leaders wait as long.
        SetLease {
            /// In milliseconds.
            ttl_ms: u64,
        } = 19,
        /// Records the token of an agent instance, so that later leaders can authenticate it and no other process can
        /// impersonate it.
        RecordAgentToken {
            agent: AgentId,
            /// The instance that presented the token.
            instance: AgentInstance,
            /// The digest of the token that the agent presents when it attaches.
            token: TokenDigest,
        } = 33,
        /// Switches to the rules and formats of a higher feature level. The leader proposes it when all nodes and
        /// agents support that level.
        RaiseLevel {
            /// The new level. A lower one changes nothing.
            to: Level,
        } = 35,
        /// Corrects the time of applications. The leader proposes it when that differs from the wall clocks of a majority.
        SetClock {
            /// Real time minus entry time.
            offset_ms: i64,
        } = 42,
        /// Applies the commands of several stopping sessions, each as if it had an entry of its own, and returns [`EntryReply::Batch`].
        Batch {
            members: Vec<(Option<RequestId>, Command)>,
        } = 44,
        ;
        Legacy(rekindle_legacy::Command),
        Engine(Command) = 40,
    }
}

impl EntryCommand {
    /// The feature that must be in force before this command is proposed, because earlier builds cannot read it.
    pub fn needs(&self) -> Option<Feature> {
        match self {
            Self::Engine(command) => Some(command.needs()),
            Self::Legacy(command) => command.needs(),
            Self::ImportSession { .. } => Some(Feature::Imports),
            Self::Batch { .. } => Some(Feature::Batches),
            Self::SetClock { .. } => Some(Feature::RealTime),
            Self::CreateToken { access, .. } if access.hides_values || access.expires_at_ms.is_some() => {
                Some(Feature::RestrictedTokens)
            }
            Self::CreateToken { access, .. } if access.only_serves => Some(Feature::ServingTokens),
            Self::CreateToken { access, .. } if access.worker.is_some() => Some(Feature::AttachedWorkers),
            Self::CreateToken { access, .. } if !access.apps.is_empty() => Some(Feature::Extensions),
            Self::RegisterAgent { traits, .. } if traits.is_reserved() => Some(Feature::Namespaces),
            Self::RegisterAgent { .. }
            | Self::ExpireAgent { .. }
            | Self::CatchUp
            | Self::LoseAgent { .. }
            | Self::CordonAgent { .. }
            | Self::SetLease { .. }
            | Self::CreateToken { .. }
            | Self::RevokeToken { .. }
            | Self::RecordAgentToken { .. }
            | Self::RaiseLevel { .. } => None,
        }
    }

    /// Whether repeating the command gives the same reply, so that the reply need not be stored.
    pub fn is_idempotent(&self) -> bool {
        matches!(self, Self::Legacy(command) if command.is_idempotent())
    }

    /// The id whose presence in the history decides the command's result.
    pub fn named_session(&self) -> Option<&SessionId> {
        match self {
            Self::Engine(command) => command.named_session(),
            Self::Legacy(command) => command.named_session(),
            Self::ImportSession { restore, .. } => Some(&restore.id),
            _ => None,
        }
    }
}
