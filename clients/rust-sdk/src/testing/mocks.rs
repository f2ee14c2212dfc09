//! Replaces steps in a test, and notices when real code runs by mistake.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::FutureExt;

use crate::error::{BoxError, Error, ErrorKind, Result};
use crate::instance::compensations::take_input;
use crate::instance::functions::{Action, Function, Returned};
use crate::instance::plan::{Plan, TypeCheck};
use crate::payload::{Decode, Encode, Payload};

const COMPENSATE: &str = "compensate ";
const LOOK_UP: &str = "look up ";

pub(super) enum Mock {
    Real,
    Function { function: Function, check_input: TypeCheck },
}

impl Mock {
    pub(super) fn new<I, T, F, Fut>(function: F) -> Self
    where
        I: Decode,
        T: Encode + Decode + 'static,
        F: Fn(I) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T>> + Send + 'static,
    {
        Mock::Function { function: Function::new(function), check_input: |input| input.decode::<I>().map(drop) }
    }
}

/// All runs of a test share it.
#[derive(Default)]
pub(super) struct Mocks {
    pub(super) by_name: BTreeMap<String, Mock>,
    pub(super) is_strict: bool,
    usage: Mutex<Usage>,
}

#[derive(Default)]
struct Usage {
    /// The functions of the steps that have begun, whether or not they were called.
    known: BTreeSet<String>,
    /// The functions that ran although the test does not name them.
    real: BTreeSet<String>,
    /// The children that have no mock.
    real_children: BTreeSet<String>,
    /// Ends the test, even if the role would handle the error.
    refusal: Option<Error>,
    panic: Option<Box<dyn Any + Send>>,
}

impl Mocks {
    /// Routes the step's function, lookup and compensation through their mocks.
    pub(super) fn apply(self: &Arc<Self>, Plan { name, action, options, .. }: &mut Plan) {
        // A mock makes it an ordinary step, which comes here again when it runs.
        if options.post.is_some() {
            self.usage().known.insert(name.clone());
            if matches!(self.by_name.get(name.as_str()), Some(Mock::Function { .. })) {
                (options.post, options.retry) = (None, None);
            }
            return;
        }
        let lookup = format!("{LOOK_UP}{name}");
        let is_lookup = options.settles.is_some() && !options.idempotent;
        *action =
            self.wrap(if is_lookup { &lookup } else { name }, Arc::clone(action), &options.input, options.check_result);
        options.unknown =
            options.unknown.take().map(|real| self.wrap(&lookup, real, &options.input, options.check_result));
        // An attempt calls this only after a late success. Any other compensation is a step of its own.
        if let Some(undo) = &mut options.undo {
            let name = format!("{COMPENSATE}{name}");
            self.usage().known.insert(name.clone());
            let (mocks, real) = (Arc::clone(self), undo.clone());
            undo.function = Arc::new(move |result: Payload| {
                let mut input = result.clone();
                take_input(&mut input);
                let action = mocks.wrap(&name, real.clone().bind(result), &input, None);
                action().map(|returned| returned.map(drop)).boxed()
            });
        }
    }

    /// Whether a mock replaces the child `APP` or `APP.WORKFLOW`.
    pub(super) fn replaces_child(&self, name: &str) -> bool {
        let (mock, mut usage) = (self.by_name.get(name), self.usage());
        if mock.is_some() { &mut usage.known } else { &mut usage.real_children }.insert(name.to_owned());
        matches!(mock, Some(Mock::Function { .. }))
    }

    /// Follows a test. A short name is a step's, so the real child has run in spite of it.
    pub(super) fn check_children(&self) -> Result<(), Error> {
        let usage = self.usage();
        for name in &usage.real_children {
            let short = name.rsplit('.').next().unwrap_or_default();
            if matches!(self.by_name.get(short), Some(Mock::Function { .. })) && !usage.known.contains(short) {
                let problem = format!("the mock `{short}` matched no step; to mock the child, name it `{name}`");
                return Err(Error::new(ErrorKind::UnmockedStep, problem));
            }
        }
        Ok(())
    }

    pub(super) fn refusal(&self) -> Option<Error> {
        self.usage().refusal.clone()
    }

    /// Continues the panic of a mock, so that an assertion in it fails the test.
    pub(super) fn resume_panic(&self) {
        let panic = self.usage().panic.take();
        if let Some(panic) = panic {
            std::panic::resume_unwind(panic);
        }
    }

    /// Where real code ran although the test probably meant a mock to run.
    pub(super) fn warnings(&self) -> Vec<String> {
        let real = self.usage().real.clone();
        let companions = real.iter().filter_map(|name| {
            let step = name.strip_prefix(COMPENSATE).or_else(|| name.strip_prefix(LOOK_UP))?;
            let is_mocked = matches!(self.by_name.get(step), Some(Mock::Function { .. }));
            is_mocked.then(|| format!("step `{step}` is mocked, but the real `{name}` ran"))
        });
        let unused = self.unused().zip(listed(real.iter()));
        let unused = unused.map(|(unused, real)| format!("the mock {unused} matched no step, and the real {real} ran"));
        companions.chain(unused).map(|mistake| format!("{mistake}; `Test::strict_mocks` prevents that")).collect()
    }

    fn wrap(self: &Arc<Self>, name: &str, real: Action, input: &Payload, check_result: Option<TypeCheck>) -> Action {
        self.usage().known.insert(name.to_owned());
        let (mocks, name, input) = (Arc::clone(self), name.to_owned(), input.clone());
        Arc::new(move || Arc::clone(&mocks).call(name.clone(), Arc::clone(&real), input.clone(), check_result).boxed())
    }

    async fn call(
        self: Arc<Self>,
        name: String,
        real: Action,
        input: Payload,
        check_result: Option<TypeCheck>,
    ) -> Returned {
        match self.by_name.get(&name) {
            Some(Mock::Function { function, check_input }) => {
                check_input(&input)
                    .map_err(|error| self.refuse(error.context(format!("the input of the mock `{name}`"))))?;
                let mock = (function.bind)(input);
                let result =
                    AssertUnwindSafe(async move { mock().await }).catch_unwind().await.unwrap_or_else(|panic| {
                        self.usage().panic.get_or_insert(panic);
                        Err(self.refuse(Error::new(ErrorKind::Step, format!("the mock `{name}` panicked"))))
                    })?;
                if let (Ok(value), Some(check)) = (&result, check_result) {
                    check(value)
                        .map_err(|error| self.refuse(error.context(format!("the result of the mock `{name}`"))))?;
                }
                Ok(result)
            }
            Some(Mock::Real) => real().await,
            None if self.is_strict => {
                let unused = self.unused().map_or_default(|names| format!("; no step has matched {names} so far"));
                let problem = format!("`{name}` has no mock: pass that name to `Test::mock` or `Test::real`{unused}");
                Err(self.refuse(Error::new(ErrorKind::UnmockedStep, problem)))
            }
            None => {
                self.usage().real.insert(name);
                real().await
            }
        }
    }

    fn refuse(&self, error: Error) -> BoxError {
        self.usage().refusal.get_or_insert(error).clone().into()
    }

    fn unused(&self) -> Option<String> {
        let usage = self.usage();
        listed(self.by_name.keys().filter(|name| !usage.known.contains(*name)))
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn listed<'a>(names: impl Iterator<Item = &'a String>) -> Option<String> {
    names.map(|name| format!("`{name}`")).reduce(|list, name| format!("{list}, {name}"))
}
