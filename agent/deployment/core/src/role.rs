//! The agent's state for one role of a deployment file's session.
//!
//! Invariants
//! * `monitor` holds the events that stand; while `replay` is set, the process has done fewer of them;
//! * lines are processed one after the other; the front one stays until it is done;
//! * a role that is held does no event. It is held from a `Freeze` or its restart until the next `Run`;
//! * a failure is reported once per incarnation, and afterwards no line of that process counts.

pub(crate) mod borders;
pub(crate) mod checkpoints;
pub(crate) mod load;
pub(crate) mod monitor;
pub(crate) mod outputs;
pub(crate) mod recent;
pub(crate) mod replay;
pub(crate) mod steps;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rekindle_protocol::counts::Counts;
use rekindle_protocol::image::{Direction, RoleId, StateId};
use rekindle_protocol::mutants::Mutant;
use rekindle_protocol::recovery::policy::Mode;
use rekindle_statemachine::command::{FailureCause, Hold};
use rekindle_statemachine::ids::Incarnation;
use rekindle_statemachine::saved::BlobCleanup;
use rekindle_wire::json_lines::WorkerLine;
use serde_json::value::RawValue;

use crate::channel::digest::Digests;
use crate::channel::inbox::Inbox;
use crate::channel::message::Message;
use crate::channel::outbox::Outbox;
use borders::Borders;
use checkpoints::{Checkpoint, Checkpoints, Data};
use monitor::{Monitor, Move};
use outputs::Outputs;
use replay::Replay;
use steps::Steps;

/// Multiplies the stall timeout until a process writes its first line, because it may still be loading.
const STARTUP_TIMEOUT_FACTOR: u32 = 10;
/// How long a process may run after its last event before a warning is logged.
const EXIT_WARNING_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Role {
    pub(crate) incarnation: Incarnation,
    pub(crate) mode: Mode,
    pub(crate) monitor: Monitor,
    pub(crate) replay: Option<Replay>,
    pub(crate) held: bool,
    pub(crate) stage: Stage,
    /// Whether it is where the last restart wanted it.
    pub(crate) reached: bool,
    /// Lines that are read and not done, each with its length.
    pub(crate) lines: VecDeque<(WorkerLine, usize)>,
    pub(crate) stdout: StdoutState,
    /// What its front line waits for.
    pub(crate) wait: Option<Wait>,
    pub(crate) departure: Departure,
    /// Lines to the process that are not written yet.
    pub(crate) unwritten: usize,
    /// Where its last stored state was saved, if it has not been told.
    pub(crate) stored: Option<u64>,
    /// Since when the process could act and did no event.
    pub(crate) idle_since: Instant,
    /// From each peer that the protocol lets send to it.
    pub(crate) inboxes: BTreeMap<RoleId, Inbox>,
    /// To each peer that the protocol lets it send to.
    pub(crate) outboxes: BTreeMap<RoleId, Outbox>,
    /// Of what it sent; only in mode `replay`.
    pub(crate) digests: BTreeMap<RoleId, Digests>,
    pub(crate) checkpoints: Checkpoints,
    /// Blobs that its process has saved.
    pub(crate) blobs: u64,
    /// The last blob cleanup that was requested for the role.
    pub(crate) last_cleanup: Option<BlobCleanup>,
    /// Of which limits it was warned.
    pub(crate) warned: Warned,
    pub(crate) borders: Borders,
    pub(crate) steps: Steps,
    pub(crate) outputs: Outputs,
    /// The end of what its process wrote to its standard error, once it has ended.
    pub(crate) stderr_tail: String,
    /// What it has said of itself last, or a process before it.
    pub(crate) published: Option<Published>,
    /// What the cluster was told that it waits for, if that is not its own business.
    pub(crate) hold: Option<Hold>,
    /// Since when its front line waits.
    pub(crate) waits_since: Instant,
    /// How long the role may wait for other roles before that is reported to the cluster.
    pub(crate) report_delay: Duration,
    /// The senders whose channels were reported to the cluster as full at that time.
    pub(crate) reported_full: Vec<RoleId>,
    /// It has waited at a border for so long that it is to save its state meanwhile.
    pub(crate) rested: bool,
    /// When a role without state last looked for progress to report.
    pub(crate) reported_at: Instant,
    /// Position at which its process last asked at a border; `None` if it never has.
    pub(crate) asked_at: Option<u64>,
    pub(crate) migration: Migration,
    pub(crate) pressure: Pressure,
    /// For an external role: digest of the message that the cluster is recording, or has recorded, for its next receive.
    pub(crate) question: Option<[u8; 32]>,
}

