//! What the log holds: entries, commands, and what they are answered with.

mod rejection;
mod report;

use rekindle_protocol::history::History;
use rekindle_protocol::image::{Image, RoleId};
use rekindle_protocol::recovery::policy::FailureKind;
use rekindle_protocol::recovery::table::RecoveryTable;
use serde::{Deserialize, Serialize};

use crate::access::{Access, TokenDigest};
use crate::apps::command::{AppCommand, AppReply};
use crate::features::{Feature, Level};
use crate::ids::{
    AgentId, AgentInstance, EntryTime, Generation, Incarnation, NodeId, ProtocolId, RecoveryNumber, RequestId,
    SessionId, SessionSecret, StoreId, TokenName,
};
use crate::saved::{SavedRole, SavedState, SavedStep};
use crate::spec::SessionSpec;
use crate::traits::Traits;
use crate::waiting::Blocked;

pub use self::{
    rejection::{Outcome, Rejection},
    report::{FailureCause, Hold, Warning, cut_front, signal_name},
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

/// Everything that can change the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Makes a compiled protocol known.
    RegisterProtocol {
        /// The compiled protocol.
        image: Image,
    },
    /// Starts a session of a registered protocol.
    StartSession {
        /// Chosen by the client.
        session: SessionId,
        /// Which protocol.
        protocol: ProtocolId,
        /// How to run it.
        spec: SessionSpec,
        /// The recovery table for the spec's modes and retention.
        table: RecoveryTable,
        /// `None`: the index of this entry, which nobody knows who proposes it. Logs of format 1 say
        /// [`Generation::BEFORE`].
        generation: Option<Generation>,
        /// What its agents will know each other by. `None` only in logs from before sessions had secrets.
        secret: Option<SessionSecret>,
        /// One per role, in the protocol's order, if it goes on from where another session stood; empty if it begins at the
        /// start.
        from: Vec<SavedRole>,
    },
    /// Stops a session for good.
    CancelSession {
        /// Which.
        session: SessionId,
        /// Which session of that name; [`Generation::UNNAMED`] for whichever has it.
        generation: Generation,
    },
    /// An agent is there and holds a lease. A new instance of a known agent ends the old one: its roles failed. If those
    /// were in more sessions than one entry may take the time for, it holds no lease yet, and has to ask again.
    RegisterAgent {
        /// Its name.
        agent: AgentId,
        /// Its run.
        instance: AgentInstance,
        /// Where other agents reach it, `host:port`.
        address: String,
        /// What it has on disk. Another store than before: the disk of its host is lost.
        store: StoreId,
        /// What it is good for.
        traits: Traits,
    },
    /// The lease of an agent ran out, or it did not answer in time: it is gone and its roles failed.
    ExpireAgent {
        /// Which.
        agent: AgentId,
        /// Which run of it.
        instance: AgentInstance,
    },
    /// A role failed, as seen by its local supervisor.
    ReportFailure {
        /// Where.
        session: SessionId,
        /// Which session of that name.
        generation: Generation,
        /// Who.
        role: RoleId,
        /// Which process.
        incarnation: Incarnation,
        /// How much was lost.
        kind: FailureKind,
        /// What was seen.
        cause: FailureCause,
        /// Its completed events.
        history: History,
        /// How long ago the failure was seen, in milliseconds, when this was sent.
        age_ms: u64,
        /// The end of what the process wrote to its standard error, at most 4 KiB.
        last_words: String,
    },
    /// A frozen role answers where it stands.
    ReportPosition {
        /// Where.
        session: SessionId,
        /// Which session of that name.
        generation: Generation,
        /// Who.
        role: RoleId,
        /// Which process.
        incarnation: Incarnation,
        /// Which recovery asked.
        recovery: RecoveryNumber,
        /// Its completed events.
        history: History,
    },
    /// A role is where the recovery line wants it, floors of its senders known to its supervisor.
    AcknowledgeRestore {
        /// Where.
        session: SessionId,
        /// Which session of that name.
        generation: Generation,
        /// Who.
        role: RoleId,
        /// Which process, as ordered.
        incarnation: Incarnation,
        /// Which recovery.
        recovery: RecoveryNumber,
        /// Which order was carried out. Only the last one counts: an earlier one knew less. `None` only in logs of format
        /// 1, which counted them all.
        revision: Option<u64>,
    },
    /// A worker has done its last event and exited.
    FinishRole {
        /// Where.
        session: SessionId,
        /// Which session of that name.
        generation: Generation,
        /// Who.
        role: RoleId,
        /// Which process.
        incarnation: Incarnation,
        /// All its events. Every send among them is held by its receiver's supervisor.
        history: History,
        /// How it ended, if not with status 0: too late to matter.
        fault: Option<FailureCause>,
    },
    /// A worker's state at a position; every send before it is held by its receiver's supervisor.
    StoreCheckpoint {
        /// Where.
        session: SessionId,
        /// Which session of that name.
        generation: Generation,
        /// Who.
        role: RoleId,
        /// Which process.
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
    },
    /// Forgets a session that has ended, and frees its name.
    DeleteSession {
        /// Which.
        session: SessionId,
        /// Which session of that name; [`Generation::UNNAMED`] for whichever has it.
        generation: Generation,
    },
    /// Forgets a protocol that no session uses.
    DeleteProtocol {
        /// Which.
        protocol: ProtocolId,
    },
    /// A role waits for something that is not its own, or does so no longer.
    ReportHold {
        /// Where.
        session: SessionId,
        /// Which session of that name.
        generation: Generation,
        /// Who.
        role: RoleId,
        /// Which process.
        incarnation: Incarnation,
        /// Why; `None` if it goes on.
        hold: Option<Hold>,
    },
    /// Goes on with what the coming or going of agents left to do, because it concerned more sessions than one entry may
    /// take the time for. The leader proposes it as long as [`is_behind`](crate::StateMachine::is_behind) says so.
    CatchUp,
    /// An operator says that an agent does not come back, and that its disk is lost.
    LoseAgent {
        /// Which.
        agent: AgentId,
    },
    /// An operator lets a paused session go on.
    ResumeSession {
        /// Which.
        session: SessionId,
        /// Which session of that name; [`Generation::UNNAMED`] for whichever has it.
        generation: Generation,
        /// From where.
        from: ResumeFrom,
    },
    /// An operator has a role started anew, from where nothing of its work is done twice; at once if it is to be already.
    RestartRole {
        /// Where.
        session: SessionId,
        /// Which session of that name; [`Generation::UNNAMED`] for whichever has it.
        generation: Generation,
        /// Who.
        role: RoleId,
    },
    /// An operator says whether an agent is given roles.
    CordonAgent {
        /// Which.
        agent: AgentId,
        /// What it is to be from now on.
        duty: Duty,
    },
    /// A role can leave its agent, which is to run it no more: where it stands now, another one can go on.
    LeaveRole {
        /// Where.
        session: SessionId,
        /// Which session of that name.
        generation: Generation,
        /// Who.
        role: RoleId,
        /// Which process.
        incarnation: Incarnation,
        /// Its completed events. It does no more.
        history: History,
    },
    /// How long leases run. Only the first one counts: whoever leads next is to wait as long.
    SetLease {
        /// In milliseconds.
        ttl_ms: u64,
    },
    /// Something about a role that whoever looks after the session should know before it becomes a failure.
    Warn {
        /// Where.
        session: SessionId,
        /// Which session of that name.
        generation: Generation,
        /// Who.
        role: RoleId,
        /// Which process.
        incarnation: Incarnation,
        /// What.
        warning: Warning,
    },
    /// Has roles of a session save their state at the same border, which none of them should have come to yet.
    SaveSession {
        /// Which.
        session: SessionId,
        /// Which session of that name; [`Generation::UNNAMED`] for whichever has it.
        generation: Generation,
        /// Its number.
        border: u64,
        /// Only this one, and those that it talks to, directly or through others; all if it is `None`.
        role: Option<RoleId>,
    },
    /// Somebody outside says what a role is to say next.
    Say {
        /// Where.
        session: SessionId,
        /// Which session of that name; [`Generation::UNNAMED`] for whichever has it.
        generation: Generation,
        /// Who is to say it.
        role: RoleId,
        /// What.
        saying: Saying,
    },
    /// An operator has a role go to another agent, once it stands where nothing of its work is done twice.
    MoveRole {
        /// Where.
        session: SessionId,
        /// Which session of that name; [`Generation::UNNAMED`] for whichever has it.
        generation: Generation,
        /// Who.
        role: RoleId,
        /// Where to; any other agent if `None`.
        to: Option<AgentId>,
    },
    /// An agent that a role has left has no process of it, and will start none of the orders so far.
    LetGo {
        /// Where.
        session: SessionId,
        /// Which session of that name.
        generation: Generation,
        /// Whose processes are gone.
        role: RoleId,
        /// Who says so.
        agent: AgentId,
        /// The last order that it has obeyed.
        revision: u64,
    },
    /// An agent that lives owes something to the open recovery of a session for too long: the roles for which it does are given to
    /// others. Its other ones stay.
    RelieveAgent {
        /// Where.
        session: SessionId,
        /// Which session of that name.
        generation: Generation,
        /// Who.
        agent: AgentId,
        /// Under which order.
        revision: u64,
    },
    /// Makes a token known, by which a client may do something.
    CreateToken {
        /// Its name.
        token: TokenName,
        /// By which it is known when it is shown.
        digest: TokenDigest,
        /// What.
        access: Access,
    },
    /// Makes a token worthless.
    RevokeToken {
        /// Its name.
        token: TokenName,
    },
    /// The process of a role runs other code than the one before, or the first that is known.
    ReportVersion {
        /// Where.
        session: SessionId,
        /// Which session of that name.
        generation: Generation,
        /// Who.
        role: RoleId,
        /// Which process.
        incarnation: Incarnation,
        /// Which code, and where the process began.
        version: Version,
    },
    /// A role has waited for others for a while, or does so still.
    ReportBlocked {
        /// Where.
        session: SessionId,
        /// Which session of that name.
        generation: Generation,
        /// Who.
        role: RoleId,
        /// Which process.
        incarnation: Incarnation,
        /// For whom, and where it stands.
        blocked: Blocked,
        /// The last order that its agent had heard then.
        revision: u64,
    },
    /// A worker is about to do something outside, at most once for a key.
    BeginStep {
        /// Where.
        session: SessionId,
        /// Which session of that name.
        generation: Generation,
        /// Who.
        role: RoleId,
        /// Which process.
        incarnation: Incarnation,
        /// Which question of that process, from 1: the same one may come again.
        number: u64,
        /// The worker's own name for it among the steps of its role.
        key: String,
        /// How many events the process has done.
        position: u64,
    },
    /// A worker has done it.
    EndStep {
        /// Where.
        session: SessionId,
        /// Which session of that name.
        generation: Generation,
        /// Who.
        role: RoleId,
        /// Which process.
        incarnation: Incarnation,
        /// As before.
        key: String,
        /// What came of it, as JSON text.
        result: Vec<u8>,
        /// How many events the process has done.
        position: u64,
    },
    /// A worker gives something out to the world.
    GiveOut {
        /// Where.
        session: SessionId,
        /// Which session of that name.
        generation: Generation,
        /// Who.
        role: RoleId,
        /// Which process.
        incarnation: Incarnation,
        /// Which output of the role it is, from 1: the same one may come again.
        number: u64,
        /// The least position from which a process of the role does not give it out again.
        stands_from: u64,
        /// JSON text.
        data: Vec<u8>,
    },
    /// What a run of an agent has shown: whoever leads next knows it by that, and nobody else passes for it.
    KnowAgent {
        /// Who.
        agent: AgentId,
        /// Which run.
        instance: AgentInstance,
        /// Of the token that it shows when it attaches.
        token: TokenDigest,
    },
    /// The same as `Say`, but only as the answer to what is known: as the next message of the role after so many.
    Answer {
        /// Where.
        session: SessionId,
        /// Which session of that name; [`Generation::UNNAMED`] for whichever has it.
        generation: Generation,
        /// Who is to say it.
        role: RoleId,
        /// What.
        saying: Saying,
        /// How many messages it has sent before.
        after: u64,
    },
    /// From here on the rules and formats of a higher feature level are in force. The leader proposes it when everybody speaks them.
    RaiseLevel {
        /// Which. A lower one changes nothing.
        to: Level,
    },
    /// A `StoreCheckpoint` whose state includes outputs that were emitted after an earlier checkpoint at the same position.
    StoreCheckpointWithOutputs {
        /// The session.
        session: SessionId,
        /// Its generation.
        generation: Generation,
        /// The role.
        role: RoleId,
        /// The role's process.
        incarnation: Incarnation,
        /// As in `StoreCheckpoint`.
        after: u64,
        /// As in `StoreCheckpoint`.
        steps: Vec<u16>,
        /// As in `StoreCheckpoint`.
        raised: Vec<(u64, u64)>,
        /// The state.
        data: SavedState,
        /// Number of the last output that the role emitted before this checkpoint.
        outputs: u64,
    },
    /// A role approaches a limit that only a rise of the stable line relieves. All roles checkpoint more often until it rises.
    RequestCheckpoints {
        /// The session.
        session: SessionId,
        /// Its generation.
        generation: Generation,
        /// The role.
        role: RoleId,
        /// The role's process.
        incarnation: Incarnation,
        /// The role's stable position as its agent knows it. The request is obsolete if the line has risen since.
        stable: u64,
        /// Roles checkpoint at borders whose number is a multiple of this.
        every: u64,
    },
    /// An external role is about to receive a message.
    RecordQuestion {
        /// The session.
        session: SessionId,
        /// Its generation.
        generation: Generation,
        /// The role.
        role: RoleId,
        /// The role's process.
        incarnation: Incarnation,
        /// Number of events before the receive.
        position: u64,
        /// Number of sends among them.
        sent: u64,
        /// Digest of the message's sender, label and payload.
        digest: [u8; 32],
    },
    /// A `StartSession` from a snapshot that contains steps.
    StartSessionWithSteps {
        /// Chosen by the client.
        session: SessionId,
        /// The protocol.
        protocol: ProtocolId,
        /// The deployment.
        spec: SessionSpec,
        /// The recovery table for the spec's modes and retention.
        table: RecoveryTable,
        /// Authenticates the session's agents to each other.
        secret: SessionSecret,
        /// One per role, in the protocol's order.
        from: Vec<SavedRole>,
        /// The steps of each role, in the same order.
        steps: Vec<Vec<SavedStep>>,
    },
    App(AppCommand),
}

