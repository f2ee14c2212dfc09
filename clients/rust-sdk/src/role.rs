//! Defines `RoleFn`, the trait of functions that can be roles, and `RoleSettings`, such as a role's processes and standbys.

use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use serde_json::{Map, Value};

use crate::context::Context;
use crate::error::{Error, Result};
use crate::instance::matching::decodings::{self, Source};
use crate::payload::{Decode, Encode, Payload, VALUE_BYTES, milliseconds};

/// The inner error means that the return value cannot be saved, which matters only for the session's result.
type Call = BoxFuture<'static, Result<Result<Payload, Error>>>;

/// A function that can be a role: `async fn(Context) -> Result<T>`, or `async fn(Context, Input) -> Result<T>`.
///
/// `Input` is the session's input; if it does not decode, the session fails. A role that returns an error or panics is
/// restarted with backoff, and pauses the session if it keeps failing. A [terminal](Error::terminal) error fails the
/// session at once. With [`#[role]`](macro@crate::role), the function may return `anyhow::Result`.
pub trait RoleFn<Arguments>: Send + Sync + 'static {
    #[doc(hidden)]
    fn call(&self, context: Context, input: &Payload) -> Result<Call, Error>;
}

impl<F, Fut, T> RoleFn<()> for F
where
    F: Fn(Context) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<T>> + Send + 'static,
    T: Encode + 'static,
{
    fn call(&self, context: Context, _: &Payload) -> Result<Call, Error> {
        Ok(saving(self(context)))
    }
}

impl<F, Fut, I, T> RoleFn<(I,)> for F
where
    F: Fn(Context, I) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<T>> + Send + 'static,
    I: Decode,
    T: Encode + 'static,
{
    fn call(&self, context: Context, input: &Payload) -> Result<Call, Error> {
        let input = decodings::decode(&context.instance, Source::Input, "the input", input)?;
        Ok(saving(self(context, input)))
    }
}

fn saving<T: Encode + 'static>(role: impl Future<Output = Result<T>> + Send + 'static) -> Call {
    role.map_ok(|value| value.encode()?.within(VALUE_BYTES, "it")).boxed()
}

#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub(crate) struct Role {
    pub(crate) function: Box<Function>,
    pub(crate) checkpoint_every: Option<u64>,
    pub(crate) saves_every_round: bool,
    pub(crate) is_nondeterministic: bool,
    /// A replay may do something else than the first run.
    pub(crate) may_diverge: bool,
    pub(crate) pauses_on_change: bool,
    pub(crate) inherits_priority: bool,
    pub(crate) returns_result: bool,
}

type Function = dyn Fn(Context, &Payload) -> Result<Call, Error> + Send + Sync;

/// The settings of a role, for [`App::role_with`](crate::App::role_with).
///
/// The cluster checks at deployment whether the values fit together.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct RoleSettings {
    /// Keys of the manifest.
    pub(crate) keys: Map<String, Value>,
    pub(crate) checkpoint_every: Option<u64>,
}

impl RoleSettings {
    /// The size of a family. A start may give another.
    pub fn count(self, members: u32) -> Self {
        self.set("count", members)
    }

    /// The size of the role's pool on each agent. Default: 1, and for a family its size, up to 8.
    pub fn processes(self, processes: u32) -> Self {
        self.set("processes", processes)
    }

    /// Gives each instance of the role its own process.
    pub fn own_process(self) -> Self {
        self.set("hosting", "process")
    }

    /// Queues further sessions while this many instances of the role exist.
    pub fn max_concurrent(self, instances: u32) -> Self {
        self.set("max_concurrent", instances)
    }

    /// Loaded processes that each agent keeps ready to take over the role.
    pub fn standby(self, processes: u16) -> Self {
        self.set("standby", processes)
    }

    /// An odd number of copies that run in separate processes and vote on the role's messages, outputs and choice of steps.
    /// The values that a step's closure captures are not compared.
    pub fn replicas(self, copies: u16) -> Self {
        self.set("replicas", copies)
    }

