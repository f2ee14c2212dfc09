//! The agent's state for one run (*instance*) of a role's code: the requests that it has pending, and the frames that are queued to and
//! from its worker.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::children::ChildRequest;
use rekindle_model::interactions::inbox::{Listener, Note};
use rekindle_model::interactions::outgoing_signals::OutgoingSignal;
use rekindle_model::interactions::signature::Signature;
use rekindle_model::journal::Attempt;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::session::trace::TraceContext;
use rekindle_model::shared::{Listed, Listing};
use rekindle_model::values::payload::{Payload, SECRETS};
use rekindle_wire::draws::Drawn;
use rekindle_wire::frames::{CREDIT_BYTES, CallInfo, FromWorker, LinkRequest, Restart, ToWorker};

use super::claims::rules::Contests;
use super::matching::Matcher;
use super::matching::forecasts::Forecast;
use super::matching::shown_values::{Shown, Value};
use super::matching::standstill::Standstill;
use super::matching::swaps::Swaps;
use super::steps::backoff::Sequel;
use super::steps::permits::{Backlog, Limited};
use super::steps::places::Places;
use super::waits::native_timers::DueTimers;
use super::{Arrival, Registration};
use crate::channels::Receive;
use crate::journal::{Env, Marks, Outbox};

/// A worker that does not support `stop` is moved after this many checkpoints since the request.
const MAX_CHECKPOINTS_BEFORE_MOVE: u8 = 8;
/// A worker that has confirmed a stop interrupts its steps itself. One that takes longer than this is taken for blocked.
const CONFIRMATION_TIMEOUT_MS: u64 = 10_000;

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Instance {
    /// The instance's actions that need no answer, in order.
    pub(crate) actions: VecDeque<Action>,
    pub(crate) receives: Vec<Receive>,
    pub(crate) sleeps: Listing<Sleep>,
    pub(crate) steps: Listing<Step>,
    pub(crate) places: Places,
    pub(crate) contests: Contests,
    pub(crate) matcher: Matcher,
    pub(crate) shown: Shown,
    pub(super) forecast: Forecast,
    pub(super) swaps: Swaps,
    /// The cluster may have timers and waits of earlier instances that this one does not request.
    pub(crate) needs_sweep: bool,
    /// It has shown something or run a step, so it does not continue the timers and waits of an earlier instance.
    pub(crate) has_acted: bool,
    /// The steps that failed since the instance last requested or sent anything. They are the likely cause if it raises an exception next.
    pub(crate) failed_steps: Vec<FailedStep>,
    /// Keys of the timers that it abandoned during replay.
    pub(crate) abandoned: Vec<String>,
    pub(crate) abandoned_calls: Abandoned,
    pub(crate) due_timers: Option<Box<DueTimers>>,
    /// Until when its replay waits for it to repeat a withdrawal.
    pub(crate) withdrawal_deadline: Option<EntryTime>,
    pub(crate) standstill: Option<Box<Standstill>>,
    pub(crate) outbox: Outbox,
    /// The credit that the instance has used and that has not been returned.
    pub(crate) spent: u64,
    /// The bytes that an attached worker has sent since `actions` was last empty, or credit was returned.
    pub(crate) backlog_bytes: usize,
    pub(crate) checkpoint_requested: bool,
    /// The request of its last `run`, if that allows an early result.
    pub(crate) early_request: Option<u64>,
    pub(crate) stop: Arrival,
    pub(crate) cancel: Cancel,
    /// Since when its session has been stopping.
    pub(crate) stopping_since: Option<EntryTime>,
    /// It has sent a frame that follows the memo of its edition, if it has one.
    pub(crate) has_shown_edition: bool,
    pub(crate) registration: Registration,
    /// Until when a stop waits for that.
    pub(crate) edition_deadline: Option<EntryTime>,
    /// The `order`s of the steps that it has yet to be told to compensate, in ascending order.
    pub(crate) compensable: Vec<u64>,
    /// The keys of the steps whose last attempt that ran has had an unknown outcome.
    pub(super) unknown_steps: BTreeSet<String>,
    /// The role has returned, and the instance stays for its compensations.
    pub(crate) has_returned: bool,
    /// The instance has checkpointed at a border, and its later actions wait for a resize or upgrade.
    pub(crate) held: bool,
    /// The runtime has ended its round, or interrupted its steps.
    pub(crate) is_abandoned: bool,
    /// Set if it has to leave its process.
    pub(crate) relocation: Option<Relocation>,
    /// An operator has asked to restart its role, which is nondeterministic. It is held at its next checkpoint for that.
    pub(crate) awaits_restart: bool,
    /// A role that it relies on is down, so neither it nor its steps start.
    pub(crate) awaits_provider: bool,
    /// The role's journal has been truncated, so the outcomes of the instance's running steps are not recorded as events.
    pub(crate) is_rolled_back: bool,
    /// An earlier instance may have streamed items past the position where this one's replay ends. They have to be retracted.
    pub(crate) retracts_stream: bool,
    /// Set if it may outlive the session's agent.
    pub(crate) marks: Option<Box<Marks>>,
    /// The answer that an inherited instance must get next, while it catches up.
    pub(crate) expects: Option<Expected>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Cancel {
    #[default]
    NotSent,
    Sent,
    Confirmed,
}

/// The calls whose callers have stopped waiting.
#[derive(Debug, Default)]
pub(crate) struct Abandoned {
    /// The keys of the calls, in the journal.
    pub(super) keys: BTreeSet<String>,
    /// Those of them whose results the role has certainly not taken.
    pub(super) untaken: BTreeSet<String>,
    pub(super) grace_ms: u64,
    /// When the effect that waits for abandoned steps starts anyway.
    pub(crate) deadline: Option<EntryTime>,
    /// A step that the stop has kept from running has been named.
    pub(super) has_named_step: bool,
    /// The position at which the successes beside them were last searched, and from which.
    pub(super) searched: Option<Box<(u64, u64)>>,
    /// The positions of the requests of ended steps that had to wait, so that their calls have later ones.
    pub(super) delayed: BTreeMap<String, u64>,
}

/// Whether a role of edition 3 still wants the outcome of a step or child.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Interest {
    #[default]
    Awaited,
    Abandoned,
    /// The abandoned step has had its grace, or the child is being cancelled.
    Settled,
}

