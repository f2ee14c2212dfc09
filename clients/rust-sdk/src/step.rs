//! Defines `Step`, one awaitable call of a step, with the methods that set its options, such as retries and timeouts.

use std::any::type_name;
use std::fmt;
use std::marker::PhantomData;
use std::panic::Location;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;

use crate::error::{BoxError, Error, ErrorKind, Result, find, shortened};
use crate::frames::{PostInfo, RequestSignature};
use crate::instance::attempt::nested_limits::{self, NestedLimits};
use crate::instance::cancellation::Cancellation;
use crate::instance::compensations::Undo;
use crate::instance::functions::{Function, action, identity};
use crate::instance::ledger::Signature;
use crate::instance::matching::decodings::{self, Source};
use crate::instance::matching::signatures;
use crate::instance::plan::{Options, Plan};
use crate::instance::pulse::Heartbeat;
use crate::instance::{Dropped, Instance, State, attempt, steps, stop};
use crate::json;
use crate::payload::{Decode, Encode, Payload, canonical, digest};
use crate::retry::Retry;

/// More than the agent keeps, so that it marks the cut.
const PREVIEW_BYTES: usize = 1_100;
const CAUGHT_BYTES: usize = 1 << 20;
const RECORDED_INPUT_BYTES: usize = 1 << 20;

/// A side effect, made by [`Context::run`](crate::Context::run). Awaiting it runs it.
///
/// If the future is dropped, the step is not retried, but its current attempt may still succeed. An equal call then gets
/// that result. Otherwise it is compensated, or listed among the session's orphaned steps as `unreceived`.
#[must_use = "a step runs only when it is awaited"]
pub struct Step<T> {
    instance: Arc<Instance>,
    plan: Plan,
    signature: Signature,
    compared: Compared,
    /// Why the input cannot be encoded.
    refusal: Option<Error>,
    /// It has a [`StepDef`](crate::StepDef).
    is_declared: bool,
    is_always_taken: bool,
    result: PhantomData<fn() -> T>,
}

/// What a replay compares.
#[derive(Default)]
struct Compared {
    /// The input and the declared arguments. `None` stands for a value that is not JSON.
    values: Vec<Option<serde_json::Value>>,
    varies: Vec<String>,
    rank: u64,
}

impl Compared {
    fn sign(
        &self,
        instance: &Instance,
        state: &mut State,
        name: &str,
        call: &Signature,
    ) -> Option<Box<RequestSignature>> {
        let names = std::iter::once("input").chain(std::iter::repeat("arguments"));
        let values: Vec<_> = names.zip(self.values.iter().map(Option::as_ref)).collect();
        let mut signature = instance.sign(state, &values, &self.varies)?;
        signature.code = Some(digest(call.code));
        signature.opaque |= call.hides_values;
        if signature.opaque {
            signature.order =
                state.steps.latest(name).and_then(|pending| state.requests.order_after(pending, &instance.start));
        }
        signatures::add_rank(&mut signature, self.rank);
        Some(signature)
    }
}

impl<T> Step<T> {
    /// `path` is that of the app's function.
    pub(crate) fn declared(mut self, path: &'static str) -> Self {
        self.signature.code = path;
        Step { is_declared: true, ..self }
    }

    /// Has the cluster perform it, unless a test has a mock for it.
    pub(crate) fn posted(mut self, post: Result<(PostInfo, Payload), Error>) -> Self {
        match post {
            Ok(post) => self.plan.options.post = Some(Box::new(post)),
            Err(error) => return Step { refusal: Some(error), ..self },
        }
        if let Some(apply_mocks) = &self.instance.registry.mocks {
            apply_mocks(&mut self.plan);
        }
        self
    }

    pub(crate) fn undo(&self) -> Option<&Undo> {
        self.plan.options.undo.as_ref()
    }
}

impl<T> fmt::Debug for Step<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Step").field("name", &self.plan.name).finish_non_exhaustive()
    }
}

