//! Defines the log commands that change applications and their sessions, such as starting, waking or signalling a session.

use std::collections::BTreeMap;
use std::sync::Arc;

use rekindle_protocol::network::{Cursor, Network};
use serde::{Deserialize, Serialize};

use crate::cluster::features::{Feature, Level};
use crate::cluster::leases::Host;
use crate::encoding::bytes;
use crate::ids::{EntryTime, Epoch, Generation, SessionId, StoreId};
use crate::interactions::inbox::Delivery;
use crate::interactions::ledger::Choices;
use crate::interactions::permits::LimitOverride;
use crate::report::{Record, Report};
use crate::revision::rollout::{Rollout, VersionRelease};
use crate::revision::schedules::ClientSchedule;
use crate::revision::{RevisionId, RevisionSpec};
use crate::rollback::AffectedStep;
use crate::rollback::rewind::Rewind;
use crate::session::binding::{Binding, Choice, Pin};
use crate::session::flow::{Debounce, Flow};
use crate::session::offloaded::RecordId;
use crate::session::placement::{DelegationId, Share, Stage};
use crate::session::saved::Saved;
use crate::session::timeline::Operation;
use crate::session::trace::TraceContext;
use crate::shared::Shared;
use crate::values::blobs::{IdHash, Reference, UsedStore};
use crate::values::payload::Payload;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    // From clients.
    Deploy(#[serde(with = "crate::encoding::arc")] Arc<RevisionSpec>),
    DeleteApp {
        app: String,
    },
    Start(Box<Start>),
    Signal(Box<SignalRequest>),
    Control {
        id: SessionId,
        action: Action,
        reason: String,
    },
    // From the leader.
    Tick(Box<Tick>),
    /// Performs the work that is due for a session: ends its delay, fires its timers, starts a child, admits it, or assigns it to `host`.
    Wake {
        session: Generation,
        host: Option<Host>,
    },
    /// Deletes some of the history that has expired, and moves some of its index from the state to the store.
    Expire,
    // From agents.
    Report(Report),
    /// From clients: moves a session to a revision of its app, whose protocol the leader has compiled at the wanted sizes.
    Reshape {
        id: SessionId,
        revision: RevisionId,
        network: Shared<Network>,
    },
    /// From the leader: chooses agents for the roles of a spread session.
    Place(Box<Place>),
    /// From agents: a delegation has reached this stage.
    Delegation(DelegationId, Stage),
    /// From clients.
    Restore(Box<Restore>),
    /// From the leader: starts a requested child that has sizes of its own.
    StartChild(Box<StartChild>),
    /// From clients, once the leader has found the step.
    Rewind(#[serde(with = "crate::encoding::named")] Box<RewindRequest>),
    /// From clients: a signal or request for a role with code.
    Send {
        id: SessionId,
        delivery: Box<Delivery>,
    },
    /// From clients: uses the callback with this [name](crate::interactions::inbox::callback_name).
    Callback {
        id: SessionId,
        name: String,
        payload: Payload,
    },
    /// From clients.
    Schedule(#[serde(with = "crate::encoding::named")] Box<ScheduleControl>),
    /// From agents, or from the leader once the agent's lease has ended: no code of this terminated session runs there any more.
    Vacated(Generation, Host),
    /// From clients, once the leader has chosen the agent of a move.
    Relocate(#[serde(with = "crate::encoding::named")] Box<RelocationRequest>),
    /// From the leader, once it has uploaded a segment of the history.
    Archive(Box<Archive>),
    /// From the leader: new sessions use this attached revision, because it is the newest that has workers.
    Promote(RevisionId),
    /// From the leader, after a trial replay.
    Adopt(Box<Adoption>),
    /// From the leader.
    Rebind(#[serde(with = "crate::encoding::named")] Box<Rebind>),
    /// From the leader: replaces what is known about the versions of this app.
    Rollout(String, #[serde(with = "crate::encoding::named")] Box<Rollout>),
    /// From clients: resumes a session, in which no request claims these leftovers any more.
    ResumeUndone {
        id: SessionId,
        undone: Vec<String>,
    },
    /// From clients: a command for one session, whose timeline records the operation if the command is accepted.
    Operate(Box<Operation>, Box<Command>),
    /// From the leader or a client, once the leader has found that the session fits.
    Move(Box<Move>),
    /// From clients, once the leader has found the steps.
    Resolve(#[serde(with = "crate::encoding::named")] Box<Resolve>),
    /// From the leader, once it has read the sessions' summaries.
    Erase(Box<Erasure>),
    /// From clients.
    ResumeRepair(#[serde(with = "crate::encoding::named")] Box<ResumeRepair>),
    /// From the leader, after the sessions' trial replays. Each transfer replaces `Rebind` with `Adopt`, or `Move`.
    Transfer(Vec<Transfer>),
    /// From the leader: adds or updates the record of a blob store, or with `None` deletes it.
    RecordStore(StoreId, Option<UsedStore>),
    /// From the leader: writes the pasts of these sessions to the history store, if they still wait.
    Offload(Vec<Generation>),
    /// From the leader: no node has this record intact, or one has it again.
    MarkRecord {
        record: RecordId,
        is_lost: bool,
    },
    /// From clients: asks one role, or all, for a checkpoint.
    Checkpoint {
        id: SessionId,
        role: Option<String>,
    },
    /// From clients.
    Release(#[serde(with = "crate::encoding::named")] Box<VersionRelease>),
    /// From clients.
    OverrideLimit(#[serde(with = "crate::encoding::named")] Box<LimitOverride>),
}

impl Command {
    /// The id whose presence in the history decides the command's result.
    pub fn named_session(&self) -> Option<&SessionId> {
        match self {
            Command::Operate(_, command) => command.named_session(),
            Command::Start(start) => Some(&start.id),
            Command::Restore(restore) => Some(&restore.id),
            Command::Tick(tick) => Some(&tick.id),
            Command::Signal(signal) => Some(&signal.id),
            Command::Rewind(request) => Some(&request.id),
            Command::Resolve(request) => Some(&request.id),
            Command::ResumeRepair(request) => Some(&request.id),
            Command::Relocate(request) => Some(&request.id),
            Command::Move(command) => Some(&command.id),
            Command::Control { id, .. }
            | Command::ResumeUndone { id, .. }
            | Command::Reshape { id, .. }
            | Command::Checkpoint { id, .. }
            | Command::Send { id, .. } => Some(id),
            Command::Schedule(control) => match &control.action {
                ScheduleAction::Start { id, .. } => Some(id),
                ScheduleAction::Pause
                | ScheduleAction::Resume
                | ScheduleAction::Set(_)
                | ScheduleAction::Delete
                | ScheduleAction::ResumeRestored => None,
            },
            // A child whose id was not looked up stays requested.
            Command::Wake { .. }
            | Command::StartChild(_)
            | Command::Deploy(_)
            | Command::DeleteApp { .. }
            | Command::Expire
            | Command::Archive(_)
            | Command::Erase(_)
            | Command::RecordStore(..)
            | Command::Promote(_)
            | Command::Adopt(_)
            | Command::Transfer(_)
            | Command::Offload(_)
            | Command::MarkRecord { .. }
            | Command::Rebind(_)
            | Command::Rollout(..)
            | Command::Release(_)
            | Command::OverrideLimit(_)
            | Command::Report(_)
            | Command::Place(_)
            | Command::Delegation(..)
            | Command::Callback { .. }
            | Command::Vacated(..) => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartChild {
    pub parent: Generation,
    pub id: SessionId,
    /// A revision and its protocol at the requested sizes, or why the sizes are invalid.
    pub network: Result<(RevisionId, Shared<Network>), String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Start {
    pub app: String,
    pub id: SessionId,
    pub input: Payload,
    pub timeout_ms: Option<u64>,
    pub delay_ms: u64,
    pub labels: BTreeMap<String, String>,
    /// Random; the source of the roles' random numbers and idempotency keys.
    pub seed: [u8; 16],
    /// The leader's choice, if the session can run at once.
    pub host: Option<Host>,
    /// If the sizes are not the app's own: a revision, and its protocol compiled at those sizes.
    pub network: Option<(RevisionId, Shared<Network>)>,
    /// A signal to deliver to the new session, or to the unfinished session that already has the id.
    pub signal: Option<Box<Delivery>>,
    /// Whether the start deletes a finished session that has the id.
    pub reuses_finished: bool,
    pub trace: Option<TraceContext>,
    pub flow: Flow,
    pub debounce: Option<Debounce>,
    /// The prefix of the apps that the session and its descendants may start as children.
    pub apps: String,
    pub pin: Option<Box<Pin>>,
    /// The prefix of the sessions that the session and its descendants may signal. Set from feature level 10 on.
    pub sessions: String,
    /// Ignored if it has a pin, or if the chosen revision lacks the workflow.
    pub choice: Option<Box<Choice>>,
    /// The time of the tick for which it starts.
    pub scheduled_at: Option<EntryTime>,
}

/// Starts a session for a schedule that is due.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tick {
    pub app: String,
    pub schedule: String,
    pub at: EntryTime,
    pub id: SessionId,
    pub seed: [u8; 16],
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignalRequest {
    pub id: SessionId,
    pub role: String,
    pub label: String,
    pub payload: Payload,
    /// If set, the signal is accepted only as the answer to the question with this number.
    pub question: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Cancel,
    Terminate,
    Pause,
    Resume,
    Upgrade,
    Delete,
    /// Resumes the session and accepts a divergent replay: the role continues on its new path, and its dependants roll back.
    ResumeWithRollback,
    /// Resumes the session and accepts the changes that its pause has named.
    ResumeWithChanges,
}

/// Records that these sessions are in a segment, which is complete and synced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archive {
    pub segment: Reference,
    pub sessions: Vec<Moved>,
}

impl Archive {
    pub fn ids(&self) -> impl Iterator<Item = IdHash> {
        self.sessions.iter().map(|moved| moved.hash)
    }
}

/// Replaces finished sessions by tombstones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Erasure {
    pub sessions: Vec<Tombstone>,
    /// If they are archived: the other sessions of their segment, and the new segment that has only those.
    pub others: Option<Archive>,
}

impl Erasure {
    pub fn ids(&self) -> impl Iterator<Item = IdHash> {
        self.sessions.iter().map(|session| session.hash).chain(self.others.iter().flat_map(Archive::ids))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    pub hash: IdHash,
    pub generation: Generation,
    /// The summary that remains, as the history stores it.
    pub summary: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moved {
    pub hash: IdHash,
    pub generation: Generation,
    /// The size by which the session's records shrink, apart from the reference.
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelocationRequest {
    pub id: SessionId,
    pub generation: Generation,
    pub role: String,
    /// `None` restarts the role where it is.
    pub to: Option<Host>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewindRequest {
    pub id: SessionId,
    pub rewind: Rewind,
}

/// Resumes a session with the operator's choices about the answers and effects that its repair has left undecided.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResumeRepair {
    pub id: SessionId,
    /// As in [`Command::ResumeUndone`].
    pub undone: Vec<String>,
    pub choices: Choices,
    /// The names of the effects that stay and may happen twice. From feature level 12 on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub confirmed: Vec<String>,
    /// The names of the untaken steps that are to be compensated. From feature level 13 on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub undo: Vec<String>,
}

/// Marks listed steps of a session as handled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resolve {
    pub id: SessionId,
    pub generation: Generation,
    pub steps: Vec<AffectedStep>,
    pub who: String,
    pub reason: String,
    /// The summary of a finished session as the history has it, because applying an entry reads no disk.
    pub summary: Option<Vec<u8>>,
}

/// Starts a session from a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    pub id: SessionId,
    /// The revision to run. The leader has checked that its protocol matches the saved session's.
    pub revision: RevisionId,
    pub timeout_ms: Option<u64>,
    pub labels: BTreeMap<String, String>,
    pub saved: Saved,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleControl {
    pub app: String,
    pub schedule: String,
    pub action: ScheduleAction,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleAction {
    Pause,
    /// The ticks that have passed meanwhile do not fire.
    Resume,
    /// Starts a session now, even if the schedule is paused or an earlier session is unfinished.
    Start {
        id: SessionId,
        seed: [u8; 16],
        /// The `--apps` prefix of the client's token.
        apps: String,
        /// The tick of a backfill. From feature level 12 on.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        at: Option<EntryTime>,
    },
    /// Creates or replaces a client's schedule. The reply is [`Started`](crate::reply::Reply::Started), which tells which.
    Set(Shared<ClientSchedule>),
    /// Deletes a client's schedule, if it exists. Its sessions continue.
    Delete,
    /// Resumes all schedules of clients in the app that a restore of the cluster has paused.
    ResumeRestored,
}

/// Assigns a ready session to `home` with all its seats, or places unplaced seats of a session that runs there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    pub session: Generation,
    /// The session's epoch and revision when the leader chose the placement.
    pub planned_for: (Epoch, RevisionId),
    pub home: Host,
    pub shares: Vec<Share>,
}

/// Moves a session whose workers are gone to another revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adoption {
    pub session: Generation,
    /// The session's epoch and revision at its trial.
    pub tried_at: (Epoch, RevisionId),
    pub revision: RevisionId,
    pub network: Shared<Network>,
}

/// Moves a session that has run to another protocol at once. It replaces a pending upgrade.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    pub id: SessionId,
    /// The session's generation, epoch and revision when the leader compared it.
    pub tried_at: (Generation, Epoch, RevisionId),
    pub revision: RevisionId,
    /// The protocol at the session's sizes and with its patches, if that differs from the revision's.
    pub network: Option<Shared<Network>>,
    /// By role. Empty if no role's machine changes.
    pub places: Vec<Places>,
    /// Replaces [`Binding::versions`].
    pub versions: BTreeMap<String, String>,
    /// The same protocol at the sizes of a resize that stays pending.
    pub resize: Option<Shared<Network>>,
    /// The warning about the messages before the session's checkpoints. Empty if there is none.
    pub doubt: String,
}

/// Moves a session of a rollout to another revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    pub upgrade: Upgrade,
    /// The trial has ended in the session's own waits.
    pub keeps_waiting: bool,
    /// The memos that the new code has renewed in that trial. They are stored if the session is not woken.
    pub memos: Vec<Record>,
    /// The agent that gets the session if it is ready to run after the move.
    pub host: Option<Host>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Upgrade {
    /// The session keeps its protocol.
    Adopt {
        adoption: Adoption,
        #[serde(with = "crate::encoding::named")]
        rebind: Option<Rebind>,
    },
    Move(Move),
}

/// Where a role's journal lies in its new machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Places {
    pub checkpoint: Option<Cursor>,
    /// The sends whose edge changes, by the number of sends before them in the journal.
    pub edges: BTreeMap<u64, u16>,
    /// For each branch that the runtime has taken: its index, and the place of its choice.
    pub branches: Vec<(u16, Cursor)>,
    pub end: Cursor,
}

/// Gives a session to another call of `app.run` or another version of a service, unless its binding has changed meanwhile.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebind {
    pub session: Generation,
    pub from: Binding,
    pub to: Binding,
    /// The session's epoch at its trial, if the change needs one.
    pub tried_at: Option<Epoch>,
}

impl Transfer {
    /// The commands that a cluster at this level accepts for it.
    pub fn commands(self, level: Level) -> Vec<Command> {
        if level.has(Feature::Transfers) {
            return vec![Command::Transfer(vec![self])];
        }
        match self.upgrade {
            Upgrade::Adopt { adoption, rebind } => {
                let rebind = rebind.map(|rebind| Command::Rebind(Box::new(rebind)));
                rebind.into_iter().chain([Command::Adopt(Box::new(adoption))]).collect()
            }
            Upgrade::Move(command) => vec![Command::Move(Box::new(command))],
        }
    }

    /// The bytes that it adds to an entry.
    pub fn size(&self) -> usize {
        bytes::encode(self).len()
    }

    pub fn session(&self) -> Generation {
        match &self.upgrade {
            Upgrade::Adopt { adoption, .. } => adoption.session,
            Upgrade::Move(command) => command.tried_at.0,
        }
    }
}
