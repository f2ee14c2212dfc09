//! Keeps step functions by name, so that another process can finish or compensate an interrupted step.

use std::any::TypeId;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;

use crate::error::{Error, ErrorKind, Result};
use crate::payload::{Decode, Encode, Payload, VALUE_BYTES};

/// The inner error means that the effect has happened but its result cannot be saved.
pub(crate) type Returned = Result<Result<Payload, Error>>;

/// The function of a step, with its arguments.
pub(crate) type Action = Arc<dyn Fn() -> BoxFuture<'static, Returned> + Send + Sync>;

/// Identifies a function that captures nothing.
pub(crate) fn identity<F: 'static>() -> Option<TypeId> {
    (size_of::<F>() == 0).then(TypeId::of::<F>)
}

pub(crate) fn action<T, F, Fut>(function: F) -> Action
where
    T: Encode + Decode + 'static,
    F: Fn() -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<T>> + Send + 'static,
{
    let save = |value: T| {
        let payload = value.encode()?.within(VALUE_BYTES, "it")?;
        payload.decode::<T>().map(drop).and(Ok(payload))
    };
    Arc::new(move || function().map(move |result| result.map(save)).boxed())
}

/// A function that takes the encoded input of a step.
pub(crate) struct Function {
    pub(crate) bind: Box<dyn Fn(Payload) -> Action + Send + Sync>,
    identity: Option<TypeId>,
}

impl Function {
    pub(crate) fn new<I, T, F, Fut>(function: F) -> Self
    where
        I: Decode,
        T: Encode + Decode + 'static,
        F: Fn(I) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T>> + Send + 'static,
    {
        let function = Arc::new(function);
        let bind = move |input: Payload| {
            let function = Arc::clone(&function);
            action(move || {
                let call = input.decode().map(&*function);
                async move { call?.await }
            })
        };
        Function { bind: Box::new(bind), identity: identity::<F>() }
    }
}

#[derive(Default)]
pub(crate) struct Functions(Vec<(String, Function)>);

impl Functions {
    pub(crate) fn insert(&mut self, name: &str, function: Function) -> Result<(), String> {
        if function.identity.is_none() {
            return Err(format!("the step `{name}` must be an `async fn`, not a closure that captures values"));
        }
        if self.find(name).is_ok() {
            return Err(format!("the step `{name}` is declared twice"));
        }
        self.0.push((name.to_owned(), function));
        Ok(())
    }

    pub(crate) fn name_of(&self, identity: Option<TypeId>) -> Option<&str> {
        self.0.iter().find(|(_, function)| function.identity == identity).map(|(name, _)| name.as_str())
    }

    pub(crate) fn find(&self, name: &str) -> Result<&Function, Error> {
        let found = self.0.iter().find(|(known, _)| known == name).map(|(_, function)| function);
        found
            .ok_or_else(|| Error::new(ErrorKind::InvalidApp, format!("the session needs the undeclared step `{name}`")))
    }
}
