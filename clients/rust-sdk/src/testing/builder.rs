//! Defines `Test`, which configures and runs one test session: its input, mocks, signals and crashes.

use std::fmt;
use std::marker::PhantomData;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::messages::{Bounds, Crash, Options, Request, Selection};
use super::mocks::{Mock, Mocks};
use super::report::{Outcome, Report};
use super::search::{self, Check};
use super::stand_in::lost;
use crate::app::App;
use crate::declared::StepDef;
use crate::error::{Error, Result};
use crate::payload::{Decode, Encode, Payload, VALUE_BYTES, milliseconds};
use crate::workflow::Workflow;

const MAX_CRASHES: usize = 200;
const MAX_RUNS: usize = 100;
const MAX_ROUNDS: usize = 2;

/// A session with the result `O`, whose roles and steps run on the test's Tokio runtime. Time is skipped while all roles wait.
#[must_use = "a test runs only in `run` or `simulate`"]
pub struct Test<O> {
    apps: Vec<App>,
    input: Result<Payload, Error>,
    signals: Vec<Result<(Request, Payload), Error>>,
    /// The simulated time of the signals that are added next.
    signal_time: Duration,
    mocks: Mocks,
    check: Option<Check>,
    options: Options,
    result: PhantomData<fn() -> O>,
}

impl<O> fmt::Debug for Test<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Test").field("workflow", &self.options.app).finish_non_exhaustive()
    }
}

impl<O: Decode> Test<O> {
    /// Prepares a session of one of the app's workflows, or of its protocol.
    pub fn new<I: Encode>(app: App, workflow: Workflow<I, O>, input: &I) -> Self {
        let options = Options {
            app: workflow.name(),
            session: "test".to_owned(),
            seed: format!("{:032x}", rand::random::<u128>()),
            start_ms: milliseconds(UNIX_EPOCH.elapsed().unwrap_or_default()),
            max_crashes: MAX_CRASHES,
            outcomes: true,
            ..Options::default()
        };
        Test {
            apps: vec![app],
            input: encode(input, "the input"),
            signals: Vec::new(),
            signal_time: Duration::ZERO,
            mocks: Mocks::default(),
            check: None,
            options,
            result: PhantomData,
        }
    }

    /// Runs `function` in place of a declared step. It gets the step's input, and no state. A panic in it fails the test.
    pub fn mock_step<I, T, F, Fut>(self, step: StepDef<I, T>, function: F) -> Self
    where
        I: Decode,
        T: Encode + Decode + 'static,
        F: Fn(I) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T>> + Send + 'static,
    {
        self.mock(step.name(), function)
    }

    /// Runs `function` in place of the steps with this name. A panic in it fails the test.
    ///
    /// It gets the step's input, or else its
    /// [`arguments`](crate::Step::arguments), or else `()`. A lookup is named `"look up STEP"` and gets the same. A compensation is
    /// named `"compensate STEP"` and gets the step's result. A child is named `"APP.WORKFLOW"` and gets its input.
    pub fn mock<I, T, F, Fut>(mut self, name: &str, function: F) -> Self
    where
        I: Decode,
        T: Encode + Decode + 'static,
        F: Fn(I) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T>> + Send + 'static,
    {
        self.mocks.by_name.insert(name.to_owned(), Mock::new(function));
        self
    }

    /// Lets the real step, lookup or compensation of this name run, even with [`strict_mocks`](Self::strict_mocks).
    pub fn real(mut self, name: &str) -> Self {
        self.mocks.by_name.insert(name.to_owned(), Mock::Real);
        self
    }

    /// Ends the test instead of running a function that neither [`mock`](Self::mock) nor [`real`](Self::real) names.
    pub fn strict_mocks(mut self) -> Self {
        self.mocks.is_strict = true;
        self
    }

    /// Answers the first wait for this signal or request, in the session or one of its children. A callback's name is `"callback"`.
    pub fn send(self, name: &str, payload: &(impl Encode + ?Sized)) -> Self {
        self.script(None, name, payload)
    }

