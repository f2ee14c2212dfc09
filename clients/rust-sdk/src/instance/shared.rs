//! Stores the values that an app shares with its steps through `App::state`, such as a connection pool, and finds them by type.

use std::any::{Any, TypeId, type_name};
use std::collections::HashMap;
use std::sync::Arc;

use crate::error::{Error, ErrorKind};

/// The type of a shared value.
#[derive(Clone, Copy, Debug)]
pub struct StateType {
    id: TypeId,
    name: &'static str,
}

impl StateType {
    /// That of a `T`.
    pub fn of<T: Any>() -> Self {
        StateType { id: TypeId::of::<T>(), name: type_name::<T>() }
    }

    fn missing(self, step: &str) -> Error {
        let problem = format!("step `{step}` takes a `&{}`; pass a value of that type to `App::state`", self.name);
        Error::new(ErrorKind::InvalidApp, problem)
    }
}

#[derive(Default)]
pub(crate) struct SharedState(HashMap<TypeId, Arc<dyn Any + Send + Sync>>);

impl SharedState {
    pub(crate) fn insert<T: Any + Send + Sync>(&mut self, value: T) -> Result<(), String> {
        match self.0.insert(TypeId::of::<T>(), Arc::new(value)) {
            Some(_) => Err(format!("it has two states of the type `{}`; wrap one in a struct", type_name::<T>())),
            None => Ok(()),
        }
    }

    pub(crate) fn check(&self, wanted: StateType, step: &str) -> Result<(), Error> {
        if self.0.contains_key(&wanted.id) { Ok(()) } else { Err(wanted.missing(step)) }
    }

    pub(crate) fn get<T: Any + Send + Sync>(&self, step: &str) -> Result<Arc<T>, Error> {
        let value = self.0.get(&TypeId::of::<T>()).and_then(|value| Arc::clone(value).downcast().ok());
        value.ok_or_else(|| StateType::of::<T>().missing(step))
    }
}