impl<T: Encode + Decode + 'static> Step<T> {
    pub(crate) fn new<F, Fut>(instance: &Arc<Instance>, name: &str, location: &Location, function: F) -> Self
    where
        F: Fn() -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T>> + Send + 'static,
    {
        // Keys follow the order of the calls, because `select!` may poll futures in a random order.
        let key = instance.state_for("step").map(|mut state| state.requests.ranked_key(format!("step/{name}")));
        let (name, action) = (shortened(name, 200).to_owned(), action(function));
        instance.note_call(&format!("step `{name}`"), None, Some(location));
        let (key, rank) = key.unwrap_or_default();
        let compared = Compared { rank, ..Compared::default() };
        let options = Options { check_result: Some(|result| result.decode::<T>().map(drop)), ..Options::default() };
        let plan = Plan { key, name, action, options };
        let signature = Signature { code: code::<F, Fut>(), hides_values: !is_named::<F>(), ..Signature::default() };
        Step {
            instance: Arc::clone(instance),
            plan,
            signature,
            compared,
            refusal: None,
            is_declared: false,
            is_always_taken: false,
            result: PhantomData,
        }
    }

    pub(crate) fn with_input<I, F, Fut>(
        instance: &Arc<Instance>,
        name: &str,
        location: &Location,
        function: F,
        input: I,
    ) -> Self
    where
        I: serde::Serialize + Clone + Send + Sync + 'static,
        F: Fn(I) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T>> + Send + 'static,
    {
        let input = Arc::new(input);
        let captured = Arc::clone(&input);
        let mut step = Step::new(instance, name, location, move || function(I::clone(&captured))).arguments(&*input);
        step.signature.code = code::<F, Fut>();
        step.signature.hides_values = !is_named::<F>();
        step.signature.function = identity::<F>();
        match I::encode(&input) {
            Ok(input) => step.signature.input = input,
            Err(error) => step.refusal = Some(error.context(format_args!("the input of step `{name}`"))),
        }
        step
    }

    /// Attempts the step again after an error. Default: one attempt.
    pub fn retry(mut self, retry: Retry) -> Self {
        // The simulated time of a test is the same in every run.
        let retry = if self.instance.registry.mocks.is_some() { retry.jitter(false) } else { retry };
        self.plan.options.retry = Some(if self.is_declared { retry.through_causes() } else { retry });
        self
    }

    /// Declares the errors after which the step has certainly had no effect, as in `.refusals(|error| error.is::<SoldOut>())`. The
    /// predicate also gets the error's sources.
    ///
    /// A step that fails with another error is listed among the session's orphaned steps as `unclear`, unless that error is
    /// [terminal](Error::terminal), asks for a [retry](Error::retry_in), or has a status from 400 to 499 other than 409.
    pub fn refusals(
        mut self,
        predicate: impl Fn(&(dyn std::error::Error + 'static)) -> bool + Send + Sync + 'static,
    ) -> Self {
        self.plan.options.refusals = Some(Arc::new(predicate));
        self
    }

    /// Drops an attempt that takes longer, and fails it with [`ErrorKind::StepTimeout`].
    ///
    /// A future that blocks its thread cannot be dropped. A retry waits for it, and a success after the last attempt is compensated.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.plan.options.timeout = Some(timeout);
        self
    }

    /// Like [`timeout`](Self::timeout), but counts from the last [`Heartbeat::report`].
    pub fn heartbeat_timeout(mut self, timeout: Duration) -> Self {
        self.plan.options.heartbeat_timeout = Some(timeout);
        self
    }

    /// How long a stopping session waits for a running attempt, unless the step has a compensation. The role's next effect
    /// also waits so long for an attempt whose future was dropped. It is also the delay of [`hedge`](Self::hedge). Default: 5 seconds.
    pub fn cancel_grace(mut self, grace: Duration) -> Self {
        self.plan.options.cancel_grace = Some(grace);
        self
    }

    /// Declares all the values that the step's closure uses, including a callback's URL. In a replay and after a rollback, the call with
    /// the same values gets the recorded outcome. Without them, a replay is unchecked; and after a rollback, an idempotent step runs again
    /// and is reported, and any other pauses the session. The timeline shows their start.
    pub fn arguments(mut self, values: &impl serde::Serialize) -> Self {
        if self.instance.registry.mocks.is_some() && self.compared.values.is_empty() {
            self.plan.options.input = values.encode().unwrap_or_default();
        }
        self.compared.values.push(canonical::to_value(values).ok());
        let tree = serde_json::to_value(values).ok();
        let exact = tree.clone().filter(|_| json::check_readable(values).and_then(|()| json::to_vec(values)).is_ok());
        self.signature.hides_values = false;
        self.signature.values.push(exact.map(|mut tree| {
            tree.sort_all_objects();
            tree.to_string()
        }));
        let json = tree.map(|tree| tree.to_string());
        self.plan.options.arguments = json.as_ref().map(|json| blake3::hash(json.as_bytes()).to_hex()[..24].to_owned());
        self.plan.options.preview = json.map(|json| shortened(&json, PREVIEW_BYTES).to_owned());
        self
    }

    /// The parts of the input or of the arguments that may differ in a replay: fields such as `"body"` and `"mail.sent_at"`, positions in
    /// a tuple such as `"1"`, or `"*"` for all.
    pub fn varies(mut self, parts: &[&str]) -> Self {
        self.compared.varies.extend(parts.iter().map(|part| (*part).to_owned()));
        self
    }

    pub(crate) fn with_mock_input(mut self, input: Payload) -> Self {
        self.plan.options.input = input;
        self
    }

    /// Each attempt waits for this limit, which [`App::limit`](crate::App::limit) declares. Any other name pauses the session.
    pub fn limit(self, name: &str) -> Self {
        self.limit_per_key(name, "")
    }

    /// Like [`Step::limit`], but each key has the whole limit to itself.
    pub fn limit_per_key(self, name: &str, key: &str) -> Self {
        self.permit(crate::Permit::new(name).key(key))
    }

    /// Adds a limit with a key or a cost. It replaces an earlier one of that name, unless that has another key.
    ///
    /// Each attempt waits for all of its limits, whatever their order. While it waits for a limit with a key, it holds none without one.
    /// More than four limits pause the session. Several limits or a cost need feature level 12.
    pub fn permit(mut self, crate::Permit(limit): crate::Permit) -> Self {
        let limits = &mut self.plan.options.limits;
        limits.retain(|earlier| earlier.name != limit.name || !(earlier.key.is_empty() || earlier.key == limit.key));
        limits.push(limit);
        self
    }

    /// If a crash interrupts the step, runs it again. Pass [`idempotency_key`] to the external system.
    pub fn idempotent(mut self) -> Self {
        self.plan.options.idempotent = true;
        self
    }

    /// If the step's future is dropped, an equal call waits for the running attempt. With this option, it starts a hedged attempt after
    /// [`cancel_grace`](Self::cancel_grace): the code runs again concurrently, under the same key, and the first success counts.
    ///
    /// The step must be [`idempotent`](Self::idempotent). It fails with [`ErrorKind::Usage`] otherwise, or if it is
    /// read-only or has a compensation, a limit or a timeout.
    pub fn hedge(mut self) -> Self {
        self.plan.options.hedge = true;
        self
    }

    /// Declares that the role takes the step's result even if a concurrent call then fails, as it does with `join!`.
    ///
    /// `try_join!` drops that result. So without this option, a session pauses before it completes if the step has a compensation.
    /// An error that [`catch`](Self::catch) returns causes no pause.
    pub fn always_taken(self) -> Self {
        Step { is_always_taken: true, ..self }
    }

    /// The step changes nothing, like a query or a model call, so a rollback may drop it. Implies [`idempotent`](Self::idempotent).
    pub fn readonly(mut self) -> Self {
        self.signature.is_readonly = true;
        self.idempotent()
    }

    /// If a crash interrupts the step, calls `lookup` and uses its result. So does a retry after a timeout.
    ///
    /// `lookup` returns [`Error::not_executed`] to have the step run. After any other error the outcome stays unknown.
    pub fn unknown<F, Fut>(mut self, lookup: F) -> Self
    where
        F: Fn() -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T>> + Send + 'static,
    {
        self.plan.options.unknown = Some(action(lookup));
        self.signature.lookup = None;
        self
    }

    /// Like [`unknown`](Self::unknown), for a function that takes the input of a [declared step](crate::StepDef). If
    /// [`App::step`](crate::App::step) declares it, a rollback can call it too.
    pub fn lookup<I, F, Fut>(mut self, lookup: F) -> Self
    where
        I: Decode,
        F: Fn(I) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T>> + Send + 'static,
    {
        // A mismatch would otherwise show only after a crash.
        if let Err(error) = self.signature.input.decode::<I>() {
            self.refusal
                .get_or_insert(error.context(format_args!("the input of the lookup of step `{}`", self.plan.name)));
        }
        self.plan.options.unknown = Some((Function::new(lookup).bind)(self.signature.input.clone()));
        self.signature.lookup = identity::<F>();
        self
    }

    /// Calls `undo` with the step's result if the session is later cancelled, times out or fails.
    ///
    /// Compensations run newest first, across all roles, and must be idempotent. A role that also calls
    /// [`checkpoint`](crate::Context::checkpoint), or that has a `crash` branch or a runtime-taken branch in a loop, must pass a function declared with
    /// [`App::compensation`](crate::App::compensation).
    pub fn compensate<F, Fut>(mut self, undo: F) -> Self
    where
        F: Fn(T) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result> + Send + 'static,
    {
        self.plan.options.undo = Some(Undo::new(undo));
        self
    }

    /// Like [`compensate`](Self::compensate), for a function that also takes the input of a [declared step](crate::StepDef).
    /// It gets the input with which the step ran, even if the role has since changed. Declare it with
    /// [`App::compensation_with`](crate::App::compensation_with).
    pub fn compensate_with<I, F, Fut>(mut self, undo: F) -> Self
    where
        I: Decode,
        F: Fn(I, T) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result> + Send + 'static,
    {
        // A mismatch would otherwise show only when the session stops.
        let input = self.signature.input.clone().within(RECORDED_INPUT_BYTES, "it");
        match input.and_then(|input| input.decode::<I>().and(Ok(input))) {
            Ok(input) => self.plan.options.input = input,
            Err(error) => {
                let name = &self.plan.name;
                self.refusal
                    .get_or_insert(error.context(format_args!("the input of the compensation of step `{name}`")));
            }
        }
        self.plan.options.undo = Some(Undo::with_input(undo));
        self
    }

    /// Runs the step. If its last attempt fails with an `E`, or with an error whose source is one, that value is recorded and becomes
    /// the inner error, also on replay. [`retry`](Self::retry) applies as to any error, and nothing is compensated.
    ///
    /// ```
    /// # use rekindle_sdk::{Context, Result};
    /// # #[derive(Debug, serde::Serialize, serde::Deserialize)]
    /// # struct Declined { reason: String }
    /// # impl std::fmt::Display for Declined { fn fmt(&self, _: &mut std::fmt::Formatter) -> std::fmt::Result { Ok(()) } }
    /// # impl std::error::Error for Declined {}
    /// # #[rekindle_sdk::step]
    /// # async fn charge(cents: u64) -> Result<String> { Ok(String::new()) }
    /// # async fn role(ctx: Context) -> Result {
    /// match ctx.run(CHARGE, 990).catch::<Declined>().await? {
    ///     Ok(receipt) => ctx.send("shop", "paid", &receipt).await?,
    ///     Err(Declined { reason }) => ctx.send("shop", "declined", &reason).await?,
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Any other failure of the step, and [`ErrorKind::Payload`] if the `E` cannot be saved or exceeds 1 MiB.
    pub async fn catch<E>(mut self) -> Result<Result<T, E>, Error>
    where
        E: std::error::Error + serde::Serialize + serde::de::DeserializeOwned + 'static,
    {
        self.plan.options.catcher = Some(|error: &BoxError| find::<E>(&**error).map(save_error));
        let instance = Arc::clone(&self.instance);
        let what = format!("the error of step `{}`", self.plan.name);
        let error = match self.await {
            Ok(result) => return Ok(Ok(result)),
            Err(error) => error,
        };
        let Some(json) = error.caught() else { return Err(error) };
        decodings::decode(&instance, Source::Step, &what, &Payload::from_json(json)).map(Err)
    }
}

