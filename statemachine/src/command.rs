//! Defines the entries of the Raft log and the commands that they carry, grouped by sender.

use rekindle_protocol::image::{Image, RoleId};
use rekindle_protocol::recovery::table::RecoveryTable;
use serde::{Deserialize, Serialize};

use crate::apps::history::Lookups;
use crate::apps::model::{AppCommand, Restore};
use crate::cluster::access::{Access, TokenDigest};
use crate::cluster::features::{Feature, Level};
pub use crate::cluster::leases::Duty;
use crate::cluster::traits::AgentProfile;
pub use crate::deployment::command::{AgentReport, ExternalMessage, FailureCause, Hold, ResumeFrom, Version, Warning};
use crate::deployment::saved::{SavedRole, SavedStep};
use crate::deployment::spec::SessionSpec;
use crate::encoding::tagged;
use crate::ids::{
    AgentId, AgentInstance, EntryTime, Generation, NodeId, ProtocolId, RequestId, SessionId, SessionSecret, StoreId,
    TokenName,
};
pub use crate::printable::{signal_name, truncate_front};
pub use crate::reply::{Outcome, Quoted, Rejection, Reply, Step};

/// One entry of the replicated log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The proposer's clock; the state machine takes `max(previous, time)`.
    pub time: EntryTime,
    /// The leader that proposed the entry. Recorded with recoveries, for information only.
    pub proposer: NodeId,
    /// A repeated id gets the first reply again, and changes nothing.
    pub request: Option<RequestId>,
    pub command: Command,
    /// What the leader read from the history store for this command. Entries of format 6 have it after the other fields.
    #[serde(skip)]
    pub lookups: Option<Lookups>,
}

tagged::tagged! {
    /// Everything that can change the state. The number after a variant is its tag in the log; [`AgentReport`] has the others.
    ///
    /// In a client's command, a `generation` of [`Generation::UNNAMED`] stands for whichever session has the name.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Command {
        // From clients.
        /// Registers a compiled protocol.
        RegisterProtocol { image: Image } = 0,
        /// Starts a session of a registered protocol.
        StartSession {
            /// Chosen by the client.
            session: SessionId,
            protocol: ProtocolId,
            /// How to run it.
            spec: SessionSpec,
            /// The recovery table for the spec's modes and retention.
            table: RecoveryTable,
            /// `None` stands for the index of this entry, which the proposer cannot know. Logs of format 1 have
            /// [`Generation::LEGACY`].
            generation: Option<Generation>,
            /// Authenticates the session's agents to each other. `None` only in logs from before sessions had secrets.
            secret: Option<SessionSecret>,
            /// The saved state of each role, in the protocol's order, to continue from another session; empty to start
            /// from the beginning.
            from: Vec<SavedRole>,
        } = 1,
        /// Stops a session permanently.
        CancelSession { session: SessionId, generation: Generation } = 2,
        /// Deletes a session that has ended, and frees its name.
        DeleteSession { session: SessionId, generation: Generation } = 10,
        /// Deletes a protocol that no session uses.
        DeleteProtocol { protocol: ProtocolId } = 11,
        /// An operator declares that an agent will not return, and that its disk is lost.
        LoseAgent { agent: AgentId } = 14,
        /// An operator holds every role of a session until `ResumeSession`.
        PauseSession { session: SessionId, reason: String } = 41,
        /// Resumes a paused session.
        ResumeSession {
            session: SessionId,
            generation: Generation,
            /// The position from which the roles resume.
            from: ResumeFrom,
        } = 15,
        /// Restarts a role at a position where no work is repeated; at once if a restart is already pending.
        RestartRole { session: SessionId, generation: Generation, role: RoleId } = 16,
        /// An operator sets whether an agent is assigned roles.
        CordonAgent {
            agent: AgentId,
            /// The agent's new duty.
            duty: Duty,
        } = 17,
        /// Makes a session's roles checkpoint at the same border, which none of them should have reached yet.
        SaveSession {
            session: SessionId,
            generation: Generation,
            /// The border's number.
            border: u64,
            /// Only this role and those that it communicates with, directly or indirectly; all roles if `None`.
            role: Option<RoleId>,
        } = 21,
        /// A client sends the next message of an external role.
        SendSignal {
            session: SessionId,
            generation: Generation,
            /// The external role that sends the message.
            role: RoleId,
            signal: ExternalMessage,
        } = 22,
        /// An operator moves a role to another agent, once it reaches a position where no work is repeated.
        MoveRole {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            /// The target; any other agent if `None`.
            to: Option<AgentId>,
        } = 23,
        /// Registers a client token.
        CreateToken {
            token: TokenName,
            /// The digest by which the token is recognized.
            digest: TokenDigest,
            access: Access,
        } = 26,
        /// Revokes a client token.
        RevokeToken { token: TokenName } = 27,
        /// Like `SendSignal`, but only accepted as the role's next message after `after` earlier ones, so that it
        /// answers a known question.
        Answer {
            session: SessionId,
            generation: Generation,
            /// The external role that sends the message.
            role: RoleId,
            signal: ExternalMessage,
            /// How many messages it has sent before.
            after: u64,
        } = 34,
        /// A `StartSession` from a snapshot that contains steps.
        StartSessionWithSteps {
            /// Chosen by the client.
            session: SessionId,
            protocol: ProtocolId,
            spec: SessionSpec,
            /// The recovery table for the spec's modes and retention.
            table: RecoveryTable,
            /// Authenticates the session's agents to each other.
            secret: SessionSecret,
            /// One per role, in the protocol's order.
            from: Vec<SavedRole>,
            /// The steps of each role, in the same order.
            steps: Vec<Vec<SavedStep>>,
        } = 39,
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
        /// process. The leader proposes it while [`is_behind`](crate::StateMachine::is_behind) is true.
        CatchUp = 13,
        /// Sets the lease duration. Only the first such command takes effect, so that later leaders wait as long.
        SetLease {
            /// In milliseconds.
            ttl_ms: u64,
        } = 19,
        /// A live agent has not responded to a session's open recovery in time. The roles concerned move to other
        /// agents; its other roles stay.
        RelieveAgent {
            session: SessionId,
            generation: Generation,
            agent: AgentId,
            /// The revision of the unanswered directive.
            revision: u64,
        } = 25,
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
        /// Applies the commands of several stopping sessions, each as if it had an entry of its own, and returns [`Reply::Batch`].
        Batch {
            members: Vec<(Option<RequestId>, AppCommand)>,
        } = 44,
        ;
        Report(AgentReport),
        App(AppCommand) = 40,
    }
}

