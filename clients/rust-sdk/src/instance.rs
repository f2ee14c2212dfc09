//! Defines `Instance`, the state of one incarnation of a session's role: its pending requests, and the agent's answers to them.
//!
//! A call waits on a one-shot channel. Dropping the sender fails the call as cancelled; dropping the receiver abandons it.

mod answers;
pub(crate) mod attempt;
pub(crate) mod cancellation;
pub(crate) mod checkpoint;
pub(crate) mod children;
pub(crate) mod choices;
pub(crate) mod compensations;
pub(crate) mod credit;
mod forecast;
pub(crate) mod functions;
pub(crate) mod inbox;
pub(crate) mod late;
pub(crate) mod ledger;
pub(crate) mod lineage;
pub(crate) mod mailbox;
pub(crate) mod matching;
pub(crate) mod plan;
pub(crate) mod progress;
pub(crate) mod prologue;
pub(crate) mod pulse;
mod requests;
pub(crate) mod shared;
pub(crate) mod steps;
pub(crate) mod stop;
mod untaken;
pub(crate) mod upgrade;
mod uuids;
mod wakers;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::Location;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::channel::oneshot;
use tokio::sync::RwLock;

use self::cancellation::Threads;
use self::checkpoint::Unsent;
use self::children::Children;
use self::choices::Choices;
use self::compensations::{Compensation, Registry};
use self::credit::Credit;
use self::inbox::Inbox;
use self::lineage::Lineage;
use self::mailbox::Mailbox;
use self::matching::decodings::Decodings;
use self::matching::memos::Memos;
use self::matching::setup::Setup;
use self::matching::signatures::{self, Signer, WaitEnd};
use self::requests::Requests;
use self::steps::{Steps, Success};
use self::stop::{Abandonment, Stop};
use self::uuids::Uuids;
use self::wakers::Wakers;
use crate::edition::Rules;
use crate::error::{Error, ErrorKind, shortened};
use crate::frames::{Port, RequestSignature, Start, ToAgent};

const LOG_LINE_BYTES: usize = 16_000;
/// The memo of a role that a timer or I/O of its process has resumed.
const RACED: &str = "raced";

tokio::task_local! {
    /// The id of the instance whose role this task runs.
    pub(crate) static CURRENT: u64;
}

pub(crate) struct Instance {
    pub(crate) start: Arc<Start>,
    pub(crate) port: Port,
    pub(crate) registry: Arc<Registry>,
    /// Shared by the attempts that have timed out and may yet have to be compensated.
    pub(crate) stragglers: Arc<RwLock<()>>,
    pub(crate) threads: Arc<Threads>,
    pub(crate) has_overdue_retry: Arc<AtomicBool>,
    pub(crate) wakers: Wakers,
    state: Mutex<State>,
}

pub(crate) struct Timer {
    pub(crate) fired: oneshot::Sender<()>,
    pub(crate) is_protected: bool,
}