fn save_error<E: Encode + Decode>(error: &E) -> Result<String, Error> {
    let payload = error.encode()?.within(CAUGHT_BYTES, "it")?;
    payload.decode::<E>()?;
    Ok(String::from_utf8_lossy(&payload.data).into_owned())
}

impl<T: Decode + 'static> IntoFuture for Step<T> {
    type Output = Result<T, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Step { instance, mut plan, signature, compared, refusal, is_always_taken, .. } = self;
        async move {
            if let Some(refusal) = refusal {
                return Err(refusal);
            }
            if signature.is_readonly && plan.options.undo.is_some() {
                let problem = format!("step `{}` is read-only, so it has nothing to compensate", plan.name);
                return Err(Error::new(ErrorKind::Usage, problem));
            }
            if plan.options.hedge
                && let Some(reason) = attempt::hedging::obstacle(&plan.options, signature.is_readonly)
            {
                return Err(Error::new(ErrorKind::Usage, format!("step `{}` cannot be hedged: {reason}", plan.name)));
            }
            let what = format!("the result of step `{}`", plan.name);
            instance.admit("step", Some(&plan.name)).await?;
            let may_be_lost = plan.options.undo.is_some() && !is_always_taken;
            let (id, answer) = {
                let state = &mut *instance.enter("step")?;
                let call = signature.describe(&plan.options, &instance.start, &instance.registry, &state.callbacks);
                plan.options.ledger = Some(Box::new(call));
                plan.options.is_protected = state.protects_call();
                let is_guarded = state.memos.get(nested_limits::MEMO).is_some();
                plan.options.nested_limits = if is_guarded { NestedLimits::Refuse } else { NestedLimits::Warn };
                state.requests.note_awaited(&plan.key);
                plan.options.signature = compared.sign(&instance, state, &plan.name, &signature);
                instance.store_choices(state, !signature.is_readonly);
                state.steps.begin(&mut state.requests, plan)
            };
            let mut awaited = Awaited { instance: &instance, id, answer };
            let success = instance.answer(&mut awaited.answer).await?.inspect_err(|error| {
                if error.caught().is_none() {
                    instance.state().untaken.note_failure(id);
                }
            })?;
            if may_be_lost {
                let state = &mut *instance.state();
                state.untaken.note_success(state.requests.upcoming_number(), success.requested_key().to_owned());
            }
            decodings::decode(&instance, Source::Step, &what, &success.result)
        }
        .boxed()
    }
}