    /// Replaces a process after this time.
    pub fn restart_every(self, time: Duration) -> Self {
        self.set("restart_every_ms", milliseconds(time))
    }

    /// Replaces a process after this many sessions.
    pub fn restart_every_sessions(self, sessions: u64) -> Self {
        self.set("restart_every_sessions", sessions)
    }

    /// Replaces a process that uses more memory than this.
    pub fn restart_above(self, bytes: u64) -> Self {
        self.set("restart_above_bytes", bytes)
    }

    /// The roles whose services this one uses outside the protocol. It is held while they restart.
    pub fn relies_on(self, roles: &[&str]) -> Self {
        self.set("relies_on", roles)
    }

    /// The time between checkpoints. Default: 1 s.
    pub fn checkpoint_interval(self, interval: Duration) -> Self {
        self.set("checkpoint_interval_ms", milliseconds(interval))
    }

    /// Each instance holds this much of a resource of its agent, such as `gpu`. Implies [`own_process`](Self::own_process).
    pub fn resource(mut self, name: &str, amount: u32) -> Self {
        self.keys.entry("resources").or_insert(Value::Null)[name] = amount.into();
        self
    }

    /// Limits the memory of each of the role's processes, with its descendants. A process that exceeds it is killed.
    pub fn memory(self, bytes: u64) -> Self {
        self.set("memory_bytes", bytes)
    }

    /// Limits the CPU of each of the role's processes, with its descendants: 500 is half a core.
    pub fn cpu_thousandths(self, thousandths: u64) -> Self {
        self.set("cpu_thousandths", thousandths)
    }

    /// Limits the threads and descendants of each of the role's processes.
    pub fn max_processes(self, count: u64) -> Self {
        self.set("max_processes", count)
    }

    /// Limits the open files of each process.
    pub fn open_files(self, count: u64) -> Self {
        self.set("open_files", count)
    }

    /// Gives the role the environment variable `name`, with the value of its agent's `variable`. The agent keeps that value
    /// out of logs and storage.
    pub fn secret_from_env(self, name: &str, variable: &str) -> Self {
        self.secret(name, "env", variable)
    }

    /// Like [`secret_from_env`](Self::secret_from_env), with the content of the file at an absolute path on its agent's host.
    pub fn secret_from_file(self, name: &str, path: &str) -> Self {
        self.secret(name, "file", path)
    }

    fn secret(mut self, name: &str, kind: &str, source: &str) -> Self {
        self.keys.entry("secrets").or_insert(Value::Null)[name] = serde_json::json!({ kind: source });
        self
    }

    /// Labels that its agent must have, such as `ssd` or `zone=a`.
    pub fn labels(self, labels: &[&str]) -> Self {
        self.set("labels", labels)
    }

    /// Also saves at every n-th call of [`Context::checkpoint`], not only when the agent asks for it.
    pub fn checkpoint_every(self, calls: u64) -> Self {
        RoleSettings { checkpoint_every: Some(calls), ..self }
    }

    /// Frees the role from the determinism rule. After a crash it restarts from its last checkpoint, and the roles that have consumed
    /// its later messages roll back. It saves at each [`Context::checkpoint`], unless its state is large or an interval is set.
    pub fn nondeterministic(self) -> Self {
        self.set("deterministic", false)
    }

    /// If the role's replay differs, it keeps what it now does, and its dependants roll back. By default the session pauses.
    pub fn roll_back_on_divergence(self) -> Self {
        self.set("on_divergence", "rollback")
    }

    pub(crate) fn is_nondeterministic(&self) -> bool {
        self.keys.contains_key("deterministic")
    }

    pub(crate) fn saves_every_round(&self) -> bool {
        self.is_nondeterministic()
            && self.checkpoint_every.is_none()
            && !self.keys.contains_key("checkpoint_interval_ms")
    }

    fn set(mut self, key: &str, value: impl Into<Value>) -> Self {
        self.keys.insert(key.to_owned(), value.into());
        self
    }
}