#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct State {
    /// Those that the role follows now; see [`upgrade`].
    pub(crate) rules: Rules,
    pub(crate) requests: Requests,
    pub(crate) memos: Memos,
    pub(crate) decodings: Decodings,
    pub(crate) setup: Setup,
    warnings: BTreeSet<String>,
    pub(crate) mailbox: Mailbox,
    pub(crate) lineage: Lineage,
    pub(crate) uuids: Uuids,
    pub(crate) inbox: Inbox,
    /// The tokens of the open callbacks.
    pub(crate) callbacks: BTreeSet<String>,
    /// The tokens of dropped callbacks. The agent is told once the role has blocked, which shows that it is still alive.
    pub(crate) closed_callbacks: Vec<String>,
    pub(crate) timers: BTreeMap<u64, Timer>,
    pub(crate) children: Children,
    pub(crate) steps: Steps,
    pub(crate) credit: Credit,
    /// Oldest first.
    pub(crate) compensations: Vec<Compensation>,
    /// The `order` of the step whose compensation the agent wants next.
    pub(crate) turn: Option<u64>,
    pub(crate) now_ms: u64,
    /// The time in the `start` frame.
    started_ms: u64,
    pub(crate) checkpoint_due: bool,
    /// How often in a row a child or a wait has prevented it.
    pub(crate) checkpoint_delays: u64,
    pub(crate) unsent_checkpoint: Option<Unsent>,
    /// The last checkpoint, if it was not due.
    pub(crate) held_checkpoint: Option<Unsent>,
    pub(crate) choices: Choices,
    /// Of its last checkpoint.
    pub(crate) saved_bytes: usize,
    /// While positive, the role is at a place to which it could not return from a checkpoint.
    pub(crate) checkpoint_holds: usize,
    /// The role continues in another process after its next checkpoint.
    pub(crate) stops_at_checkpoint: bool,
    /// Holds the role at that checkpoint. It is never answered.
    pub(crate) stopped: Option<oneshot::Sender<()>>,
    /// The reason of `cancel`.
    pub(crate) cancelled: Option<String>,
    /// No call was pending at `cancel`, so the next one reports it.
    cancel_unreported: bool,
    pub(crate) stop: Stop,
    /// See [`Instance::report_dropped`].
    pub(crate) dropped: Vec<Dropped>,
    pub(crate) untaken: untaken::Untaken,
    /// A replay does not repeat a crash, so the calls that it has dropped are not abandoned.
    pub(crate) has_crashed: bool,
    /// The error of a compensation, with which the instance fails.
    pub(crate) failure: Option<String>,
}

impl Instance {
    pub(crate) fn new(start: Start, now_ms: u64, port: Port, registry: Arc<Registry>) -> Self {
        let state = State {
            rules: Rules::EARLIER,
            requests: Requests::new(port.clone(), &start),
            memos: Memos::new(&port, &start.ledger.matching),
            decodings: Decodings::default(),
            setup: Setup::default(),
            warnings: BTreeSet::new(),
            mailbox: Mailbox::default(),
            lineage: Lineage::default(),
            uuids: Uuids::default(),
            inbox: Inbox::default(),
            callbacks: BTreeSet::new(),
            closed_callbacks: Vec::new(),
            timers: BTreeMap::new(),
            children: Children::default(),
            steps: Steps::default(),
            credit: Credit::new(port.clone()),
            compensations: Vec::new(),
            turn: None,
            now_ms,
            started_ms: now_ms,
            // In a test, roles save at every opportunity.
            checkpoint_due: registry.mocks.is_some(),
            checkpoint_delays: 0,
            unsent_checkpoint: None,
            held_checkpoint: None,
            choices: Choices::default(),
            saved_bytes: 0,
            checkpoint_holds: 0,
            stops_at_checkpoint: false,
            stopped: None,
            cancelled: None,
            cancel_unreported: false,
            stop: Stop::default(),
            dropped: Vec::new(),
            untaken: untaken::Untaken::default(),
            has_crashed: false,
            failure: None,
        };
        let threads = Arc::new(Threads::new(Some(port.clone())));
        Instance {
            start: Arc::new(start),
            port,
            registry,
            threads,
            wakers: Wakers::new(),
            stragglers: Arc::default(),
            has_overdue_retry: Arc::default(),
            state: Mutex::new(state),
        }
    }

    /// Waits for the late successes that have to be compensated. The agent can store one only while it has the session.
    pub(crate) async fn wait_for_stragglers(&self) {
        drop(self.stragglers.write().await);
    }

    /// Whether the role waits for the agent, and no step that has timed out may still succeed.
    pub(crate) fn is_blocked(&self) -> bool {
        let state = self.state();
        (state.waits_for_agent() || state.inbox.is_withdrawing()) && self.stragglers.try_write().is_ok()
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The state, if the caller is the role itself.
    pub(crate) fn state_for(&self, call: &str) -> Result<MutexGuard<'_, State>, Error> {
        if CURRENT.try_get().is_ok_and(|id| id == self.port.instance) {
            return Ok(self.state());
        }
        let problem = if attempt::CURRENT.try_with(|_| ()).is_ok() {
            "inside a step, because a replay skips the step; call it in the role"
        } else {
            "in a spawned task, because a replay could not repeat its timing; use `join!` or `select!` in the role"
        };
        Err(Error::new(ErrorKind::Usage, format!("`Context::{call}` cannot be used {problem}")))
    }

