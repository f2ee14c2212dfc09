//! Defines `Workflow`, a workflow's name with the types of its input and result, and the typed calls that start one.

use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;

use crate::client::{Client, Handle, StartOptions};
use crate::context::Context;
use crate::error::Error;
use crate::payload::{Decode, Encode};

/// A workflow that takes an `I` and returns an `O`. Callers need only this constant, and not the workflow's code.
///
/// ```
/// use rekindle_sdk::{App, Client, Context, Result, Workflow};
///
/// const DOUBLE: Workflow<u32, u32> = Workflow::new("math.double");
///
/// fn app() -> App {
///     App::without_protocol("math").register(DOUBLE, |_: Context, number| async move { Ok(2 * number) })
/// }
///
/// async fn four(client: &Client) -> Result<u32> {
///     Ok(DOUBLE.start(client, &2).await?.result().await?)
/// }
/// ```
pub struct Workflow<I, O> {
    name: &'static str,
    types: PhantomData<fn(I) -> O>,
}

impl<I, O> Workflow<I, O> {
    /// `name` is `APP.NAME`, or `APP` for the app's protocol.
    pub const fn new(name: &'static str) -> Self {
        Workflow { name, types: PhantomData }
    }

    /// The name for calls that take text, such as [`Context::child`].
    pub const fn name(self) -> &'static str {
        self.name
    }

    /// See [`Client::session`].
    pub fn session(self, client: &Client, id: &str) -> WorkflowHandle<O> {
        WorkflowHandle { handle: client.session(id), result: PhantomData }
    }
}

impl<I: Encode, O: Decode> Workflow<I, O> {
    /// See [`Client::start`].
    pub async fn start(self, client: &Client, input: &I) -> Result<WorkflowHandle<O>, Error> {
        self.start_with(client, input, StartOptions::default()).await
    }

    /// See [`Client::start_with`].
    pub async fn start_with(
        self,
        client: &Client,
        input: &I,
        options: StartOptions,
    ) -> Result<WorkflowHandle<O>, Error> {
        Ok(WorkflowHandle { handle: client.start_with(self.name, input, options).await?, result: PhantomData })
    }

    /// Runs it as a child session; see [`ChildCall::call`](crate::ChildCall::call).
    #[track_caller]
    pub fn call(self, ctx: &Context, input: &I) -> impl Future<Output = Result<O, Error>> + Send + use<I, O> {
        ctx.child(self.name, input).call()
    }
}

impl<I, O> Clone for Workflow<I, O> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<I, O> Copy for Workflow<I, O> {}

impl<I, O> fmt::Debug for Workflow<I, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Workflow").field(&self.name).finish()
    }
}

/// A [`Handle`] of a session that returns an `O`.
pub struct WorkflowHandle<O> {
    handle: Handle,
    result: PhantomData<fn() -> O>,
}

impl<O: Decode> WorkflowHandle<O> {
    /// See [`Handle::result`].
    pub async fn result(&self) -> Result<O, Error> {
        self.handle.result().await
    }

    /// See [`Handle::result_or_paused`].
    pub async fn result_or_paused(&self) -> Result<O, Error> {
        self.handle.result_or_paused().await
    }
}

impl<O> Deref for WorkflowHandle<O> {
    type Target = Handle;

    fn deref(&self) -> &Handle {
        &self.handle
    }
}

impl<O> Clone for WorkflowHandle<O> {
    fn clone(&self) -> Self {
        WorkflowHandle { handle: self.handle.clone(), result: PhantomData }
    }
}

impl<O> fmt::Debug for WorkflowHandle<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.handle.fmt(f)
    }
}