/// Abandons the step of a dropped future.
struct Awaited<'a> {
    instance: &'a Instance,
    id: u64,
    answer: steps::Answer,
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        let success = match self.answer.try_recv() {
            Ok(None) => None,
            Ok(Some(Ok(success))) => Some(success),
            // It has failed, was returned, or was abandoned by a stop.
            Ok(Some(Err(_))) | Err(_) => return,
        };
        self.instance.state().dropped.push(Dropped::Step {
            id: self.id,
            success,
            is_by_cleanup: stop::is_in_cleanup(),
        });
    }
}

/// Whether the name of a function's type identifies it. All closures of one function have the same name.
fn is_named<F>() -> bool {
    size_of::<F>() == 0 && !type_name::<F>().contains("{closure")
}

/// The path of a function, or of the `async fn` whose future a closure returns.
fn code<F, Fut>() -> &'static str {
    if is_named::<F>() { type_name::<F>() } else { type_name::<Fut>().trim_end_matches("::{{closure}}") }
}

/// A UUID that identifies the running step, to pass to an external system.
///
/// It is the same in every attempt and after every crash, and differs between sessions, roles and steps.
///
/// # Errors
/// [`ErrorKind::Usage`] outside the task of a step or compensation.
pub fn idempotency_key() -> Result<String, Error> {
    attempt::CURRENT.try_with(|attempt| attempt.read_key()).map_err(|_| outside_step("idempotency_key"))
}