    /// The state for a call that the agent records.
    pub(crate) fn enter(&self, call: &str) -> Result<MutexGuard<'_, State>, Error> {
        let mut state = self.state_for(call)?;
        state.leave_prologue()?;
        self.send_checkpoint(&mut state);
        self.report_dropped(&mut state);
        if state.stop.refuses() {
            state.stop.note_refusal(&self.port, None);
            return Err(state.cancellation());
        }
        // The copies of a voting role must send the same frames.
        if state.requests.is_raced && self.start.replica.is_none() {
            state.memos.put(RACED, String::new(), true);
        }
        if std::mem::take(&mut state.cancel_unreported) { Err(state.cancellation()) } else { Ok(state) }
    }

    /// Precedes a call that is awaited. After a stop, it fails outside a cleanup and lists the call's `effect`. For a role that keeps
    /// asking, it never returns.
    pub(crate) async fn admit(&self, call: &str, effect: Option<&str>) -> Result<(), Error> {
        {
            let mut state = self.state_for(call)?;
            if !state.stop.refuses() {
                return Ok(());
            }
            state.stop.note_refusal(&self.port, effect);
            if !state.stop.is_exhausted() {
                return Err(state.cancellation());
            }
        }
        std::future::pending().await
    }

    /// Abandons the calls whose futures were dropped. The role has made another call, has blocked or has returned, so it is alive.
    pub(crate) fn report_dropped(&self, state: &mut State) {
        if state.dropped.is_empty() || state.has_crashed {
            return;
        }
        let rules = self.abandonment(state);
        for dropped in std::mem::take(&mut state.dropped) {
            match dropped {
                Dropped::Step { id, success, is_by_cleanup } => {
                    state.steps.lose_caller(id, success, is_by_cleanup, rules);
                }
                Dropped::Child { key, has_ended: true, .. } => rules.report(&key, 0, state.steps.grace_ms()),
                Dropped::Child { request, is_by_cleanup, .. } => {
                    state.children.lose_caller(request, is_by_cleanup, rules, state.steps.grace_ms());
                }
                Dropped::Wait { key } => self.port.write(ToAgent::Withdraw { key }),
                // Edited code need not return to it.
                Dropped::Timer { key } => state.memos.put(&format!("cancelled/{key}"), String::new(), false),
                Dropped::Cleanup(location) => {
                    let text = format!(
                        "{location}: the cleanup was dropped before its end; await it outside `select!` and `try_join!`"
                    );
                    self.warn_once(state, &text);
                    if state.rules.settles_calls {
                        stop::list_failed_cleanup(&self.port, None, text);
                    }
                }
            }
        }
    }

    pub(crate) fn abandonment(&self, state: &State) -> Abandonment<'_> {
        let is_heard = state.cancelled.is_none() && !state.has_crashed;
        Abandonment {
            port: is_heard.then_some(&self.port),
            settles: state.rules.settles_calls,
            is_stopped: state.stop.reason.is_some(),
            is_raced: state.requests.is_raced,
        }
    }

    /// Compensates the successes that no caller has received, newest first. A stopping session compensates all its steps later.
    pub(crate) async fn compensate_unreceived(&self) -> Result<(), Error> {
        loop {
            let answer = {
                let state = &mut *self.state();
                self.report_dropped(state);
                if state.is_stopping() {
                    return Ok(());
                }
                if state.rules.settles_calls && !state.steps.is_pending() && !state.children.is_awaited() {
                    state.untaken.report(&self.port);
                }
                let Some(order) = state.steps.take_unreceived() else { return Ok(()) };
                let Some(compensation) = state.compensations.iter().rfind(|it| it.step.order == order) else {
                    continue;
                };
                state.steps.begin(&mut state.requests, compensation.plan()).1
            };
            self.answer(answer).await??;
        }
    }

    /// The state for a call that involves another role, which is not possible after a stop.
    pub(crate) fn enter_protocol(&self, call: &str) -> Result<MutexGuard<'_, State>, Error> {
        let state = self.enter(call)?;
        if state.is_stopping() { Err(state.cancellation()) } else { Ok(state) }
    }

    pub(crate) async fn answer<T>(
        &self,
        answer: impl Future<Output = Result<T, oneshot::Canceled>>,
    ) -> Result<T, Error> {
        self.wakers.call(answer).await.map_err(|_| self.state().cancellation())
    }

    pub(crate) fn log(&self, level: &str, text: &str) {
        let (level, text) = (shortened(level, 16).to_owned(), shortened(text, LOG_LINE_BYTES).to_owned());
        self.port.write(ToAgent::Log { level, text });
    }

    pub(crate) fn warn_once(&self, state: &mut State, text: &str) {
        if state.warnings.insert(text.to_owned()) {
            self.log("warning", text);
        }
    }

    /// See [`Setup`].
    pub(crate) fn note_call(&self, what: &str, duration_ms: Option<u64>, location: Option<&Location>) {
        if let Ok(State { setup, memos, .. }) = self.state_for(what).as_deref_mut() {
            setup.note_call(memos, what, duration_ms, location);
        }
    }

    /// Signs a request with these named values. `None` stands for one that cannot be compared.
    pub(crate) fn sign(
        &self,
        state: &mut State,
        values: &[(&str, Option<&serde_json::Value>)],
        varies: &[String],
    ) -> Option<Box<RequestSignature>> {
        if self.start.ledger.nondeterministic {
            return None;
        }
        state.requests.has_signed = true;
        let mut signer = Signer::new(varies, &state.decodings.defaults);
        for (name, value) in values.iter().filter_map(|(name, value)| Some((name, (*value)?))) {
            signer.add(name, value);
        }
        let warning =
            signer.unused().map(|entry| format!("a step has no argument or field `{entry}`, which `varies` lists"));
        let mut signature = signer.finish(state.requests.pauses_on_change);
        signature.opaque |= values.iter().any(|(_, value)| value.is_none());
        if let Some(warning) = warning {
            self.warn_once(state, &warning);
        }
        Some(Box::new(signature))
    }

    /// Every wait and timer has a signature, so that edited code has to return to it. `about` is that of a question.
    pub(crate) fn sign_wait(
        &self,
        state: &State,
        about: Option<Box<RequestSignature>>,
        end: Option<WaitEnd>,
    ) -> Option<Box<RequestSignature>> {
        if !state.rules.signs_waits || self.start.ledger.nondeterministic {
            return about;
        }
        Some(signatures::of_wait(about, end, state.requests.pauses_on_change).into())
    }

    /// Whether the agent may be waiting for `idle`, and the record shows that only frames resume the role.
    pub(crate) fn reports_idle_at_once(&self) -> bool {
        let state = self.state();
        let is_known = !self.start.ledger.matching.unsigned && self.start.replica.is_none();
        is_known && state.requests.backlog.is_matching && state.requests.has_signed && state.memos.get(RACED).is_none()
    }

    /// Sends the checkpoint that the role has saved last, unless that is done.
    pub(crate) fn send_checkpoint(&self, state: &mut State) {
        if let Some(unsent) = state.unsent_checkpoint.take() {
            self.port.write_with(ToAgent::Checkpoint { stopped: false }, unsent.finish(self, state));
        }
    }

    /// Precedes a call that is an effect, or may lead to one. Sends the last checkpoint if it was held back.
    pub(crate) fn store_choices(&self, state: &mut State, is_effect: bool) {
        if state.is_stopping() {
            return;
        }
        if let Some(held) =
            state.held_checkpoint.take().filter(|_| state.choices.calls == state.requests.progress.calls())
        {
            state.forget_requests();
            state.choices.omission = None;
            state.checkpoint_due = state.stops_at_checkpoint;
            state.unsent_checkpoint = Some(held);
            self.send_checkpoint(state);
        }
        if is_effect && let Some(warning) = state.choices.act() {
            self.log("warning", &warning);
        }
    }

    pub(crate) fn close_callbacks(&self) {
        for token in std::mem::take(&mut self.state().closed_callbacks) {
            self.port.write(ToAgent::Callback {
                token,
                key: None,
                closed: true,
                public_url: String::new(),
                link: None,
            });
        }
    }
}