    /// Sends a message as an external role, as soon as the protocol allows it.
    pub fn signal(self, role: &str, label: &str, payload: &(impl Encode + ?Sized)) -> Self {
        self.script(Some(role), label, payload)
    }

    /// Plays a role or a family from the protocol, in place of its code or of a client.
    pub fn play(mut self, role: &str) -> Self {
        self.options.play.push(role.to_owned());
        self
    }

    /// Plays a role, a family or a member, and gives it the payload for one of its labels.
    pub fn payload(mut self, role: &str, label: &str, payload: &(impl Encode + ?Sized)) -> Self {
        let request = Request::Payload { role: role.to_owned(), label: label.to_owned() };
        self.signals.push(encode(payload, &format!("the payload of `{label}`")).map(|payload| (request, payload)));
        self.play(role)
    }

    /// Has a played or external role choose these labels, each at its next choice that offers it. Elsewhere, its branches take turns.
    pub fn choose(mut self, role: &str, labels: &[&str]) -> Self {
        self.options.choices.entry(role.to_owned()).or_default().extend(labels.iter().map(|label| (*label).to_owned()));
        self
    }

    /// Repeats the test for every branch that the played and external roles can choose, in at most 100 runs and two rounds of each loop.
    ///
    /// Each run has its own steps. It must complete, unless [`check`](Self::check) is there to judge it.
    pub fn explore(self) -> Self {
        self.explore_within(MAX_RUNS, MAX_ROUNDS)
    }

    /// Like [`explore`](Self::explore), with other bounds.
    pub fn explore_within(mut self, max_runs: usize, max_rounds: usize) -> Self {
        self.options.explore = Some(Bounds { max_runs, max_rounds });
        self
    }

    /// Holds back the following calls of [`send`](Self::send) and [`signal`](Self::signal) until this time after the session's start.
    pub fn at(mut self, time: Duration) -> Self {
        self.signal_time = time;
        self
    }

    /// Cancels the session if it waits at this simulated time.
    pub fn cancel_after(mut self, time: Duration) -> Self {
        self.options.cancel_after_ms = Some(milliseconds(time));
        self
    }

    /// Repeats the session, and cancels each run at another point: during each step and at each wait, also in children.
    ///
    /// Every run has its own steps and idempotency keys. [`check`](Self::check) can judge their effects. It excludes crashes.
    pub fn cancel_everywhere(mut self) -> Self {
        self.options.cancel = true;
        self.check.get_or_insert_with(|| Box::new(|_: &Outcome| {}));
        self
    }

    /// Calls `check` after the first run, each with other choices and each cancelled one, before the next begins. A panic in it fails the test.
    pub fn check(mut self, check: impl Fn(&Outcome) + Send + Sync + 'static) -> Self {
        self.check = Some(Box::new(check));
        self.options.has_check = true;
        self
    }

    /// Whether a test without crashes replays each role at its waits and before it returns. Default: yes.
    pub fn replay(mut self, is_on: bool) -> Self {
        self.options.replay = Some(is_on);
        self
    }

    /// Repeats the session with one crash per run: after each event of each role, and during each step.
    ///
    /// Those runs reuse the outcomes of the first run's steps, except for the step that the crash interrupts. If a role can roll back,
    /// every run has its own steps, result and outputs. These crashes trigger no `on failure` or `crash` branch.
    pub fn crash_everywhere(self) -> Self {
        self.select(None, None)
    }

    /// Like [`crash_everywhere`](Self::crash_everywhere), for one role or family.
    pub fn crash(self, role: &str) -> Self {
        self.select(Some(role), None)
    }

    /// Like [`crash`](Self::crash), only after the role's n-th event. 0 is its start.
    pub fn crash_at(self, role: &str, event: usize) -> Self {
        self.select(Some(role), Some(event))
    }

    /// The most points of crashes or cancellations per role or family; a longer run is sampled evenly. Default: 200.
    pub fn max_crashes(mut self, points: usize) -> Self {
        self.options.max_crashes = points;
        self
    }

    /// Also compares the runs in which a crash interrupts a step that is not idempotent and has no lookup.
    pub fn strict(mut self) -> Self {
        self.options.strict = true;
        self
    }