/// Progress of a planned move or restart.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Migration {
    /// Since when the role is to leave.
    pub(crate) since: Option<Instant>,
    /// Position at which its worker was told to checkpoint and then wait.
    pub(crate) halted_at: Option<u64>,
    /// Whether it has offered that checkpoint.
    pub(crate) has_saved: bool,
    /// When to check again whether it can leave.
    pub(crate) retry_at: Option<Instant>,
}

/// What has happened about a role's limits since its stable line last rose.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pressure {
    /// The checkpoint interval that it has requested.
    pub(crate) requested: Option<u64>,
    /// A message to it was refused because too many are retained.
    pub(crate) refuses: bool,
}

/// What a process has written to its standard output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StdoutState {
    /// Nothing yet: the process may still be loading.
    Empty,
    /// At least one line.
    Open,
    /// The output is closed: no more lines follow.
    Closed,
}

/// What a worker says of itself.
#[derive(Clone, Debug)]
pub struct Published {
    /// The process that said it.
    pub incarnation: Incarnation,
    /// When.
    pub at: Instant,
    /// Any JSON.
    pub data: Box<RawValue>,
}

/// Near which limits a process came. Each is told once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each is told by itself")]
pub(crate) struct Warned {
    pub(crate) line: bool,
    pub(crate) checkpoint: bool,
    /// That a checkpoint is not stored, until one is.
    pub(crate) not_stored: bool,
    /// That it goes on after its last event.
    pub(crate) lingers: bool,
}

/// Whether a role may leave an agent that is to run no more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    /// It has not asked.
    Possible,
    /// Not before it has got further than this: two agents that both end would throw it to and fro.
    After(u64),
    /// It has asked the cluster to let it leave.
    Asked,
    /// No other agent can have it.
    Impossible,
}

/// Where the life of a role's process is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Ordered, not running yet.
    Starting,
    /// It runs.
    Alive,
    /// Killed on purpose; its exit will be reported, with this cause. Its lines do not count.
    Dying(FailureCause),
    /// It has exited; what it wrote before counts.
    Exited(Exit),
    /// Failed or done, and reported.
    Over,
}

/// What a line may have to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// A `receive` for a message.
    Message,
    /// A `send` for room in its channel.
    Capacity,
    /// A `send` for earlier messages of the session to be on disk.
    Disk,
    /// A `checkpoint` for earlier ones to be stored.
    Stored,
    /// Any line that is answered, for the worker to read earlier answers.
    Reader,
    /// An event for the stable line: too much is known since.
    Stable,
    /// A `send` for the same: too many of its messages are kept.
    StoredSession,
    /// A `checkpoint` for the same: a failure would take too many saved states.
    Others,
    /// A `step` for the same: too much is remembered of what was done outside.
    Outside,
    /// A `step`, its `result`, or a question to an external role, for the cluster.
    Cluster,
    /// An event for the cluster to commit the outputs before it.
    Outputs,
    /// An event, close to a limit, for the order by which all roles checkpoint at every border.
    Relief,
}

/// How a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// With this status.
    Status(i32),
    /// By this signal.
    Signal(i32),
    /// The kernel killed it because there was no memory left.
    OutOfMemory,
    /// With its keeper, whose end says nothing about it.
    WithItsKeeper,
}

impl Exit {
    pub(crate) fn success(self) -> bool {
        self == Exit::Status(0)
    }

    pub(crate) fn cause(self) -> FailureCause {
        match self {
            Exit::Status(status) => FailureCause::Exited { status },
            Exit::Signal(signal) => FailureCause::Signalled { signal },
            Exit::OutOfMemory => FailureCause::OutOfMemory,
            Exit::WithItsKeeper => FailureCause::SupervisorLost,
        }
    }
}

impl Role {
    /// Whether it stands at a border, and what it did last is not saved.
    pub(crate) fn could_save(&self) -> bool {
        self.monitor.is_at_border() && self.monitor.position() > self.checkpoints.saved_until()
    }

    /// Saves its state where it stands, or says how far it got.
    pub(crate) fn save(&mut self, data: Option<Data>) {
        let position = self.monitor.position();
        let is_between = self.borders.saves_between(self.monitor.border()) && self.monitor.is_at_border();
        let counts = !is_between && position > self.monitor.history().base.position;
        let covers_outputs = data.is_some() && self.outputs.come_after(position);
        let (sent, border, outputs) = (self.sent(), self.monitor.border(), self.outputs.emitted());
        self.checkpoints.push(Checkpoint { position, sent, data, border, outputs, covers_outputs }, counts);
    }

