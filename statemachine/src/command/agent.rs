//! The commands that an agent may send for a deployment file's session.

use rekindle_protocol::history::History;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::FailureKind;

use super::arguments::Version;
use super::report::{FailureCause, Hold, Warning};
use super::tagged::tagged;
use crate::features::Feature;
use crate::ids::{AgentId, Generation, Incarnation, RecoveryNumber, SessionId};
use crate::saved::SavedState;
use crate::waiting::Blocked;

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
            /// What was seen.
            cause: FailureCause,
            /// Its completed events.
            history: History,
            /// How long ago the failure was seen, in milliseconds, when this was sent.
            age_ms: u64,
            /// The end of the process's standard error, at most 4 KiB.
            stderr_tail: String,
        } = 5,
        /// A frozen role answers where it stands.
        ReportPosition {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            /// Which recovery asked.
            recovery: RecoveryNumber,
            /// Its completed events.
            history: History,
        } = 6,
        /// A role is where the recovery line wants it, floors of its senders known to its supervisor.
        AcknowledgeRestore {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            /// Which process, as ordered.
            incarnation: Incarnation,
            /// Which recovery.
            recovery: RecoveryNumber,
            /// Which order was carried out. Only the last one counts: an earlier one knew less. `None` only in logs of format
            /// 1, which counted them all.
            revision: Option<u64>,
        } = 7,
        /// A worker has done its last event and exited.
        FinishRole {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            /// All its events. Every send among them is held by its receiver's supervisor.
            history: History,
            /// How it ended, if not with status 0: too late to matter.
            fault: Option<FailureCause>,
        } = 8,
        /// A worker's state at a position; every send before it is held by its receiver's supervisor.
        StoreCheckpoint {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            /// How many events of the role are known from its last checkpoint or restart, to which `steps` are added.
            after: u64,
            /// The events since.
            steps: Vec<u16>,
            /// The border numbers taken over from messages among them, see [`History::raised`]. `None` only in logs from
            /// before format 3, whose checkpoints made nothing be forgotten.
            raised: Option<Vec<(u64, u64)>>,
            /// The state, if it is larger than 64 KiB in a blob store.
            data: SavedState,
        } = 9,
        /// A role waits for something that is not its own, or does so no longer.
        ReportHold {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            /// Why; `None` if it goes on.
            hold: Option<Hold>,
        } = 12,
        /// A role can leave its agent, which is to run it no more: where it stands now, another one can go on.
        LeaveRole {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            /// Its completed events. It does no more.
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
        /// An agent confirms that it has no process of a role that has left it, and will start none for the orders so
        /// far.
        ConfirmRelease {
            session: SessionId,
            generation: Generation,
            /// Whose processes are gone.
            role: RoleId,
            /// Who says so.
            agent: AgentId,
            /// The last order that it has obeyed.
            revision: u64,
        } = 24,
        /// The process of a role runs other code than the one before, or the first that is known.
        ReportVersion {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            /// Which code, and where the process began.
            version: Version,
        } = 28,
        /// A role has waited for others for a while, or does so still.
        ReportBlocked {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            /// For whom, and where it stands.
            blocked: Blocked,
            /// The last order that its agent had heard then.
            revision: u64,
        } = 29,
        /// A worker is about to do something outside, at most once for a key.
        BeginStep {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            /// Which question of that process, from 1: the same one may come again.
            number: u64,
            /// The worker's own name for it among the steps of its role.
            key: String,
            /// How many events the process has done.
            position: u64,
        } = 30,
        /// A worker has done it.
        EndStep {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            key: String,
            /// What came of it, as JSON text.
            result: Vec<u8>,
            /// How many events the process has done.
            position: u64,
        } = 31,
        /// A worker emits an output.
        EmitOutput {
            session: SessionId,
            generation: Generation,
            role: RoleId,
            incarnation: Incarnation,
            /// Which output of the role it is, from 1: the same one may come again.
            number: u64,
            /// The least position from which a process of the role does not give it out again.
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
    /// The session that it is about.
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

    pub(super) fn needs(&self) -> Option<Feature> {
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
