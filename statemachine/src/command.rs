//! What the log holds: entries and their commands, grouped by sender.

mod agent;
mod arguments;
mod rejection;
mod reply;
mod report;
mod tagged;

use rekindle_protocol::image::{Image, RoleId};
use rekindle_protocol::recovery::table::RecoveryTable;
use serde::{Deserialize, Serialize};

use crate::access::{Access, TokenDigest};
use crate::apps::command::AppCommand;
use crate::features::{Feature, Level};
use crate::ids::{
    AgentId, AgentInstance, EntryTime, Generation, NodeId, ProtocolId, RequestId, SessionId, SessionSecret, StoreId,
    TokenName,
};
use crate::saved::{SavedRole, SavedStep};
use crate::spec::SessionSpec;
use crate::traits::AgentProfile;

pub use self::{
    agent::AgentReport,
    arguments::{Duty, ExternalMessage, ResumeFrom, Version},
    rejection::{Outcome, Rejection},
    reply::{Reply, Step},
    report::{FailureCause, Hold, Warning, signal_name, truncate_front},
};

/// One entry of the replicated log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The proposer's clock; the state machine takes `max(previous, time)`.
    pub time: EntryTime,
    /// The leader that proposed it. Recorded with recoveries, decides nothing.
    pub proposer: NodeId,
    /// Repeating an id repeats the first answer and changes nothing.
    pub request: Option<RequestId>,
    /// What to do.
    pub command: Command,
}

tagged::tagged! {
    /// Everything that can change the state. The number after a variant is its tag in the log; [`AgentReport`] has the others.
    ///
    /// In a client's command, a `generation` of [`Generation::UNNAMED`] stands for whichever session has the name.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Command {
        // From clients.
        /// Makes a compiled protocol known.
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
            /// `None`: the index of this entry, which nobody knows who proposes it. Logs of format 1 say
            /// [`Generation::LEGACY`].
            generation: Option<Generation>,
            /// What its agents will know each other by. `None` only in logs from before sessions had secrets.
            secret: Option<SessionSecret>,
            /// One per role, in the protocol's order, if it goes on from where another session stood; empty if it begins at the
            /// start.
            from: Vec<SavedRole>,
        } = 1,
        /// Stops a session permanently.
        CancelSession { session: SessionId, generation: Generation } = 2,
        /// Forgets a session that has ended, and frees its name.
        DeleteSession { session: SessionId, generation: Generation } = 10,
        /// Forgets a protocol that no session uses.
        DeleteProtocol { protocol: ProtocolId } = 11,
        /// An operator says that an agent does not come back, and that its disk is lost.
        LoseAgent { agent: AgentId } = 14,
        /// An operator holds every role of a session until `ResumeSession`.
        PauseSession { session: SessionId, reason: String } = 41,
        /// Resumes a paused session.
        ResumeSession {
            session: SessionId,
            generation: Generation,
            /// From where.
            from: ResumeFrom,
        } = 15,
        /// Restarts a role at a position where no work is repeated; at once if a restart is already pending.
        RestartRole { session: SessionId, generation: Generation, role: RoleId } = 16,
        /// An operator says whether an agent is given roles.
        CordonAgent {
            agent: AgentId,
            /// What it is to be from now on.
            duty: Duty,
        } = 17,
        /// Has roles of a session save their state at the same border, which none of them should have come to yet.
        SaveSession {
            session: SessionId,
            generation: Generation,
            /// Its number.
            border: u64,
            /// Only this one, and those that it talks to, directly or through others; all if it is `None`.
            role: Option<RoleId>,
        } = 21,
        /// A client sends the next message of an external role.
        SendSignal {
            session: SessionId,
            generation: Generation,
            /// Who is to say it.
            role: RoleId,
            signal: ExternalMessage,
        } = 22,
        /// An operator has a role go to another agent, once it stands where nothing of its work is done twice.
        MoveRole {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            /// Where to; any other agent if `None`.
            to: Option<AgentId>,
        } = 23,
        /// Makes a token known, by which a client may do something.
        CreateToken {
            token: TokenName,
            /// By which it is known when it is shown.
            digest: TokenDigest,
            access: Access,
        } = 26,
        /// Makes a token worthless.
        RevokeToken { token: TokenName } = 27,
        /// The same as `SendSignal`, but only as the answer to what is known: as the next message of the role after so many.
        Answer {
            session: SessionId,
            generation: Generation,
            /// Who is to say it.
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

        // From the leader.
        /// An agent is there and holds a lease. A new instance of a known agent ends the old one: its roles failed. If those
        /// were in more sessions than one entry may take the time for, it holds no lease yet, and has to ask again.
        RegisterAgent {
            agent: AgentId,
            /// Its run.
            instance: AgentInstance,
            /// Where other agents reach it, `host:port`.
            address: String,
            /// What it has on disk. Another store than before: the disk of its host is lost.
            store: StoreId,
            /// What it is good for.
            traits: AgentProfile,
        } = 3,
        /// The lease of an agent ran out, or it did not answer in time: it is gone and its roles failed.
        ExpireAgent {
            agent: AgentId,
            /// Which run of it.
            instance: AgentInstance,
        } = 4,
        /// Goes on with what the coming or going of agents left to do, because it concerned more sessions than one entry may
        /// take the time for. The leader proposes it as long as [`is_behind`](crate::StateMachine::is_behind) says so.
        CatchUp = 13,
        /// The lease duration. Only the first one counts, so that later leaders wait as long.
        SetLease {
            /// In milliseconds.
            ttl_ms: u64,
        } = 19,
        /// An agent that lives owes something to the open recovery of a session for too long: the roles for which it does are given to
        /// others. Its other ones stay.
        RelieveAgent {
            session: SessionId,
            generation: Generation,
            agent: AgentId,
            /// Under which order.
            revision: u64,
        } = 25,
        /// Records the token of an agent instance, so that later leaders can authenticate it and no other process can
        /// impersonate it.
        RecordAgentToken {
            agent: AgentId,
            /// Which run.
            instance: AgentInstance,
            /// Of the token that it shows when it attaches.
            token: TokenDigest,
        } = 33,
        /// From here on the rules and formats of a higher feature level are in force. The leader proposes it when everybody speaks them.
        RaiseLevel {
            /// Which. A lower one changes nothing.
            to: Level,
        } = 35,
        ;
        Report(AgentReport),
        App(AppCommand) = 40,
    }
}

impl Command {
    /// What the feature level in force must have before this is proposed: earlier builds cannot read it. Whoever
    /// raises the level has asked everybody.
    pub fn needs(&self) -> Option<Feature> {
        match self {
            Command::Report(report) => report.needs(),
            Command::PauseSession { .. } => Some(Feature::OperatorPause),
            Command::App(command) => Some(command.needs()),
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
