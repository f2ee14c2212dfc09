//! Defines `Context`, through which a role runs steps, exchanges messages, sleeps and reads the time.

mod address;
mod checkpoints;
mod cleanup;
mod conversation;
mod family;
mod signals;
mod source;
#[cfg(test)]
mod tests;
mod web;

use std::convert::Infallible;
use std::fmt;
use std::panic::Location;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::channel::oneshot;
use futures::future::{Either, select};
use rand::{Rng, TryRng};

pub use self::family::Family;
pub use self::signals::{Callback, Request, Signal};
pub use self::web::{CallbackRequest, Web};
use crate::child::ChildCall;
use crate::error::{Error, ErrorKind, Result};
use crate::frames::{Restart, Take, ToAgent};
use crate::instance::credit::Emission;
use crate::instance::mailbox::{Message, family_of, index_of};
use crate::instance::matching::signatures::WaitEnd;
use crate::instance::prologue::Site;
use crate::instance::{Dropped, Instance, Timer, attempt, progress};
use crate::payload::{Decode, Encode, Payload, STREAM_BYTES, VALUE_BYTES, milliseconds};
use crate::step::Step;

const PATCH_NAME_BYTES: usize = 200;

/// A role's connection to its session.
///
/// After a crash the role's function runs again and gets the recorded answers to these calls. Everything else in it must
/// be deterministic: put I/O, clocks and randomness into a [step](Self::run), or use [`now`](Self::now),
/// [`random`](Self::random) and [`uuid`](Self::uuid).
///
/// # Concurrency
/// Combine calls with `join!`, `select!` or `FuturesUnordered`. The role gets one answer at a time and runs until it
/// blocks, so a race has the same winner on replay. Use `select!` with `biased;`, because it otherwise picks at random
/// among branches that are ready at once. In a spawned task the calls fail with [`ErrorKind::Usage`].
///
/// # Cancellation
/// When the session is cancelled, times out or fails, every pending call returns [`ErrorKind::Cancelled`], and so does every
/// later call, unless it is inside [`cleanup`](Self::cleanup). The role may clean up with steps, timers, children and outputs, but no
/// longer send or receive. Its compensations run when it returns.
#[derive(Clone)]
pub struct Context {
    pub(crate) instance: Arc<Instance>,
    pub(crate) restored: Option<Payload>,
    pub(crate) checkpoint_every: Option<u64>,
    pub(crate) saves_every_round: bool,
}

impl Context {
    /// The session's id. Before the line of a fork, it is that of the original.
    pub fn session(&self) -> &str {
        self.instance.state().lineage.session(&self.instance.start)
    }

    /// The role's name, such as `shop` or `trainer[3]`.
    pub fn role(&self) -> &str {
        &self.instance.start.role
    }

    /// The session's priority. `.priority(ctx.priority()?)` passes it on to a child.
    pub fn priority(&self) -> Result<i32, Error> {
        Ok(self.instance.start.ledger.priority)
    }

    /// The time of the tick for which a schedule has started the session, also in a backfill or a fork. A child has none.
    pub fn scheduled_at(&self) -> Option<SystemTime> {
        Some(SystemTime::UNIX_EPOCH + Duration::from_millis(self.instance.start.ledger.scheduled_at?))
    }

    /// Increases each time the role restarts. For diagnostics only: it differs on replay.
    pub fn incarnation(&self) -> u64 {
        self.instance.start.incarnation
    }

    /// The W3C `traceparent` and `tracestate` with which the session was started, as the parent of spans inside steps.
    pub fn trace_context(&self) -> Option<(&str, &str)> {
        let trace = &self.instance.start.trace;
        (!trace.traceparent.is_empty()).then_some((&trace.traceparent, &trace.tracestate))
    }

    /// Why this incarnation was started, if it is a restart. It differs on replay, so it must not influence messages or steps.
    pub fn recovery(&self) -> Option<&Restart> {
        self.instance.start.recovery.as_ref()
    }

    /// Which copy of a role with [`replicas`](crate::RoleSettings::replicas) this is, from 0. Copies must behave alike.
    pub fn replica(&self) -> Option<usize> {
        self.instance.start.replica
    }