/// What is known of a step when a worker is about to do it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Nobody has begun it.
    New,
    /// It was begun, and nobody has said what came of it.
    Unknown,
    /// It was done, with this result: JSON text.
    Done(Vec<u8>),
}

/// Which code a worker runs, and from where on: what was done before that was done by other code, which it cannot repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    /// Of the files that make it up.
    pub digest: u64,
    /// The position at which the first process with this code began.
    pub since: u64,
}

impl Version {
    /// Whether code of this digest can repeat what was done from `base` on.
    pub fn repeats(self, digest: u64, base: u64) -> bool {
        self.digest == digest && self.since <= base
    }
}

/// What somebody outside has a role say.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saying {
    /// To whom.
    pub to: RoleId,
    /// The message's label.
    pub label: String,
    /// JSON text.
    pub payload: Vec<u8>,
}

/// From where a paused session goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ResumeFrom {
    /// From the recovery line: nothing is done again that need not be.
    Line,
    /// From the stable line, all roles.
    Stable,
    /// This role goes without the states that it has saved since the stable line, and others back as far as they must for that.
    StableOf(RoleId),
}

/// What an agent does for sessions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Duty {
    /// It runs roles and takes others.
    #[default]
    Open,
    /// It runs those that it has, and is given no others.
    Cordoned,
    /// It is given no others, and those that it has leave where they can.
    Draining,
}

