//! Defines `StepDef`, a step that `#[step]` declares once with its options and its compensation, and `Context::run`, which calls one.

use std::any::Any;
use std::fmt;
use std::panic::Location;
use std::sync::Arc;

use crate::app::App;
use crate::context::Context;
use crate::error::{Error, ErrorKind, Result};
use crate::instance::shared::StateType;
use crate::instance::{Instance, attempt};
use crate::payload::{Decode, Encode};
use crate::step::{Step, outside_step};

/// A step that takes an `I` and returns an `O`. [`#[step]`](macro@crate::step) declares it, and [`Context::run`](crate::Context::run)
/// runs it.
///
/// ```
/// use rekindle_sdk::{App, Context, Result, Retry, step};
/// # struct Airline;
/// # impl Airline {
/// #     async fn book(&self, _: &str, _: &str) -> Result<u64> { Ok(1) }
/// #     async fn cancel(&self, _: &str, _: u64) -> Result { Ok(()) }
/// # }
///
/// #[step(idempotent, retry = Retry::default().attempts(3), compensate = release)]
/// async fn reserve(airline: &Airline, flight: String) -> Result<u64> {
///     airline.book(&flight, &rekindle_sdk::idempotency_key()?).await
/// }
///
/// async fn release(airline: &Airline, flight: String, seat: u64) -> Result {
///     airline.cancel(&flight, seat).await
/// }
///
/// async fn trip(ctx: Context, flight: String) -> Result<u64> {
///     Ok(ctx.run(RESERVE, flight).await?)
/// }
///
/// fn app(airline: Airline) -> App {
///     App::without_protocol("trips").state(airline).add_step(RESERVE).workflow("trip", trip)
/// }
/// ```
pub struct StepDef<I, O> {
    name: &'static str,
    states: &'static [fn() -> StateType],
    prepare: fn(Call<'_, I>) -> Step<O>,
    register: fn(App) -> App,
}

impl<I, O> StepDef<I, O> {
    #[doc(hidden)]
    pub const fn new(
        name: &'static str,
        states: &'static [fn() -> StateType],
        prepare: fn(Call<'_, I>) -> Step<O>,
        register: fn(App) -> App,
    ) -> Self {
        StepDef { name, states, prepare, register }
    }

    /// The step's name in the journal.
    pub const fn name(self) -> &'static str {
        self.name
    }

    /// Finds the mistakes that would otherwise show only in an attempt, or after a crash.
    fn check(self, instance: &Instance, step: &Step<O>) -> Result<(), Error> {
        let Instance { start, registry, .. } = instance;
        let name = self.name;
        if step.undo().is_some_and(|undo| registry.name_of(undo).is_none()) {
            let problem = format!("step `{name}` has a compensation, so pass it to `App::add_step`");
            return Err(Error::new(ErrorKind::InvalidApp, problem));
        }
        // A trial runs no step, and a test may have a mock.
        if start.trace.trial || registry.mocks.is_some() {
            return Ok(());
        }
        self.states.iter().try_for_each(|state| registry.state.check(state(), name))
    }
}

impl<I, O> Clone for StepDef<I, O> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<I, O> Copy for StepDef<I, O> {}

impl<I, O> fmt::Debug for StepDef<I, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("StepDef").field(&self.name).finish()
    }
}

impl App {
    /// Adds a [declared step](StepDef). One with a compensation needs this, so that another process can finish and undo it.
    /// That also holds if a call adds the compensation.
    pub fn add_step<I, O>(self, step: StepDef<I, O>) -> Self {
        (step.register)(self)
    }
}

impl Context {
    /// Runs a [declared step](StepDef) in its own task, and records its result or error. A replay returns the record instead.
    ///
    /// The methods of [`Step`] change the options for this call. Only the text of an error is recorded, unless [`Step::catch`] names
    /// its type.
    ///
    /// # Errors
    /// * [`ErrorKind::Step`], [`ErrorKind::StepTimeout`] or [`ErrorKind::Terminal`] if the last attempt failed.
    /// * [`ErrorKind::OutcomeUnknown`] if a crash interrupted it, unless it is idempotent or has a lookup.
    /// * [`ErrorKind::Payload`] or [`ErrorKind::Limit`] if the input or the result cannot be saved.
    ///
    /// # Panics
    /// If the app lacks [`App::state`] or [`App::add_step`] for it.
    #[track_caller]
    pub fn run<I, O>(&self, step: StepDef<I, O>, input: I) -> Step<O> {
        self.run_as(step.name, step, input)
    }

    /// Like [`run`](Self::run), under a computed name, which the journal, the timeline and a test's mocks use.
    ///
    /// # Panics
    /// As `run` does.
    #[track_caller]
    pub fn run_as<I, O>(&self, name: &str, step: StepDef<I, O>, input: I) -> Step<O> {
        let prepared = (step.prepare)(Call { context: self, name, location: Location::caller(), input });
        // A role that handled an error as the step's failure would take a branch that the corrected app does not repeat.
        if let Err(mistake) = step.check(&self.instance, &prepared) {
            panic!("{mistake}");
        }
        prepared
    }
}

/// A call of [`Context::run`].
#[derive(Debug)]
pub struct Call<'a, I> {
    context: &'a Context,
    name: &'a str,
    location: &'static Location<'static>,
    input: I,
}

impl<I: serde::Serialize + Clone + Send + Sync + 'static> Call<'_, I> {
    /// `path` is that of the app's function, which `adapter` calls.
    pub fn step<O, F, Fut>(self, adapter: F, path: &'static str) -> Step<O>
    where
        O: Encode + Decode + 'static,
        F: Fn(I) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<O>> + Send + 'static,
    {
        Step::with_input(&self.context.instance, self.name, self.location, adapter, self.input).declared(path)
    }
}

/// The value of this type that the app of the running step shares.
pub fn state<T: Any + Send + Sync>() -> Result<Arc<T>, Error> {
    let attempt = attempt::CURRENT.try_get().map_err(|_| outside_step("state"))?;
    attempt.registry.state.get(&attempt.plan.name)
}
