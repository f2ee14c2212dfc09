//! The state from which the agent schedules checkpoints: which roles it is waiting for, and when the saved checkpoints are next stored.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::ids::EntryTime;
use rekindle_model::journal::Checkpoint;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::rollback::Cut;
use rekindle_model::session::placement::CheckpointRequest;
use rekindle_protocol::image::RoleId;

use crate::journal::{Env, Track};

pub(crate) const RECEIVER_WAIT_MS: u64 = 1_000;
/// How long the agent waits for a role that may have no checkpoints.
pub(crate) const FIRST_CHECKPOINT_TIMEOUT_MS: u64 = 2_000;
/// The interval between commits, and the shorter one that applies while an output waits for a commit.
const COMMIT_INTERVAL_MS: u64 = 250;
const OUTPUT_INTERVAL_MS: u64 = 10;

/// Whether the role is known to have checkpoints.
pub(crate) fn saves(track: &Track, env: &Env) -> bool {
    let settings = env.spec.settings(env.network.role_name(track.role));
    track.saved().is_some() || settings.is_some_and(|settings| settings.checkpoint_interval_ms.is_some())
}

/// Why an early checkpoint is requested from a role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CheckpointDemand {
    /// A sender is about to checkpoint, which will make this role's waiting checkpoint outdated.
    Expected,
    /// A sender's checkpoint, or an operator, is waiting for this role's checkpoint.
    Awaited,
}

#[derive(Debug, Default)]
pub(crate) struct Checkpointer {
    /// The roles whose next checkpoint another role's checkpoint is waiting for.
    pub(crate) needs: BTreeMap<RoleId, CheckpointDemand>,
    /// The total size of the roles' last checkpoints, counting only those taken on this agent.
    pub(crate) saved_bytes: usize,
    /// Whether some role can roll others back, so that checkpoints must wait for the stable line.
    pub(crate) has_stable_line: bool,
    pub(crate) schedule: Schedule,
    /// The session is released once every nondeterministic role is at a checkpoint.
    pub(crate) is_leaving: bool,
    /// Whether the log says that a checkpoint could not be stored before an effect.
    pub(crate) has_warned: bool,
    pub(super) request: Option<Box<Request>>,
    /// The number of the last request, which notices repeat until its fulfilment is stored.
    last_request: u64,
}

/// An operator's request for checkpoints; see [`requests`](super::requests).
#[derive(Debug, Default)]
pub(super) struct Request {
    pub(super) number: u64,
    /// `None` stands for all roles.
    pub(super) role: Option<String>,
    /// When the agent began to serve it.
    pub(super) since: Option<EntryTime>,
    /// The positions that the stable line has to pass.
    pub(super) positions: BTreeMap<RoleId, u64>,
    /// The roles that have not checkpointed since then.
    pub(super) unsaved: BTreeSet<RoleId>,
    /// The stable line, with a value that changes whenever the line can.
    pub(super) line: Option<((u64, u64, usize), Vec<u64>)>,
    /// The roles that it waits for, as last reported.
    pub(super) waits_for: BTreeSet<RoleId>,
}

impl Checkpointer {
    pub(crate) fn new(spec: &RevisionSpec, held: Vec<(RoleId, u64)>) -> Self {
        let schedule = Schedule { has_news: !held.is_empty(), held, ..Schedule::default() };
        Checkpointer { has_stable_line: !spec.policies.is_empty(), schedule, ..Checkpointer::default() }
    }

    pub(crate) fn follow(&mut self, request: Option<Box<CheckpointRequest>>) {
        if let Some(request) = request.filter(|request| request.number > self.last_request) {
            let CheckpointRequest { number, role, .. } = *request;
            self.last_request = number;
            self.request = Some(Box::new(Request { number, role, ..Request::default() }));
        }
    }