    /// Kills the workers of these roles after the n-th event of the first. That counts as a failure, and excludes the other crashes.
    pub fn kill(mut self, roles: &[&str], event: usize) -> Self {
        let mut roles = roles.iter().map(|role| (*role).to_owned());
        let role = roles.next().unwrap_or_default();
        self.options.inject = Some(Crash { role, event, others: roles.collect(), is_failure: true });
        self
    }

    /// The session's id. Default: `test`.
    pub fn id(mut self, id: &str) -> Self {
        id.clone_into(&mut self.options.session);
        self
    }

    /// Gives the session a label.
    pub fn label(mut self, name: &str, value: &str) -> Self {
        self.options.labels.insert(name.to_owned(), value.to_owned());
        self
    }

    /// Sets [`Context::scheduled_at`](crate::Context::scheduled_at), as if a schedule had started the session.
    pub fn scheduled_at(mut self, time: SystemTime) -> Self {
        self.options.scheduled_at_ms = Some(milliseconds(time.duration_since(UNIX_EPOCH).unwrap_or_default()));
        self
    }

    /// The size of a family, instead of its `count`.
    pub fn size(mut self, family: &str, members: u32) -> Self {
        self.options.sizes.insert(family.to_owned(), members);
        self
    }

    /// Runs the session only with these `patch` blocks of the protocol off, which may be none. By default all are on, and further
    /// runs, with their own steps, cover each combination that an older session may have.
    pub fn patches_off(mut self, names: &[&str]) -> Self {
        self.options.patches_off = Some(names.iter().map(|name| (*name).to_owned()).collect());
        self
    }

    /// Adds another app whose sessions the test's session starts. Mocks and crashes apply to it too.
    pub fn child_app(mut self, app: App) -> Self {
        self.apps.push(app);
        self
    }

    /// Runs the test, and returns the session's result.
    ///
    /// # Errors
    /// | [`ErrorKind`](crate::ErrorKind) | cause |
    /// |---|---|
    /// | `Failed`, `Paused`, `TimedOut`, `Cancelled` | the session did not complete |
    /// | `Protocol` | a role broke the protocol |
    /// | `Nondeterminism` | a replay differed, or a crash changed the outcome |
    /// | `Deadlock` | no role could continue |
    /// | `UnmockedStep` | [`strict_mocks`](Self::strict_mocks) refused a function |
    /// | `InvalidApp`, `Usage`, `Payload` | the app, an option or a value does not fit |
    /// | `Unavailable` | the `rekindle` binary does not run |
    pub async fn run(self) -> Result<O, Error> {
        Ok(self.simulate().await?.result)
    }

    /// Like [`run`](Self::run), but returns a report that also has the outputs, the messages and the simulated time.
    pub async fn simulate(self) -> Result<Report<O>, Error> {
        let mut requests = self.signals.into_iter().collect::<Result<Vec<_>, _>>()?;
        let plays = self.options.explore.is_some() || !self.options.play.is_empty() || !self.options.choices.is_empty();
        requests.push((Request::Search(self.options.into()), self.input?));
        let (findings, values) = Box::pin(search::run(self.apps, requests, self.mocks.into(), self.check)).await?;
        // An older binary ignores these options.
        if plays && findings.runs == 0 {
            return Err(lost());
        }
        values.into_report(findings)
    }

    fn script(mut self, role: Option<&str>, name: &str, payload: &(impl Encode + ?Sized)) -> Self {
        let after_ms = milliseconds(self.signal_time);
        let request = Request::Signal { role: role.map(str::to_owned), name: name.to_owned(), after_ms };
        self.signals.push(encode(payload, &format!("the signal `{name}`")).map(|payload| (request, payload)));
        self
    }

    fn select(mut self, role: Option<&str>, event: Option<usize>) -> Self {
        self.options.crash = Some(Selection { role: role.map(str::to_owned), event });
        self
    }
}

fn encode(value: &(impl Encode + ?Sized), what: &str) -> Result<Payload, Error> {
    value.encode().map_err(|error| error.context(what))?.within(VALUE_BYTES, what)
}