/// The number of the running step's attempt, from 1.
///
/// # Errors
/// [`ErrorKind::Usage`] outside the task of a step or compensation.
pub fn attempt() -> Result<u32, Error> {
    attempt::CURRENT
        .try_with(|attempt| attempt.number.saturating_add(attempt.reruns))
        .map_err(|_| outside_step("attempt"))
}

/// The time until the running step, its session or an ancestor of that times out, whichever comes first. Pass it on to the calls that
/// the step makes.
///
/// Returns `None` without any timeout, and outside a step. Only its own timeout applies to a step of a session that is stopping.
pub fn remaining_time() -> Option<Duration> {
    attempt::CURRENT.try_with(|attempt| attempt.remaining()).ok().flatten()
}

/// The heartbeat of the running step. Outside the task of a step, its reports go nowhere.
pub fn heartbeat() -> Heartbeat {
    attempt::CURRENT.try_with(|attempt| attempt.pulse.clone()).unwrap_or_default()
}

/// A handle with which the running step, or a thread that it starts, can ask whether it should end.
///
/// # Errors
/// [`ErrorKind::Usage`] outside the task of a step or compensation.
pub fn cancellation() -> Result<Cancellation, Error> {
    let attempt = attempt::CURRENT.try_with(Arc::clone).map_err(|_| outside_step("cancellation"))?;
    let options = &attempt.plan.options;
    let follows_stop = options.compensates.is_none() && options.settles.is_none() && !options.is_protected;
    Ok(Cancellation::new(
        &attempt.threads,
        attempt.request,
        follows_stop,
        &attempt.is_given_up,
        attempt.running.upgrade(),
    ))
}

pub(crate) fn outside_step(call: &str) -> Error {
    Error::new(ErrorKind::Usage, format!("`{call}` is only available in the future that `Context::step` runs"))
}