    /// Notes a role's checkpoint, and returns whether an operator is waiting for it.
    pub(crate) fn note_checkpoint(&mut self, role: RoleId) -> bool {
        self.request.as_mut().is_some_and(|request| request.unsaved.remove(&role))
    }

    /// When an operator's request stops waiting for the roles that may never checkpoint.
    pub(crate) fn request_deadline(&self) -> Option<EntryTime> {
        Some(EntryTime(self.request.as_ref()?.since?.0 + FIRST_CHECKPOINT_TIMEOUT_MS))
    }

    /// Keeps a checkpoint in a session whose checkpoints wait for the stable line.
    pub(crate) fn keep_tentative(&mut self, track: &mut Track, checkpoint: Checkpoint) {
        track.keep_tentative(checkpoint);
        self.schedule.has_news = true;
    }
}

#[derive(Debug, Default)]
pub(crate) struct Schedule {
    /// The roles and positions of the outputs that the state machine holds back.
    pub(crate) held: Vec<(RoleId, u64)>,
    /// Whether there has been a checkpoint or an output since the last attempt.
    pub(crate) has_news: bool,
    pub(crate) attempt_at: EntryTime,
    pub(crate) committed_at: EntryTime,
    /// Since when a checkpoint has been waiting for those of its receivers.
    pub(crate) waits_since: Option<EntryTime>,
    /// Whether the checkpoints of some roles are inconsistent with each other.
    pub(crate) is_catching_up: bool,
}

impl Schedule {
    pub(crate) fn note_output(&mut self, role: RoleId, position: u64) {
        self.held.push((role, position));
        self.has_news = true;
    }

    pub(crate) fn cut(&mut self, cut: &Cut) {
        self.held.retain(|(role, position)| *role != cut.role || *position < cut.to);
    }

    /// When the next attempt is due.
    pub(crate) fn deadline(&self) -> Option<EntryTime> {
        let interval_ms = if self.held.is_empty() { COMMIT_INTERVAL_MS } else { OUTPUT_INTERVAL_MS };
        let next = EntryTime(self.committed_at.0 + interval_ms).max(self.attempt_at);
        let overdue =
            self.waits_since.map(|since| EntryTime(since.0 + RECEIVER_WAIT_MS)).filter(|at| *at >= self.attempt_at);
        self.has_news.then_some(next).or(overdue)
    }
}

#[derive(Debug)]
pub(crate) struct Candidate {
    pub(crate) checkpoint: Checkpoint,
    /// When the wait began. A candidate inherits this time from the one that it replaces.
    pub(crate) since: EntryTime,
    /// When its receivers are next asked to checkpoint.
    pub(crate) ask_at: EntryTime,
    /// The number of times that the checkpoint was requested again because it was expected to be outdated.
    pub(crate) replacements: u8,
}

impl Candidate {
    /// A checkpoint that takes the place of an `earlier` one, which is still waiting.
    pub(crate) fn new(checkpoint: Checkpoint, earlier: Option<&Candidate>, now: EntryTime) -> Self {
        let (since, ask_at, replacements) = earlier.map_or((now, now, 0), |it| (it.since, it.ask_at, it.replacements));
        Candidate { checkpoint, since, ask_at, replacements }
    }

    /// Skips the wait for the receivers, because the role has stopped until this checkpoint is committed.
    pub(crate) fn urgent(self) -> Self {
        Candidate { since: EntryTime(self.since.0.saturating_sub(RECEIVER_WAIT_MS)), ..self }
    }

    pub(crate) fn is_stuck(&self, now: EntryTime) -> bool {
        now.0 >= self.since.0 + 3 * RECEIVER_WAIT_MS
    }

    /// The next time at which one of the candidate's waiting periods ends.
    pub(crate) fn deadline(&self, now: EntryTime) -> Option<EntryTime> {
        [RECEIVER_WAIT_MS, 3 * RECEIVER_WAIT_MS].into_iter().map(|ms| EntryTime(self.since.0 + ms)).find(|at| *at > now)
    }
}