/// The answer to a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// Done; there is nothing to say.
    Done,
    /// The protocol is known under this id.
    Protocol(ProtocolId),
    /// Refused; final.
    Rejected(Rejection),
    /// There is nothing to start: the session runs already, as asked for.
    AlreadyRunning,
    /// What is known of a step.
    Step(Step),
    /// There is nothing to start: the session is paused, and has taken over how its workers are to be run now.
    TakenOver,
    App(AppReply),
}

impl Command {
    /// What the feature level in force must have before this is proposed: earlier builds cannot read it. Whoever
    /// raises the level has asked everybody.
    pub fn needs(&self) -> Option<Feature> {
        match self {
            Command::App(_) => Some(Feature::Applications),
            Command::RegisterAgent { traits, .. } if traits.is_reserved() => Some(Feature::Namespaces),
            Command::StartSession { from, .. } if from.iter().any(|role| role.blob().is_some()) => {
                Some(Feature::LargeBeginnings)
            }
            Command::StoreCheckpointWithOutputs { .. } => Some(Feature::CheckpointsCoverOutputs),
            Command::RequestCheckpoints { .. } => Some(Feature::LimitRelief),
            Command::ReportBlocked { blocked, .. } if blocked.on.limit().is_some() => Some(Feature::LimitRelief),
            Command::RecordQuestion { .. } => Some(Feature::Questions),
            Command::StartSessionWithSteps { .. } => Some(Feature::InheritedSteps),
            Command::RegisterProtocol { .. }
            | Command::StartSession { .. }
            | Command::CancelSession { .. }
            | Command::RegisterAgent { .. }
            | Command::ExpireAgent { .. }
            | Command::ReportFailure { .. }
            | Command::ReportPosition { .. }
            | Command::AcknowledgeRestore { .. }
            | Command::FinishRole { .. }
            | Command::StoreCheckpoint { .. }
            | Command::DeleteSession { .. }
            | Command::DeleteProtocol { .. }
            | Command::ReportHold { .. }
            | Command::CatchUp
            | Command::LoseAgent { .. }
            | Command::ResumeSession { .. }
            | Command::RestartRole { .. }
            | Command::CordonAgent { .. }
            | Command::LeaveRole { .. }
            | Command::SetLease { .. }
            | Command::Warn { .. }
            | Command::SaveSession { .. }
            | Command::Say { .. }
            | Command::MoveRole { .. }
            | Command::LetGo { .. }
            | Command::RelieveAgent { .. }
            | Command::CreateToken { .. }
            | Command::RevokeToken { .. }
            | Command::ReportVersion { .. }
            | Command::ReportBlocked { .. }
            | Command::BeginStep { .. }
            | Command::EndStep { .. }
            | Command::GiveOut { .. }
            | Command::KnowAgent { .. }
            | Command::Answer { .. }
            | Command::RaiseLevel { .. } => None,
        }
    }

    /// Whether it gives the same answer when it comes again, by itself: that need not be remembered.
    pub(crate) fn repeats_itself(&self) -> bool {
        matches!(self, Command::BeginStep { .. } | Command::EndStep { .. } | Command::GiveOut { .. })
    }
}
