//! Defines the commands that clients, the leader and agents proposed for deployment sessions, and the values in them.

mod agent;
mod report;
pub mod waiting;

use rekindle_model::cluster::features::Feature;
use rekindle_model::ids::{AgentId, Generation, ProtocolId, SessionId, SessionSecret};
use rekindle_model::import::SavedStep;
use rekindle_model::tagged;
use rekindle_protocol::image::{Image, RoleId};
use rekindle_protocol::recovery::table::RecoveryTable;
use serde::{Deserialize, Serialize};

pub use self::agent::AgentReport;
pub use self::report::{FailureCause, Hold, Warning};
use crate::saved::SavedRole;
use crate::spec::SessionSpec;

tagged! {
    /// A command for the sessions of deployment files. The number after a variant is its tag in the log.
    ///
    /// In a client's command, a `generation` of [`Generation::UNNAMED`] stands for whichever session has the name.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Command {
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
        /// A live agent has not responded to a session's open recovery in time. The roles concerned move to other
        /// agents; its other roles stay.
        RelieveAgent {
            session: SessionId,
            generation: Generation,
            agent: AgentId,
            /// The revision of the unanswered directive.
            revision: u64,
        } = 25,
        ;
        Report(AgentReport),
    }
}

impl Command {
    /// The feature that had to be in force before this command was proposed.
    pub fn needs(&self) -> Option<Feature> {
        match self {
            Command::Report(report) => report.needs(),
            Command::PauseSession { .. } => Some(Feature::OperatorPause),
            Command::StartSession { from, .. } if from.iter().any(|role| role.blob().is_some()) => {
                Some(Feature::LargeBeginnings)
            }
            Command::StartSessionWithSteps { .. } => Some(Feature::InheritedSteps),
            _ => None,
        }
    }

    /// Whether repeating the command gives the same reply, so that the reply need not be stored.
    pub fn is_idempotent(&self) -> bool {
        matches!(
            self,
            Command::Report(
                AgentReport::BeginStep { .. } | AgentReport::EndStep { .. } | AgentReport::EmitOutput { .. }
            )
        )
    }

    /// The id whose presence in the history decides the command's result.
    pub fn named_session(&self) -> Option<&SessionId> {
        match self {
            Command::StartSession { session, .. }
            | Command::StartSessionWithSteps { session, .. }
            | Command::DeleteSession { session, .. } => Some(session),
            _ => None,
        }
    }
}

/// The version of a worker's code, and the position since which it has run. Earlier events came from other code, and
/// cannot be replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    /// The digest of the code's files.
    pub digest: u64,
    /// The position at which the first process with this code began.
    pub since: u64,
}

impl Version {
    /// Whether code with this digest can replay the events from `base` on.
    pub fn repeats(self, digest: u64, base: u64) -> bool {
        self.digest == digest && self.since <= base
    }
}

/// A signal: a message that a client sends as an external role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalMessage {
    /// The receiver.
    pub to: RoleId,
    /// The message's label.
    pub label: String,
    /// JSON text.
    pub payload: Vec<u8>,
}

/// Where a paused session resumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ResumeFrom {
    /// From the recovery line, which repeats as little work as possible.
    Line,
    /// From the stable line, for all roles.
    Stable,
    /// Discards this role's checkpoints after the stable line; the other roles roll back as far as that requires.
    StableOf(RoleId),
}
