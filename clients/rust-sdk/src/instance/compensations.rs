//! The functions that undo steps.

use std::any::TypeId;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::error::{Error, ErrorKind, Result};
use crate::payload::{Decode, Payload};

/// A function that takes the recorded result of a step.
#[derive(Clone)]
pub(crate) struct Undo {
    pub(crate) function: Arc<dyn Fn(Payload) -> BoxFuture<'static, Result> + Send + Sync>,
    /// Identifies a function that captures nothing.
    identity: Option<TypeId>,
}

impl Undo {
    pub(crate) fn new<T, F, Fut>(function: F) -> Self
    where
        T: Decode,
        F: Fn(T) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result> + Send + 'static,
    {
        let function = Arc::new(move |result: Payload| {
            let call = result.decode().map(&function);
            async move { call?.await }.boxed()
        });
        Undo { function, identity: (size_of::<F>() == 0).then(TypeId::of::<F>) }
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

/// The compensations that have a name, by which a checkpoint refers to them.
#[derive(Default)]
pub(crate) struct Registry(Vec<(String, Undo)>);

impl Registry {
    pub(crate) fn insert(&mut self, name: &str, undo: Undo) -> Result<(), String> {
        if undo.identity.is_none() {
            return Err(format!("the compensation `{name}` must be an `async fn`, not a closure that captures values"));
        }
        if self.function(name).is_ok() {
            return Err(format!("the compensation `{name}` is declared twice"));
        }
        self.0.push((name.to_owned(), undo));
        Ok(())
    }

    pub(crate) fn name(&self, compensation: &Compensation) -> Result<String, Error> {
        let entry = self.0.iter().find(|(_, undo)| undo.identity == compensation.undo.identity);
        entry.map(|(name, _)| name.clone()).ok_or_else(|| {
            let (step, remedy) =
                (&compensation.step.name, "pass an `async fn`, and declare it with `App::compensation`");
            Error::new(
                ErrorKind::Payload,
                format!("a checkpoint cannot save the compensation of step `{step}`; {remedy}"),
            )
        })
    }

    pub(crate) fn function(&self, name: &str) -> Result<Undo, Error> {
        let entry = self.0.iter().find(|(known, _)| known == name);
        entry.map(|(_, undo)| undo.clone()).ok_or_else(|| {
            Error::new(ErrorKind::InvalidApp, format!("the checkpoint needs the undeclared compensation `{name}`"))
        })
    }
}