    /// Whether its worker is known to have finished the work that follows its last event.
    ///
    /// A role without state that is restarted after a receive skips that work.
    pub(crate) fn has_caught_up(&self) -> bool {
        match self.lines.front() {
            _ if self.asked_at == Some(self.monitor.position()) => true,
            Some((line, _)) => {
                matches!(line, WorkerLine::Send { .. } | WorkerLine::Receive { .. } | WorkerLine::Border)
            }
            None => !self.monitor.has_just_received() && !self.steps.are_busy(),
        }
    }

    /// When it has waited at a border for `rest`, if there is something that it has not saved.
    pub(crate) fn idle_checkpoint_at(&self, rest: Duration, most_ahead: usize) -> Option<Instant> {
        let waits = self.wait == Some(Wait::Message) && self.replay.is_none() && self.may_act() && !self.rested;
        (waits && self.could_save() && self.checkpoints.ahead() < most_ahead).then(|| self.waits_since + rest)
    }

    /// When it has waited for `most` for something that only other roles can end: their checkpoints, or their receipt of the
    /// messages before its own checkpoints. They may be waiting for this role.
    pub(crate) fn goes_ahead_at(&self, most: Duration) -> Option<Instant> {
        let offers = matches!(self.lines.front(), Some((WorkerLine::Checkpoint { .. }, _)));
        let waits = self.wait == Some(Wait::Others)
            || (self.wait == Some(Wait::Stored) && offers && !self.checkpoints.thinning);
        (waits && self.may_act() && !self.checkpoints.are_being_stored()).then(|| self.waits_since + most)
    }

    /// How many events its process has done.
    pub(crate) fn done(&self) -> u64 {
        self.replay.as_ref().map_or(self.monitor.position(), Replay::position)
    }

    /// The state that its process is in.
    pub(crate) fn state(&self) -> StateId {
        self.replay.as_ref().map_or(self.monitor.state(), Replay::state)
    }

    /// The events that this state allows, as `peer!label` or `peer?label`.
    pub(crate) fn next(&self) -> Vec<String> {
        self.monitor.next(self.state())
    }

    /// The peers from which it may receive now, restricted to `only`.
    pub(crate) fn senders(&self, only: Option<RoleId>) -> BTreeSet<RoleId> {
        let actions = self.monitor.edges(self.monitor.state()).iter().map(|edge| &edge.action);
        let senders = actions.filter(|action| action.direction == Direction::Receive).map(|action| action.peer);
        senders.filter(|peer| only.is_none_or(|only| only == *peer)).collect()
    }

    /// The first message, by order of arrival, that it may receive now.
    pub(crate) fn first_available(&self, from: Option<RoleId>) -> Option<(RoleId, Move)> {
        let inboxes = self.inboxes.iter().filter(|(sender, _)| from.is_none_or(|from| from == **sender));
        let allowed = inboxes.filter_map(|(&sender, inbox)| {
            let (order, message) = inbox.head()?;
            Some((order, sender, self.monitor.find(Direction::Receive, sender, &message.label)?))
        });
        allowed.min_by_key(|(order, _, _)| *order).map(|(_, sender, event)| (sender, event))
    }

    /// Whether it may prepare to leave now, if it is to leave.
    pub(crate) fn may_start_to_leave(&self) -> bool {
        match self.departure {
            Departure::Possible => true,
            Departure::After(arrived) => self.monitor.position() > arrived,
            Departure::Asked | Departure::Impossible => false,
        }
    }

    /// Whether a line may be processed now.
    pub(crate) fn may_act(&self) -> bool {
        matches!(self.stage, Stage::Alive | Stage::Exited(_)) && (!self.held || self.replay.is_some())
    }

    /// Whether its next line is processed even while the role is held: a step's result, or an output of a crashed process.
    pub(crate) fn reports_effect(&self) -> bool {
        match self.lines.front() {
            Some((WorkerLine::Result { .. }, _)) => matches!(self.stage, Stage::Alive | Stage::Exited(_)),
            Some((WorkerLine::Output { .. }, _)) => self.has_crashed(),
            _ => false,
        }
    }

    /// Whether its process has ended other than with status 0: then what it wrote is taken without back pressure.
    pub(crate) fn has_crashed(&self) -> bool {
        matches!(self.stage, Stage::Exited(exit) if !exit.success())
    }