#[derive(Debug)]
pub(crate) enum Action {
    Send {
        to: String,
        label: String,
        payload: Payload,
        digest: u64,
        /// The number of receivers. A multicast is queued as one action per member.
        copies: usize,
        /// The line of the app that sends, if the worker has named it.
        place: Option<String>,
    },
    Output(Value),
    Stream(Payload),
    Draw(Drawn),
    /// The memo with a reading of a clock. It waits for its turn, because its position decides which checkpoint deletes it.
    Reading(Box<FromWorker>),
    /// `abandoned` are the timers that the role had stopped waiting for.
    Checkpoint {
        state: Payload,
        abandoned: Listing<Sleep>,
    },
    LocalCheckpoint(Payload),
    Note(Box<Note>),
    /// Opens a callback that a rollback can withdraw.
    Callback {
        key: String,
        name: String,
        public_url: String,
        link: Option<Box<LinkRequest>>,
    },
    Log {
        level: String,
        text: String,
    },
    Done {
        result: Payload,
        compensations: bool,
        error: Option<String>,
    },
}

impl Action {
    /// Whether clients see it at once, although the journal has no event for it.
    pub(crate) fn is_shown(&self) -> bool {
        match self {
            Action::Note(note) => matches!(**note, Note::Publish(_) | Note::Label { .. } | Note::OpenCallback { .. }),
            action => matches!(action, Action::Stream(_) | Action::Callback { .. }),
        }
    }

    /// The value that clients can read, and its name in an error.
    pub(crate) fn for_clients(&self, spec: &RevisionSpec) -> Option<(&Payload, &'static str)> {
        match self {
            Action::Send { to, payload, .. } if payload.content_type.contains(SECRETS) && spec.is_external(to) => {
                Some((payload, "a message to an external role"))
            }
            Action::Output(value) => Some((&value.payload, "an output")),
            Action::Stream(item) => Some((item, "a stream item")),
            Action::Note(note) => match &**note {
                Note::Publish(value) => Some((value, "a published value")),
                Note::Reply { reply: Ok(value), .. } => Some((value, "a reply")),
                _ => None,
            },
            _ => None,
        }
    }

    /// Whether the journal has no event for it.
    pub(crate) fn is_unrecorded(&self) -> bool {
        matches!(
            self,
            Action::Stream(_)
                | Action::Checkpoint { .. }
                | Action::LocalCheckpoint(_)
                | Action::Log { .. }
                | Action::Draw(_)
                | Action::Reading(_)
                | Action::Note(_)
                | Action::Callback { .. }
        )
    }
}

