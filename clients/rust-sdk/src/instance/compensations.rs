//! Keeps a role's compensations, the functions that undo its steps, and records their names and inputs with the steps' outcomes.

use std::any::TypeId;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::functions::{Action, Functions, identity};
use super::plan::{Options, Plan};
use super::shared::SharedState;
use crate::error::{Error, ErrorKind, Result};
use crate::frames::Adopt;
use crate::payload::{Decode, Payload};

/// Ends the content type of an outcome, followed by the name of its compensation, and that of a checkpoint that has any.
pub(crate) const UNDO: &str = ";undo=";
/// Ends the content type of a result, followed by the length of the step's input. That JSON ends the data.
const INPUT: &str = ";undo-input=";
/// A content type has at most 256 bytes.
const MAX_NAME_BYTES: usize = 128;

/// Removes [`UNDO`] and the name after it from a content type. Returns the name.
pub(crate) fn take_undo(payload: &mut Payload) -> String {
    let at = payload.content_type.find(UNDO).unwrap_or(payload.content_type.len());
    payload.content_type.split_off(at).strip_prefix(UNDO).unwrap_or_default().to_owned()
}

pub(crate) fn attach_input(result: Payload, input: &Payload) -> Payload {
    if result.content_type.contains(INPUT) {
        return result;
    }
    let content_type = format!("{}{INPUT}{}", result.content_type, input.data.len());
    Payload { content_type, data: [&result.data[..], &input.data[..]].concat().into() }
}

/// Removes the input that was recorded with a result, and returns it.
pub(crate) fn take_input(result: &mut Payload) -> Option<Payload> {
    let (content_type, length) = result.content_type.rsplit_once(INPUT)?;
    let (type_bytes, result_bytes) = (content_type.len(), result.data.len().checked_sub(length.parse().ok()?)?);
    result.content_type.truncate(type_bytes);
    Some(Payload::from_json(&String::from_utf8_lossy(&result.data.split_off(result_bytes))))
}

/// A function that takes the recorded result of a step.
#[derive(Clone)]
pub(crate) struct Undo {
    pub(crate) function: Arc<dyn Fn(Payload) -> BoxFuture<'static, Result> + Send + Sync>,
    /// Identifies a function that captures nothing.
    identity: Option<TypeId>,
    pub(crate) takes_input: bool,
}

impl Undo {
    pub(crate) fn new<T, F, Fut>(function: F) -> Self
    where
        T: Decode,
        F: Fn(T) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result> + Send + 'static,
    {
        let function = Arc::new(move |mut result: Payload| {
            take_input(&mut result);
            let call = result.decode().map(&function);
            async move { call?.await }.boxed()
        });
        Undo { function, identity: identity::<F>(), takes_input: false }
    }

    pub(crate) fn with_input<I, T, F, Fut>(function: F) -> Self
    where
        I: Decode,
        T: Decode,
        F: Fn(I, T) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result> + Send + 'static,
    {
        let function = Arc::new(move |mut result: Payload| {
            let problem = "the step was recorded without its input; keep its earlier compensation under that name";
            let input = take_input(&mut result).ok_or_else(|| Error::new(ErrorKind::Payload, problem));
            let call = input.and_then(|input| Ok(function(input.decode()?, result.decode()?)));
            async move { call?.await }.boxed()
        });
        Undo { function, identity: identity::<F>(), takes_input: true }
    }

    /// The action that undoes the step with this result.
    pub(crate) fn bind(self, result: Payload) -> Action {
        Arc::new(move || (self.function)(result.clone()).map(|done| done.map(|()| Ok(Payload::default()))).boxed())
    }
}

/// A step that has succeeded.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Completed {
    pub(crate) key: String,
    pub(crate) name: String,
    pub(crate) order: u64,
}

pub(crate) struct Compensation {
    pub(crate) step: Completed,
    pub(crate) result: Payload,
    pub(crate) undo: Undo,
}

impl Compensation {
    /// The idempotent step that runs it.
    pub(crate) fn plan(&self) -> Plan {
        let Compensation { step, result, undo } = self;
        let (action, mut input) = (undo.clone().bind(result.clone()), result.clone());
        take_input(&mut input);
        let options = Options { idempotent: true, compensates: Some(step.order), input, ..Options::default() };
        Plan { key: format!("undo/{}", step.key), name: format!("compensate {}", step.name), action, options }
    }
}

/// The functions that have a name, by which another process finds them, and the state that they share.
#[derive(Default)]
pub(crate) struct Registry {
    compensations: Vec<(String, Undo)>,
    pub(crate) steps: Functions,
    pub(crate) state: SharedState,
    pub(crate) mocks: Option<ApplyMocks>,
    pub(crate) has_limits: bool,
}

/// In a test, replaces the functions of an attempt.
pub(crate) type ApplyMocks = Box<dyn Fn(&mut Plan) + Send + Sync>;

impl Registry {
    pub(crate) fn insert(&mut self, name: &str, undo: Undo) -> Result<(), String> {
        if undo.identity.is_none() {
            return Err(format!("the compensation `{name}` must be an `async fn`, not a closure that captures values"));
        }
        if self.function(name).is_ok() {
            return Err(format!("the compensation `{name}` is declared twice"));
        }
        self.compensations.push((name.to_owned(), undo));
        Ok(())
    }

    /// The end of the content type with which a later instance can adopt a compensation, if that has a name.
    pub(crate) fn describe(&self, undo: &Undo) -> Option<String> {
        self.name_of(undo).filter(|name| name.len() <= MAX_NAME_BYTES).map(|name| format!("{UNDO}{name}"))
    }

    pub(crate) fn name_of(&self, undo: &Undo) -> Option<&str> {
        self.compensations.iter().find(|(_, known)| known.identity == undo.identity).map(|(name, _)| name.as_str())
    }

    pub(crate) fn adopt(&self, Adopt { key, name, order }: Adopt, mut result: Payload) -> Result<Compensation, Error> {
        let undo = self.function(&take_undo(&mut result))?;
        let key = key.rsplit_once('/').map_or(key.as_str(), |(step, _)| step).to_owned();
        Ok(Compensation { step: Completed { key, name, order }, result, undo })
    }

    pub(crate) fn name(&self, compensation: &Compensation) -> Result<String, Error> {
        self.name_of(&compensation.undo).map(str::to_owned).ok_or_else(|| {
            let (step, remedy) =
                (&compensation.step.name, "pass an `async fn`, and declare it with `App::compensation`");
            Error::new(
                ErrorKind::Payload,
                format!("a checkpoint cannot save the compensation of step `{step}`; {remedy}"),
            )
        })
    }

    pub(crate) fn function(&self, name: &str) -> Result<Undo, Error> {
        let entry = self.compensations.iter().find(|(known, _)| known == name);
        entry.map(|(_, undo)| undo.clone()).ok_or_else(|| {
            Error::new(ErrorKind::InvalidApp, format!("the session needs the undeclared compensation `{name}`"))
        })
    }
}