    /// Discards the unprocessed lines except step results, and the outputs that follow the role's last event.
    pub(crate) fn keep_effects(&mut self) {
        let mut is_reached = true;
        self.lines.retain(|(line, _)| {
            is_reached &= !matches!(line, WorkerLine::Send { .. } | WorkerLine::Receive { .. } | WorkerLine::Border);
            matches!(line, WorkerLine::Result { .. }) || (is_reached && matches!(line, WorkerLine::Output { .. }))
        });
    }

    /// How long its process may be silent. The timeout is longer while the process is loading.
    pub(crate) fn silence_timeout(&self, timeout: Duration) -> Duration {
        if self.stdout == StdoutState::Empty { timeout.saturating_mul(STARTUP_TIMEOUT_FACTOR) } else { timeout }
    }

    /// Whether its process has completed its last event and only has to exit.
    pub(crate) fn has_finished_events(&self) -> bool {
        self.replay.is_none() && self.monitor.is_final()
    }

    /// When to warn that its process is still running after its last event.
    pub(crate) fn exit_warning_at(&self) -> Option<Instant> {
        let lingers = self.stage == Stage::Alive && !self.held && self.has_finished_events() && !self.warned.lingers;
        lingers.then(|| self.idle_since + EXIT_WARNING_DELAY)
    }

    /// When it is stuck, if it does no event until then.
    pub(crate) fn stalls_at(&self, timeout: Option<Duration>) -> Option<Instant> {
        let could_act = self.stage == Stage::Alive && self.may_act() && matches!(self.wait, None | Some(Wait::Reader));
        timeout.filter(|_| could_act).map(|timeout| self.idle_since + self.silence_timeout(timeout))
    }

    /// Whether it can go on only once others have done something.
    pub(crate) fn waits_for_others(&self) -> bool {
        let waits = matches!(self.wait, Some(Wait::Message | Wait::Capacity));
        waits && self.may_act() && !self.held && self.replay.is_none()
    }

    /// The messages that it has received and sent and that are still kept, each with its direction and peer.
    pub(crate) fn messages(&self) -> impl Iterator<Item = (Direction, RoleId, &Arc<Message>)> {
        let received = self
            .inboxes
            .iter()
            .flat_map(|(&peer, inbox)| inbox.messages().map(move |it| (Direction::Receive, peer, it)));
        let sent = self
            .outboxes
            .iter()
            .flat_map(|(&peer, outbox)| outbox.messages().map(move |it| (Direction::Send, peer, it)));
        received.chain(sent)
    }

    /// Bytes of all messages that are kept for it.
    pub(crate) fn kept_bytes(&self) -> usize {
        self.inboxes.values().map(Inbox::stored_bytes).sum()
    }

    /// Bytes of those that it has received. Only the stable line frees them.
    pub(crate) fn received_bytes(&self) -> usize {
        self.inboxes.values().map(|inbox| inbox.stored_bytes() - inbox.unreceived_bytes()).sum()
    }

    /// Bytes of all messages that it has sent and that are kept here.
    pub(crate) fn sent_bytes(&self) -> usize {
        self.outboxes.values().map(Outbox::stored_bytes).sum()
    }

    /// Messages sent.
    pub(crate) fn sent(&self) -> Counts {
        self.outboxes.iter().map(|(peer, outbox)| (*peer, outbox.sent())).collect()
    }

    /// Whether every message that it has sent is held by its receiver's supervisor.
    pub(crate) fn all_held(&self) -> bool {
        Mutant::AcknowledgedBeforeHeld.is_injected()
            || self.outboxes.values().all(|outbox| outbox.acked() >= outbox.sent())
    }

    /// The inbox from a peer.
    pub(crate) fn inbox(&mut self, peer: RoleId) -> Option<&mut Inbox> {
        self.inboxes.get_mut(&peer)
    }

    /// The outbox to a peer.
    pub(crate) fn outbox(&mut self, peer: RoleId) -> Option<&mut Outbox> {
        self.outboxes.get_mut(&peer)
    }

    /// What it did before `position` is not needed any more, by nobody. Whether that is news.
    pub(crate) fn forget_before(&mut self, position: u64) -> bool {
        if position <= self.monitor.history().base.position {
            return false;
        }
        self.monitor.forget_before(position);
        self.checkpoints.settle(position);
        self.outputs.release(position);
        self.steps.release(position);
        self.pressure = Pressure::default();
        let base = &self.monitor.history().base;
        for (peer, inbox) in &mut self.inboxes {
            inbox.forget(base.received.get(*peer));
        }
        for (peer, outbox) in &mut self.outboxes {
            outbox.forget(base.sent.get(*peer));
        }
        for (peer, digests) in &mut self.digests {
            digests.forget(base.sent.get(*peer));
        }
        true
    }
}