impl State {
    /// Whether the role knows that its session is stopping.
    pub(crate) fn is_stopping(&self) -> bool {
        self.cancelled.is_some() || self.stop.reason.is_some()
    }

    /// Whether a stop leaves the call alone that the role makes now.
    pub(crate) fn protects_call(&self) -> bool {
        self.rules.settles_calls && stop::is_in_cleanup()
    }

    fn awaits_timer(&self) -> bool {
        self.timers.values().any(|timer| !timer.fired.is_canceled())
    }

    /// Fails if the replay differs.
    pub(crate) fn check_replay(&self) -> Result<(), Error> {
        self.memos
            .difference
            .as_ref()
            .map_or(Ok(()), |difference| Err(Error::new(ErrorKind::ReplayDiffers, difference)))
    }

    /// Precedes a call, a checkpoint and the role's end. A restored role must have got its state and its draws back by then.
    pub(crate) fn leave_prologue(&mut self) -> Result<(), Error> {
        if let Some(problem) = self.decodings.undecoded_state.take() {
            self.memos.stop(&problem);
        }
        if let Some(place) = self.requests.progress.take_doubtful_draw() {
            let problem = format!(
                "the restored role draws a value at {place}, which may be an edited line from before its loop; undo that edit"
            );
            self.memos.dispute("draws", &problem);
        }
        self.check_replay()
    }

