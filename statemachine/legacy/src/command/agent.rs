//! Defines the commands that an agent sent for a session.

use rekindle_model::cluster::features::Feature;
use rekindle_model::ids::{AgentId, Generation, Incarnation, RecoveryNumber, SessionId};
use rekindle_model::tagged;
use rekindle_protocol::history::History;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::FailureKind;

use crate::command::Version;
use crate::command::report::{FailureCause, Hold, Warning};
use crate::command::waiting::Blocked;
use crate::saved::SavedState;

tagged! {
    /// A report about one role. `generation` names the session, and `incarnation` the role's process.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum AgentReport {
        /// A role failed, as seen by its agent.
        ReportFailure {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            /// How much was lost.
            kind: FailureKind,
            /// The observed cause.
            cause: FailureCause,
            /// Its completed events.
            history: History,
            /// How long ago the failure was seen, in milliseconds, when this was sent.
            age_ms: u64,
            /// The end of the process's standard error, at most 4 KiB.
            stderr_tail: String,
        } = 5,
        /// A frozen role reports its position.
        ReportPosition {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            /// The recovery that asked for it.
            recovery: RecoveryNumber,
            /// Its completed events.
            history: History,
        } = 6,
        /// A role is at its position on the recovery line, and its agent knows the floors of its senders, which determine the messages of
        /// earlier incarnations that are undone.
        AcknowledgeRestore {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            /// The incarnation that the directive named.
            incarnation: Incarnation,
            recovery: RecoveryNumber,
            /// The revision of the directive that was carried out. Only the latest counts, since earlier ones are
            /// incomplete. `None` only in logs of format 1, where all counted.
            revision: Option<u64>,
        } = 7,
        /// A worker has done its last event and exited.
        FinishRole {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            /// All its events. The receivers' agents hold every message that it sent.
            history: History,
            /// How it exited, if not with status 0. That no longer counts as a failure.
            fault: Option<FailureCause>,
        } = 8,
        /// A worker's checkpoint. The receivers' agents hold every message that it sent before that position.
        StoreCheckpoint {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            /// The position of the role's last checkpoint or restart, after which `steps` are appended.
            after: u64,
            /// The events since.
            steps: Vec<u16>,
            /// The border numbers adopted from messages among these events, see [`History::raised`]. `None` only in
            /// logs from before format 3, whose checkpoints triggered no garbage collection.
            raised: Option<Vec<(u64, u64)>>,
            /// The state, or a reference to the blob store if it is larger than 64 KiB.
            data: SavedState,
        } = 9,
        /// A role has become blocked by something outside its control, or is no longer blocked.
        ReportHold {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            /// The reason; `None` if the role continues.
            hold: Option<Hold>,
        } = 12,
        /// A role that is to move has reached a position from which another agent can continue it.
        LeaveRole {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            /// Its completed events. It performs no more on this agent.
            history: History,
        } = 18,
        /// A warning about a role, for the operator, before it becomes a failure.
        Warn {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            warning: Warning,
        } = 20,
        /// An agent confirms that it has no process of a role that has moved away, and will start none for the directives received so far.
        ConfirmRelease {
            session: SessionId,
            generation: Generation,
            /// The role whose processes have exited.
            role: RoleId,
            /// The agent that confirms it.
            agent: AgentId,
            /// The revision of the last directive that the agent carried out.
            revision: u64,
        } = 24,
        /// Reports a role's code version, when it is first known or differs from the previous process's.
        ReportVersion {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            /// The version, and the position at which the process started.
            version: Version,
        } = 28,
        /// A role has been waiting for other roles for a while.
        ReportBlocked {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            /// The roles that it waits for, and its position.
            blocked: Blocked,
            /// The revision of the last directive that its agent had received.
            revision: u64,
        } = 29,
        /// A worker is about to run a step, which happens at most once per key.
        BeginStep {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            /// Numbers this process's requests from 1, so that a duplicate is recognized.
            number: u64,
            /// The worker's name for the step, unique within its role.
            key: String,
            /// The number of events that the process has completed.
            position: u64,
        } = 30,
        /// A worker has finished a step.
        EndStep {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            key: String,
            /// The result, as JSON text.
            result: Vec<u8>,
            /// The number of events that the process has completed.
            position: u64,
        } = 31,
        /// A worker emits an output.
        EmitOutput {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            /// Numbers the role's outputs from 1, so that a duplicate is recognized.
            number: u64,
            /// The lowest position from which a restarted process would not emit this output again.
            stands_from: u64,
            /// JSON text.
            data: Vec<u8>,
        } = 32,
        /// A `StoreCheckpoint` whose state includes outputs that were emitted after an earlier checkpoint at the same position.
        StoreCheckpointWithOutputs {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            after: u64,
            steps: Vec<u16>,
            raised: Vec<(u64, u64)>,
            data: SavedState,
            /// Number of the last output that the role emitted before this checkpoint.
            outputs: u64,
        } = 36,
        /// A role approaches a limit that only a rise of the stable line relieves. All roles checkpoint more often until it rises.
        RequestCheckpoints {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            /// The role's stable position as its agent knows it. The request is obsolete if the line has risen since.
            stable: u64,
            /// Roles checkpoint at borders whose number is a multiple of this.
            every: u64,
        } = 37,
        /// An external role is about to receive a message.
        RecordQuestion {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            /// Number of events before the receive.
            position: u64,
            /// Number of sends among them.
            sent: u64,
            /// Digest of the message's sender, label and payload.
            digest: [u8; 32],
        } = 38,
    }
}

impl AgentReport {
    /// The session that the report is about.
    pub fn session(&self) -> (&SessionId, Generation) {
        match self {
            Self::ReportFailure { session, generation, .. }
            | Self::ReportPosition { session, generation, .. }
            | Self::AcknowledgeRestore { session, generation, .. }
            | Self::FinishRole { session, generation, .. }
            | Self::StoreCheckpoint { session, generation, .. }
            | Self::ReportHold { session, generation, .. }
            | Self::ReportBlocked { session, generation, .. }
            | Self::Warn { session, generation, .. }
            | Self::ReportVersion { session, generation, .. }
            | Self::ConfirmRelease { session, generation, .. }
            | Self::BeginStep { session, generation, .. }
            | Self::EndStep { session, generation, .. }
            | Self::EmitOutput { session, generation, .. }
            | Self::StoreCheckpointWithOutputs { session, generation, .. }
            | Self::RequestCheckpoints { session, generation, .. }
            | Self::RecordQuestion { session, generation, .. }
            | Self::LeaveRole { session, generation, .. } => (session, *generation),
        }
    }

    pub(crate) fn needs(&self) -> Option<Feature> {
        match self {
            Self::StoreCheckpointWithOutputs { .. } => Some(Feature::CheckpointsCoverOutputs),
            Self::RequestCheckpoints { .. } => Some(Feature::LimitRelief),
            Self::ReportBlocked { blocked, .. } => blocked.on.limit().and(Some(Feature::LimitRelief)),
            Self::RecordQuestion { .. } => Some(Feature::Questions),
            Self::ReportFailure { .. }
            | Self::ReportPosition { .. }
            | Self::AcknowledgeRestore { .. }
            | Self::FinishRole { .. }
            | Self::StoreCheckpoint { .. }
            | Self::ReportHold { .. }
            | Self::Warn { .. }
            | Self::ReportVersion { .. }
            | Self::ConfirmRelease { .. }
            | Self::BeginStep { .. }
            | Self::EndStep { .. }
            | Self::EmitOutput { .. }
            | Self::LeaveRole { .. } => None,
        }
    }
}