    /// The role's index in its family, from 1.
    pub fn index(&self) -> Option<usize> {
        index_of(self.role())
    }

    /// Whether a resize or upgrade added the role. It then starts at the head of the loop, without state.
    pub fn joined(&self) -> bool {
        self.instance.start.joined
    }

    /// A family of the protocol, by its name or by one of its members: `ctx.family(ctx.role())` is the role's own.
    ///
    /// # Errors
    /// [`ErrorKind::Usage`] if the protocol has no such family.
    pub fn family(&self, name: &str) -> Result<Family<'_>, Error> {
        let families = &self.instance.start.families;
        let (name, info) = families.get_key_value(family_of(name)).ok_or_else(|| {
            let known: Vec<_> = families.keys().collect();
            Error::new(
                ErrorKind::Usage,
                format!("`{name}` is not a family of the protocol; its families are {known:?}"),
            )
        })?;
        Ok(Family { context: self, name, info, label: None })
    }

    /// Prepares a child session of a deployed app. It runs once, however often this role restarts.
    ///
    /// ```
    /// # async fn role(ctx: rekindle_sdk::Context, url: String) -> rekindle_sdk::Result {
    /// let words: u64 = ctx.child("count-words", &url).key(&url).call().await?;
    /// # Ok(()) }
    /// ```
    #[track_caller]
    pub fn child<T: Encode + ?Sized>(&self, app: &str, input: &T) -> ChildCall {
        self.instance.note_call(&format!("the call of `{app}`"), None, Some(Location::caller()));
        ChildCall::new(&self.instance, app, input)
    }

    /// Sends a message to a role, to a member such as `trainer[3]`, or to all of `trainer[*]`.
    ///
    /// Pass `&()` for no payload. Waits only if the receiver is far behind.
    ///
    /// # Errors
    /// [`ErrorKind::Payload`] if the payload cannot be encoded, and [`ErrorKind::Limit`] above 256 MiB.
    #[track_caller]
    pub fn send<T: Encode + ?Sized>(
        &self,
        to: &str,
        label: &str,
        payload: &T,
    ) -> impl Future<Output = Result<(), Error>> {
        self.send_at(Location::caller(), to, label, payload)
    }

    pub(crate) async fn send_at<T: Encode + ?Sized>(
        &self,
        location: &'static Location<'static>,
        to: &str,
        label: &str,
        payload: &T,
    ) -> Result<(), Error> {
        let payload = payload.encode()?.within(VALUE_BYTES, "the message")?;
        self.instance.note_call("a send", None, None);
        self.instance.admit("send", None).await?;
        self.emit(self.note_send(location, to, label)?, payload).await
    }

    /// Counts a send, and returns its frame.
    fn note_send(&self, location: &Location<'_>, to: &str, label: &str) -> Result<ToAgent, Error> {
        self.instance.enter_protocol("send")?.requests.progress.note_call();
        self.instance.state().lineage.note_send(&self.instance.start, to);
        self.instance.state().requests.backlog.note_send(to);
        let place = (self.instance.start.replay > 0).then(|| format!("{}:{}", location.file(), location.line()));
        Ok(ToAgent::Send { to: to.to_owned(), label: label.to_owned(), place })
    }

    /// Returns the next message from a role, or from any member of `trainer[*]`. Dropping the future loses no message.
    pub async fn receive(&self, from: &str) -> Result<Message, Error> {
        self.next_message(Some(from)).await
    }

    /// Returns the next message from any role that the protocol allows. Dropping the future loses no message.
    pub async fn receive_any(&self) -> Result<Message, Error> {
        self.next_message(None).await
    }

    /// Like [`run`](Self::run), for a closure. Prefer a declared step, unless the step [streams](Self::stream).
    ///
    /// `name` may be used repeatedly. `function` is called once per attempt. Only the text of an error is recorded,
    /// unless [`Step::catch`] names its type.
    ///
    /// ```
    /// # use rekindle_sdk::{Context, Result, Retry};
    /// # async fn reserve(item: String) -> Result<u64> { Ok(1) }
    /// # async fn release(reservation: u64) -> Result { Ok(()) }
    /// # async fn role(ctx: Context, item: String) -> Result {
    /// let step = ctx.step("reserve", move || reserve(item.clone()));
    /// let reservation = step.idempotent().retry(Retry::default().attempts(3)).compensate(release).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// * [`ErrorKind::Step`], [`ErrorKind::StepTimeout`] or [`ErrorKind::Terminal`] if the last attempt failed.
    /// * [`ErrorKind::OutcomeUnknown`] if a crash interrupted it, unless [`Step::idempotent`] or [`Step::unknown`] is set.
    /// * [`ErrorKind::Payload`] or [`ErrorKind::Limit`] if the result cannot be saved.
    #[track_caller]
    pub fn step<T, F, Fut>(&self, name: &str, function: F) -> Step<T>
    where
        T: Encode + Decode + 'static,
        F: Fn() -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T>> + Send + 'static,
    {
        Step::new(&self.instance, name, Location::caller(), function)
    }

    /// Waits. The cluster holds the timer, so it survives crashes.
    #[track_caller]
    pub fn sleep(&self, duration: Duration) -> impl Future<Output = Result<(), Error>> + Send + '_ {
        self.timer(Location::caller(), duration, None)
    }

    pub(crate) fn timer(
        &self,
        location: &'static Location<'static>,
        duration: Duration,
        at: Option<u64>,
    ) -> impl Future<Output = Result<(), Error>> + Send + '_ {
        let duration_ms = if at.is_some() { 0 } else { milliseconds(duration) };
        self.instance.note_call("a sleep", Some(duration_ms), Some(location));
        // Keys follow the order of the calls, because `select!` may poll futures in a random order.
        let key = self.instance.state_for("sleep").map(|mut state| state.requests.key("sleep".to_owned()));
        async move {
            let (key, ms, (timer, fired)) = (key?, milliseconds(duration), oneshot::channel());
            self.instance.admit("sleep", None).await?;
            let mut sleeping = {
                let mut state = self.instance.enter("sleep")?;
                let signature = self.instance.sign_wait(&state, None, Some(at.map_or(WaitEnd::After(ms), WaitEnd::At)));
                let signed_key = signature.is_some().then(|| key.clone());
                let request = state.requests.send(|request| ToAgent::Sleep { request, key, ms, at, signature });
                let is_protected = state.protects_call();
                state.timers.insert(request, Timer { fired: timer, is_protected });
                Sleeping { instance: &self.instance, signed_key, fired }
            };
            self.instance.answer(&mut sleeping.fired).await
        }
    }

    /// Waits until a time, measured from [`now`](Self::now).
    #[track_caller]
    pub fn sleep_until(&self, time: SystemTime) -> impl Future<Output = Result<(), Error>> + Send + '_ {
        let now = SystemTime::UNIX_EPOCH + Duration::from_millis(self.instance.state().now_ms);
        let at = milliseconds(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default());
        self.timer(Location::caller(), time.duration_since(now).unwrap_or_default(), Some(at))
    }

    /// Limits a call with a durable timer, as in `ctx.timeout(day, ctx.receive("manager"))`.
    ///
    /// # Errors
    /// [`ErrorKind::Timeout`] if the timer fires first, and otherwise the error of `call`.
    #[track_caller]
    pub fn timeout<'a, T, F>(&'a self, limit: Duration, call: F) -> impl Future<Output = Result<T, Error>> + 'a
    where
        F: IntoFuture<Output = Result<T, Error>, IntoFuture: 'a>,
    {
        let (timer, call) = (self.sleep(limit), call.into_future());
        async move {
            match select(pin!(call), pin!(timer)).await {
                Either::Left((result, _)) => result,
                Either::Right((fired, _)) => {
                    fired.and(Err(Error::new(ErrorKind::Timeout, format!("the call did not return within {limit:?}"))))
                }
            }
        }
    }

    /// The role's logical time. It advances with steps, timers and signals, and is the same on replay.
    ///
    /// After a restore, a line before the role's loop gets the time that it got at first, as with [`uuid`](Self::uuid).
    #[track_caller]
    pub fn now(&self) -> SystemTime {
        let mut now_ms = self.instance.state().now_ms;
        if let Ok(mut state) = self.instance.state_for("now") {
            now_ms = state.requests.progress.read_clock(Location::caller(), now_ms);
        }
        SystemTime::UNIX_EPOCH + Duration::from_millis(now_ms)
    }

    /// A number in `0.0..1.0`, which is the same on replay. Not for secrets.
    ///
    /// # Panics
    /// Inside a step or a spawned task.
    #[track_caller]
    pub fn random(&self) -> f64 {
        rand::RngExt::random(&mut self.rng())
    }

    /// A generator for version 0.10 of the `rand` crate, which yields the same values on replay. Not for secrets.
    ///
    /// It panics when used inside a step or a spawned task.
    #[track_caller]
    pub fn rng(&self) -> impl Rng + Send + '_ {
        let is_from_prologue = self.instance.state().requests.progress.is_in_prologue();
        Generator(self, Site { location: Location::caller(), is_held: is_from_prologue })
    }

    /// A new UUID, which is the same on replay.
    ///
    /// After a restore, the line of the call tells whether it precedes the role's loop. Mark a function that draws both before and
    /// in the loop with `#[track_caller]`.
    ///
    /// # Panics
    /// Inside a step or a spawned task.
    #[track_caller]
    pub fn uuid(&self) -> String {
        let start = &self.instance.start;
        let own = &mut *self.instance.state_for("uuid").unwrap_or_else(|error| panic!("{error}"));
        let number = own.requests.progress.draw(Site { location: Location::caller(), is_held: false });
        let renewal = own.uuids.draw(number, start, &mut own.requests, &own.lineage);
        crate::uuid::uuid(progress::derive(start, &format!("draw/{number}{renewal}")))
    }

    /// Whether to take the new branch of a change to the code. It is false if the role may already have run the old code there.
    ///
    /// The first answer for a name holds for the rest of the role, so one name can guard several places. It is false
    /// after the role has restored a checkpoint of another build that lacks the name.
    ///
    /// For the name of a `patch` block of the protocol, it returns the session's answer, which all roles share.
    ///
    /// # Errors
    /// [`ErrorKind::Usage`] inside a step, or unless `name` has 1 to 200 printable bytes.
    #[track_caller]
    pub fn patched(&self, name: &str) -> Result<bool, Error> {
        let is_final = self.instance.state().rules.keeps_patch_answers;
        let answer = self.ask_patch(name, is_final)?;
        let state = &mut *self.instance.state();
        if let Some(warning) = state.requests.progress.patches().note_answer(name, answer, Location::caller()) {
            self.instance.warn_once(state, &warning);
        }
        Ok(answer)
    }

    /// Like [`patched`](Self::patched), but asks again after an answer of false, so that a loop takes the new code in its next round.
    /// An answer of true holds.
    pub fn patched_each(&self, name: &str) -> Result<bool, Error> {
        self.ask_patch(name, false)
    }

    fn ask_patch(&self, name: &str, is_final: bool) -> Result<bool, Error> {
        if !(1..=PATCH_NAME_BYTES).contains(&name.len()) || name.contains(char::is_control) {
            let problem = format!("`Context::patched` needs a name of 1 to {PATCH_NAME_BYTES} printable bytes");
            return Err(Error::new(ErrorKind::Usage, problem));
        }
        let state = &mut *self.instance.state_for("patched")?;
        let is_behind = state.requests.backlog.is_outstanding(state.requests.progress.round());
        Ok(state.requests.progress.patches().is_patched(name, is_behind, is_final, &mut state.memos))
    }

    /// Emits a value exactly once. Clients see it when no failure can undo it.
    ///
    /// # Errors
    /// [`ErrorKind::Payload`] if the value cannot be encoded, and [`ErrorKind::Limit`] above 256 MiB.
    pub async fn output<T: Encode + ?Sized>(&self, value: &T) -> Result<(), Error> {
        let payload = value.encode()?.within(VALUE_BYTES, "the output")?;
        self.instance.note_call("an output", None, None);
        self.instance.admit("output", None).await?;
        self.instance.enter("output")?.requests.progress.note_call();
        self.instance.state().requests.backlog.note_output();
        self.emit(ToAgent::Output, payload).await
    }

    /// Emits a provisional value at once, also from inside a step. Readers are told if a recovery or retry retracts it.
    ///
    /// # Errors
    /// [`ErrorKind::Payload`] if the value cannot be encoded, and [`ErrorKind::Limit`] above 4 MiB.
    pub async fn stream<T: Encode + ?Sized>(&self, value: &T) -> Result<(), Error> {
        let payload = value.encode()?.within(STREAM_BYTES, "the streamed value")?;
        if attempt::hedging::is_in_hedge() {
            // Readers could not tell its items from those of the first call, which may stream on.
            tokio::task::coop::consume_budget().await;
            return Ok(());
        }
        let attempt = attempt::CURRENT.try_get().ok().filter(|it| it.port.instance == self.instance.port.instance);
        if attempt.is_none() {
            self.instance.admit("stream", None).await?;
            self.instance.enter("stream")?.requests.progress.note_call();
        }
        if let Some(grant) = attempt.as_ref().and_then(|attempt| attempt.grant.clone()) {
            // Without a connection there is no backpressure, and a loop that never yields could not be cancelled.
            tokio::task::coop::consume_budget().await;
            return self.spend(Emission::Item(grant), payload).await;
        }
        self.emit(ToAgent::Stream { step: attempt.map(|attempt| attempt.request) }, payload).await
    }

    /// Adds a line to the session's log, which `rekindle session logs` prints. A replay does not repeat it.
    pub fn log(&self, level: &str, text: impl fmt::Display) {
        self.instance.log(level, &text.to_string());
    }

    async fn emit(&self, kind: ToAgent, payload: Payload) -> Result<(), Error> {
        self.spend(Emission::Frame(kind.into()), payload).await
    }

    async fn spend(&self, emission: Emission, payload: Payload) -> Result<(), Error> {
        let waiting = self.instance.state().credit.emit(emission, payload);
        match waiting {
            Some(written) => self.instance.answer(written).await,
            None => Ok(()),
        }
    }

    async fn next_message(&self, from: Option<&str>) -> Result<Message, Error> {
        self.instance.note_call("a receive", None, None);
        self.instance.admit("receive", None).await?;
        let answer = {
            let state = &mut *self.instance.enter_protocol("receive")?;
            let request = |request| ToAgent::Receive { request, from: from.map(str::to_owned), take: Take::One };
            state.mailbox.receive(from, || state.requests.send(request))
        };
        let mut receiving = Receiving { instance: &self.instance, answer };
        self.instance.answer(&mut receiving.answer).await
    }

    fn draw(&self, site: Site) -> u128 {
        let draw =
            self.instance.state_for("random").unwrap_or_else(|error| panic!("{error}")).requests.progress.draw(site);
        progress::derive(&self.instance.start, &format!("draw/{draw}"))
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context")
            .field("session", &self.instance.start.session)
            .field("role", &self.role())
            .finish_non_exhaustive()
    }
}

/// Returns a message to the mailbox if its call is dropped after the delivery.
struct Receiving<'a> {
    instance: &'a Instance,
    answer: oneshot::Receiver<Message>,
}

impl Drop for Receiving<'_> {
    fn drop(&mut self) {
        if let Ok(Some(message)) = self.answer.try_recv() {
            self.instance.state().mailbox.put_back(message);
        }
    }
}

/// Notes that the role has dropped a timer with a signature.
struct Sleeping<'a> {
    instance: &'a Instance,
    signed_key: Option<String>,
    fired: oneshot::Receiver<()>,
}

impl Drop for Sleeping<'_> {
    fn drop(&mut self) {
        if let (Ok(None), Some(key)) = (self.fired.try_recv(), self.signed_key.take()) {
            self.instance.state().dropped.push(Dropped::Timer { key });
        }
    }
}

struct Generator<'a>(&'a Context, Site);

#[expect(clippy::cast_possible_truncation, reason = "any part of the bits is random")]
impl TryRng for Generator<'_> {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(self.next_u64() as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(self.0.draw(self.1) as u64)
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        rand::rand_core::utils::fill_bytes_via_next_word(bytes, || self.try_next_u64())
    }
}