    /// Whether a call waits for an answer.
    pub(crate) fn waits_for_agent(&self) -> bool {
        self.mailbox.is_awaited()
            || self.inbox.is_awaited()
            || self.steps.is_pending()
            || self.credit.is_awaited()
            || self.awaits_timer()
            || self.children.is_awaited()
    }

    /// Whether nothing is pending except abandoned timers and children, which a checkpoint drops.
    pub(crate) fn can_checkpoint(&self) -> bool {
        !self.is_stopping()
            && !self.steps.has_abandoned()
            && self.checkpoint_holds == 0
            && self.mailbox.is_empty()
            && !self.inbox.has_unclaimed()
            && !self.waits_for_agent()
    }

    pub(crate) fn forget_requests(&mut self) {
        self.mailbox = Mailbox::default();
        self.steps = Steps::default();
        self.inbox.forget_requests();
        self.timers.clear();
        self.children = Children::default();
        self.stopped = None;
        self.credit.forget_waiting();
    }

    fn cancellation(&self) -> Error {
        let reason = self.stop.reason.as_deref().or(self.cancelled.as_deref()).filter(|reason| !reason.is_empty());
        let error = Error::new(ErrorKind::Cancelled, reason.unwrap_or("the session is stopping"));
        error.marked(self.rules.settles_calls.then_some(ErrorKind::Cancelled))
    }
}

/// A future that was dropped before its end. A crash drops futures too, so the agent is told only once the role has continued.
pub(crate) enum Dropped {
    /// `success` has arrived, but was not returned.
    Step {
        id: u64,
        success: Option<Box<Success>>,
        is_by_cleanup: bool,
    },
    /// `has_ended` is true if the end has arrived, but was not returned.
    Child {
        request: u64,
        key: String,
        has_ended: bool,
        is_by_cleanup: bool,
    },
    /// It has a signature, and has not fired.
    Timer {
        key: String,
    },
    Wait {
        key: String,
    },
    Cleanup(&'static Location<'static>),
}