#[derive(Debug)]
pub(crate) struct Sleep {
    pub(crate) request: u64,
    /// The key of its timer in the cluster, which derives from the id of its call.
    pub(crate) key: String,
    /// The worker's key for the call. A child's start and end share it.
    pub(crate) call: String,
    /// Whether the ledger has given it its id.
    pub(crate) is_admitted: bool,
    /// `None` once the wait is registered with the cluster, or if another request registers it.
    pub(crate) cause: Option<Cause>,
    pub(crate) is_child: bool,
    /// A stop does not cancel the child.
    pub(crate) is_protected: bool,
    pub(crate) interest: Interest,
    /// Set if a signal ends it too.
    pub(crate) listen: Option<Box<Listen>>,
    /// Set for a child, a question or a signed timer, until its call is recorded.
    pub(super) signature: Option<Box<Signature>>,
}

impl Sleep {
    pub(super) fn new(request: u64, key: String, cause: Option<Cause>) -> Self {
        Sleep {
            request,
            call: key.clone(),
            key,
            is_admitted: false,
            cause,
            is_child: false,
            is_protected: false,
            interest: Interest::Awaited,
            listen: None,
            signature: None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SleepTag {
    Unadmitted,
    Unregistered,
    Listening,
    Abandoned,
    Cancelled,
}

impl Listed for Sleep {
    type Tag = SleepTag;

    fn key(&self) -> &str {
        &self.key
    }

    fn tags(&self) -> impl Iterator<Item = SleepTag> {
        let unregistered = self.cause.as_ref().map(|_| SleepTag::Unregistered);
        let stage = if self.is_admitted { unregistered } else { Some(SleepTag::Unadmitted) };
        let interest = match self.interest {
            Interest::Awaited => None,
            Interest::Abandoned => Some(SleepTag::Abandoned),
            Interest::Settled => Some(SleepTag::Cancelled),
        };
        stage.into_iter().chain(self.listen.as_ref().map(|_| SleepTag::Listening)).chain(interest)
    }
}

#[derive(Debug)]
pub(crate) struct Listen {
    pub(crate) listener: Listener,
    /// The role has stopped waiting for the signal.
    pub(super) is_withdrawn: bool,
    /// The replay has passed its recorded withdrawal while the role was still waiting.
    pub(super) outlasts_withdrawal: bool,
    /// The role has saved its state together with the wait.
    pub(super) is_saved: bool,
    /// The deadline that it has kept through a rollback, if that had passed when the role asked again.
    pub(super) expired: Option<EntryTime>,
}

/// The event that ends a [`Sleep`].
#[derive(Debug)]
pub(crate) enum Cause {
    Timer { duration_ms: u64, at: Option<u64> },
    Child(Box<ChildRequest>, Option<TraceContext>),
    Signal(Box<Note>),
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Step {
    pub(crate) request: u64,
    pub(crate) attempt: Attempt,
    /// The role's position when the request arrived.
    pub(super) position: u64,
    /// The step's key, if the worker has asked for another.
    pub(super) assigned: Option<String>,
    pub(crate) begin: bool,
    pub(crate) compensates: Option<u64>,
    pub(super) grace_ms: Option<u64>,
    pub(crate) timeout_ms: Option<u64>,
    pub(super) sequel: Sequel,
    pub(crate) call: Option<Box<CallInfo>>,
    /// Its arguments, for display.
    pub(crate) shown: String,
    pub(crate) limited: Option<Limited>,
    /// Set if the state machine performs it.
    pub(crate) post: Option<Box<OutgoingSignal>>,
    /// The rank of its claim, while that waits for lower ones. A wide fan-out is then not scanned again for each claim.
    pub(super) queued_at: Option<u64>,
    /// Set once it may run.
    pub(super) granted: Option<Grant>,
    pub(crate) streamed: u64,
    /// The worker has reported that nothing waits for its code.
    pub(crate) is_straggling: bool,
    /// When its `run` frame left the agent.
    pub(crate) started: Option<EntryTime>,
    pub(crate) interest: Interest,
    /// It must not start: the stop is older than its request, or it was abandoned while a skipped wait held it.
    pub(crate) is_preempted: bool,
    /// It was requested while abandoned calls were settling. It must not overtake them, even if it is abandoned too.
    pub(crate) follows_abandoned: bool,
    /// Its wait for other claims has ended. It must not begin again while the step waits for its permit or place.
    pub(super) has_waited: bool,
}

impl Step {
    pub(super) fn signature(&self) -> Option<&Signature> {
        self.call.as_ref()?.signature.as_deref()
    }

    /// Whether its role may continue without `result`. Votes and the transcripts of a spread session need every answer.
    pub(super) fn may_run_ahead(&self, env: &Env) -> bool {
        self.call.as_ref().is_some_and(|it| it.ahead) && env.has_direct_workers()
    }

    /// Whether it is the first attempt of an effect that does not wait for any record of its own, in a role that no failure rolls back.
    pub(super) fn outruns_its_call(&self) -> bool {
        let has_effect = self.call.as_ref().is_some_and(|it| !it.readonly);
        let is_plain = !self.begin && self.limited.is_none();
        has_effect && is_plain && self.attempt.number == 1 && self.signature().is_some_and(|it| !it.pauses)
    }

    pub(crate) fn is_idempotent(&self) -> bool {
        self.call.as_ref().map_or(!self.begin, |it| it.idempotent)
    }

    pub(crate) fn is_readonly(&self) -> bool {
        self.call.as_ref().is_some_and(|it| it.readonly)
    }

    pub(super) fn is_compensable(&self) -> bool {
        self.call.as_ref().map_or(self.begin && self.grace_ms.is_none(), |it| it.compensable)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StepTag {
    Request(u64),
    Waiting,
    /// It is waiting, and not in a backlog.
    InReach,
    /// It is waiting behind others that have requested their permits.
    Backlogged(Backlog),
    Queued(u64),
    Granted,
    Abandoned,
    /// It has not started, and either starts at once or never.
    Unwanted,
}

impl Listed for Step {
    type Tag = StepTag;

    fn key(&self) -> &str {
        &self.attempt.key
    }

    fn tags(&self) -> impl Iterator<Item = StepTag> {
        let waiting = self.queued_at.map_or(StepTag::Waiting, StepTag::Queued);
        let is_abandoned = self.interest != Interest::Awaited;
        let is_unwanted = self.granted.is_none() && (is_abandoned || self.is_preempted);
        let stage = self.granted.map_or(waiting, |_| StepTag::Granted);
        let reach = self.limited.as_ref().and_then(|it| it.backlog).map_or(StepTag::InReach, StepTag::Backlogged);
        [StepTag::Request(self.request), stage]
            .into_iter()
            .chain((stage == StepTag::Waiting).then_some(reach))
            .chain(is_abandoned.then_some(StepTag::Abandoned))
            .chain(is_unwanted.then_some(StepTag::Unwanted))
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct FailedStep {
    pub(crate) order: u64,
    /// Whether running it again needs no operator's consent.
    pub(crate) is_repeatable: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Grant {
    pub(crate) unknown: bool,
    pub(crate) time: EntryTime,
}

impl Instance {
    pub(crate) fn pending(&self) -> usize {
        self.receives.len() + self.sleeps.len() + self.steps.len() + self.matcher.held()
    }

    /// Whether it waits for messages and for nothing else.
    pub(crate) fn only_receives(&self) -> bool {
        !self.receives.is_empty() && self.pending() == self.receives.len() && self.actions.is_empty()
    }

    /// Whether it has saved the checkpoint at which it leaves its process.
    pub(crate) fn has_stopped(&self) -> bool {
        self.relocation.as_ref().is_some_and(Relocation::has_stopped)
    }

    /// Makes the instance leave its process by `deadline`, because its agent is draining.
    pub(crate) fn evacuate(&mut self, relocation: impl FnOnce() -> Relocation, deadline: EntryTime) {
        self.checkpoint_requested &= self.relocation.is_some();
        self.relocation.get_or_insert_with(relocation).deadline.get_or_insert(deadline);
    }

    pub(crate) fn evacuation_deadline(&self) -> Option<EntryTime> {
        self.relocation.as_ref()?.deadline
    }

    pub(crate) fn is_out_of_credit(&self) -> bool {
        self.spent >= CREDIT_BYTES
    }

    pub(crate) fn awaits_permit(&self) -> bool {
        self.steps.tagged(StepTag::Waiting).any(|(_, step)| step.limited.is_some())
    }

    /// Whether it makes no further request until the ledger lets a waiting one through.
    pub(crate) fn only_contests(&self) -> bool {
        self.receives.is_empty() && self.only_contests_or_receives()
    }

    pub(crate) fn only_contests_or_receives(&self) -> bool {
        self.is_idle()
            && self.sleeps.iter().all(|sleep| !sleep.is_admitted)
            && self.steps.iter().all(|step| self.contests.contains_key(step.attempt.step()))
    }

    /// Whether it waits for a timer, a child or a timeout that had ended before a rollback, and that the cluster is about to repeat.
    pub(crate) fn awaits_repeated_end(&self, had_ended: impl Fn(&str) -> bool) -> bool {
        let has_expired = |sleep: &Sleep| sleep.listen.as_ref().is_some_and(|it| it.expired.is_some());
        self.sleeps.iter().any(|sleep| sleep.is_admitted && (has_expired(sleep) || had_ended(&sleep.call)))
    }

    /// Whether its worker waits to fire a timer of its language that is more than a sleep.
    pub(crate) fn has_due_timeout(&self) -> bool {
        self.due_timers.as_ref().is_some_and(|it| !it.is_optional)
    }

    pub(crate) fn runs_a_step(&self) -> bool {
        self.steps.find(StepTag::Granted).is_some()
    }

    pub(crate) fn running_steps(&self) -> usize {
        self.steps.tagged(StepTag::Granted).count()
    }

    pub(crate) fn step(&self, request: u64) -> Option<&Step> {
        self.steps.find(StepTag::Request(request)).map(|at| &self.steps[at])
    }

    /// When the steps that delay its `cancel` are interrupted. `None` if there are none, or if one has to finish.
    pub(crate) fn interruption_time(&self) -> Option<EntryTime> {
        let since = self.stopping_since.filter(|_| !self.knows_stop() && self.runs_a_step())?;
        let mut running = self.steps.iter().filter(|step| step.granted.is_some());
        let grace_ms = running.try_fold(0, |longest, step| Some(step.grace_ms?.max(longest)))?;
        let timeout_ms = if self.stop.is_sent() { grace_ms.max(CONFIRMATION_TIMEOUT_MS) } else { grace_ms };
        Some(EntryTime(since.0.saturating_add(timeout_ms)))
    }

    /// Whether its further requests belong to its cleanup, if the session is stopping.
    pub(crate) fn knows_stop(&self) -> bool {
        self.cancel != Cancel::NotSent || self.stop == Arrival::Confirmed
    }

    /// Whether it gets answers although the session is stopping.
    pub(crate) fn is_cleaning_up(&self) -> bool {
        self.knows_stop() && self.cancel != Cancel::Sent
    }

    pub(crate) fn forget_requests(&mut self) {
        self.receives.clear();
        self.sleeps.clear();
        self.steps.clear();
        self.places.wanted = 0;
        self.due_timers = None;
        self.contests.clear();
        self.matcher.forget_requests();
    }

    pub(crate) fn send_cancel(&mut self, reason: String, position: u64) {
        self.matcher.cancel(position);
        self.forget_requests();
        self.actions.retain(|action| matches!(action, Action::Done { compensations: false, .. }));
        (self.cancel, self.has_returned) = (Cancel::Sent, false);
        self.outbox.write(ToWorker::Cancel { reason });
    }

    pub(crate) fn note_start(&mut self, request: u64, now: EntryTime) {
        if let Some(at) = self.steps.find(StepTag::Request(request)) {
            self.steps.get_mut(at).started = Some(now);
        }
    }

    /// Whether the instance can make no progress until the agent sends it a frame. A step that lacks only a place counts as running.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_quiet() && self.places.wanted == 0
    }

    pub(crate) fn only_awaits_places(&self) -> bool {
        self.is_quiet() && self.places.wanted > 0
    }

    fn is_quiet(&self) -> bool {
        self.outbox.idle
            && !self.held
            && !self.has_stopped()
            && !self.runs_a_step()
            && self.matcher.hold_deadline().is_none()
    }
}

/// The next answer in an inherited instance's transcript, which the session has to repeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Expected {
    Message { from: String, more: bool },
    Request(u64),
}

/// A request to move an instance to another process at its next checkpoint.
#[derive(Debug)]
pub(crate) struct Relocation {
    pub(crate) restart: Restart,
    checkpoints: u8,
    /// Set if the agent is draining. The instance then starts no step, and leaves without a checkpoint once it is idle or at this time.
    pub(crate) deadline: Option<EntryTime>,
}

impl Relocation {
    pub(crate) fn new(restart: Restart) -> Self {
        Relocation { restart, checkpoints: 0, deadline: None }
    }

    pub(crate) fn note_checkpoint(&mut self, stopped: bool) {
        self.checkpoints = if stopped { MAX_CHECKPOINTS_BEFORE_MOVE } else { self.checkpoints.saturating_add(1) };
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.checkpoints >= MAX_CHECKPOINTS_BEFORE_MOVE
    }
}