impl Command {
    /// The feature that must be in force before this command is proposed, because earlier builds cannot read it.
    pub fn needs(&self) -> Option<Feature> {
        match self {
            Command::Report(report) => report.needs(),
            Command::PauseSession { .. } => Some(Feature::OperatorPause),
            Command::App(command) => Some(command.needs()),
            Command::ImportSession { .. } => Some(Feature::Imports),
            Command::Batch { .. } => Some(Feature::Batches),
            Command::SetClock { .. } => Some(Feature::RealTime),
            Command::CreateToken { access, .. } if access.hides_values || access.expires_at_ms.is_some() => {
                Some(Feature::RestrictedTokens)
            }
            Command::CreateToken { access, .. } if access.only_serves => Some(Feature::ServingTokens),
            Command::CreateToken { access, .. } if access.worker.is_some() => Some(Feature::AttachedWorkers),
            Command::CreateToken { access, .. } if !access.apps.is_empty() => Some(Feature::Extensions),
            Command::RegisterAgent { traits, .. } if traits.is_reserved() => Some(Feature::Namespaces),
            Command::StartSession { from, .. } if from.iter().any(|role| role.blob().is_some()) => {
                Some(Feature::LargeBeginnings)
            }
            Command::StartSessionWithSteps { .. } => Some(Feature::InheritedSteps),
            Command::RegisterProtocol { .. }
            | Command::StartSession { .. }
            | Command::CancelSession { .. }
            | Command::RegisterAgent { .. }
            | Command::ExpireAgent { .. }
            | Command::DeleteSession { .. }
            | Command::DeleteProtocol { .. }
            | Command::CatchUp
            | Command::LoseAgent { .. }
            | Command::ResumeSession { .. }
            | Command::RestartRole { .. }
            | Command::CordonAgent { .. }
            | Command::SetLease { .. }
            | Command::SaveSession { .. }
            | Command::SendSignal { .. }
            | Command::MoveRole { .. }
            | Command::RelieveAgent { .. }
            | Command::CreateToken { .. }
            | Command::RevokeToken { .. }
            | Command::RecordAgentToken { .. }
            | Command::Answer { .. }
            | Command::RaiseLevel { .. } => None,
        }
    }

    /// Whether repeating the command gives the same reply, so that the reply need not be stored.
    pub(crate) fn is_idempotent(&self) -> bool {
        matches!(
            self,
            Command::Report(
                AgentReport::BeginStep { .. } | AgentReport::EndStep { .. } | AgentReport::EmitOutput { .. }
            )
        )
    }
}
