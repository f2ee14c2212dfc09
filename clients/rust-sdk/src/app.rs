//! Defines `App`, with which a program declares its workflows, roles and settings.

mod manifest;
mod sources;

use std::collections::HashMap;
use std::fmt::{self, Display};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde_json::{Map, Value, json};

pub(crate) use self::manifest::Revision;
use crate::context::Context;
use crate::edition;
use crate::error::{Error, ErrorKind, Result};
use crate::host::{Program, role_key};
use crate::instance::compensations::{ApplyMocks, Registry, Undo};
use crate::instance::functions::Function;
use crate::limit::Limit;
use crate::payload::{Decode, Encode, milliseconds};
use crate::role::{Role, RoleFn, RoleSettings};
use crate::schedule::Schedule;
use crate::workflow::Workflow;

/// What happens if a role does not repeat an effect that a rollback could not undo.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum OnOrphan {
    /// The session pauses before its next effect, and resuming it accepts the orphan.
    #[default]
    Pause,
    /// The session continues, and lists the effect among its orphaned steps.
    Report,
}

/// What happens if a replay makes a recorded call with other arguments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum OnChange {
    /// The replay stops before any new effect, and names the argument.
    #[default]
    Pause,
    /// The call gets the recorded outcome, and the session lists it among its orphaned steps.
    Report,
}

/// Workflows, or a protocol and the code of its roles, or both.
///
/// The cluster validates the settings when the app is deployed.
#[must_use]
pub struct App {
    name: String,
    protocol: Option<PathBuf>,
    /// The paths and texts of the protocol and its imports, if the executable contains them.
    sources: Vec<(String, String)>,
    workflows: Vec<App>,
    /// Keys of the manifest.
    settings: Map<String, Value>,
    environment: Map<String, Value>,
    role_settings: Map<String, Value>,
    schedules: Vec<Value>,
    roles: HashMap<String, Role>,
    on_change: Option<OnChange>,
    inherit_priority: Option<bool>,
    registry: Registry,
    /// The first mistake in the declaration.
    mistake: Option<String>,
}

impl fmt::Debug for App {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("App").field("name", &self.name).finish_non_exhaustive()
    }
}

impl App {
    /// Declares an app. `name` has 1 to 64 letters, digits, `-`, `_` or `.`.
    ///
    /// `protocol` is the Scribble file, which is read when the app is served or deployed. A relative path is looked up in the directory of the
    /// executable and then in those above it, so a file beside `Cargo.toml` is found from `target/debug`. Workers run in
    /// the protocol's directory.
    pub fn new(name: &str, protocol: impl Into<PathBuf>) -> Self {
        App { protocol: Some(protocol.into()), ..App::without_protocol(name) }
    }

    /// Declares an app that has only [workflows](Self::workflow).
    pub fn without_protocol(name: &str) -> Self {
        App {
            name: name.to_owned(),
            protocol: None,
            sources: Vec::new(),
            workflows: Vec::new(),
            settings: Map::new(),
            environment: Map::new(),
            role_settings: Map::new(),
            schedules: Vec::new(),
            roles: HashMap::new(),
            on_change: None,
            inherit_priority: None,
            registry: Registry::default(),
            mistake: None,
        }
    }

    /// Declares a session with one role and no protocol, which is started as `APP.NAME`.
    pub fn workflow<Arguments>(self, name: &str, function: impl RoleFn<Arguments>) -> Self {
        self.add_workflow(App::without_protocol(name).role(name, function))
    }

    /// Like [`workflow`](Self::workflow), and the compiler checks the function against the types that callers use.
    pub fn register<I, O, F, Fut>(mut self, workflow: Workflow<I, O>, function: F) -> Self
    where
        I: Decode,
        O: Encode + 'static,
        F: Fn(Context, I) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<O>> + Send + 'static,
    {
        if let Some(name) = self.local_name(workflow.name()) {
            return self.workflow::<(I,)>(name, function);
        }
        self.mistake.get_or_insert(format!("the workflow `{}` must be called `{}.NAME`", workflow.name(), self.name));
        self
    }

    /// Adds another app as the workflow `APP.NAME`, which shares this app's revision and workers, and inherits the settings that it
    /// lacks. It has a protocol, or one role with its own name. Schedules, variables, state and steps belong on this app.
    pub fn add_workflow(mut self, mut workflow: App) -> Self {
        let name = &workflow.name;
        let is_nested =
            !(workflow.workflows.is_empty() && workflow.schedules.is_empty() && workflow.environment.is_empty());
        let mistake = if self.workflows.iter().any(|other| other.name == *name) {
            Some(format!("the workflow `{name}` is declared twice"))
        } else {
            is_nested.then(|| format!("the workflow `{name}` has workflows, schedules or variables of its own"))
        };
        self.mistake = self.mistake.or(mistake).or(workflow.mistake.take());
        self.workflows.push(workflow);
        self
    }

    /// Declares the code of a role or a family. The first declared role returns the session's result.
    pub fn role<Arguments>(self, name: &str, function: impl RoleFn<Arguments>) -> Self {
        self.role_with(name, function, RoleSettings::default())
    }

    /// Declares the code of a role, with settings.
    pub fn role_with<Arguments>(
        mut self,
        name: &str,
        function: impl RoleFn<Arguments>,
        settings: RoleSettings,
    ) -> Self {
        self.settings.entry("result_role").or_insert_with(|| name.into());
        let role = Role {
            function: Box::new(move |context, input| function.call(context, input)),
            checkpoint_every: settings.checkpoint_every,
            saves_every_round: settings.saves_every_round(),
            is_nondeterministic: settings.is_nondeterministic(),
            may_diverge: settings.is_nondeterministic() || settings.keys.contains_key("on_divergence"),
            pauses_on_change: false,
            inherits_priority: false,
            returns_result: self.roles.is_empty(),
        };
        self.roles.insert(name.to_owned(), role);
        self.declare(name, settings.keys.into())
    }

    /// Declares a role without code. Clients send its messages with [`Handle::signal`](crate::client::Handle::signal).
    pub fn external(self, name: &str) -> Self {
        self.declare(name, json!({"external": true}))
    }

    /// Declares a family of external roles.
    pub fn external_family(self, name: &str, members: u32) -> Self {
        self.declare(name, json!({"external": true, "count": members}))
    }

    /// Shares a value, such as a connection pool, with the [declared steps](crate::StepDef) that have a parameter of the type `&T`.
    /// An app has one value of each type. It is not recorded, and roles cannot read it.
    pub fn state<T: Send + Sync + 'static>(mut self, value: T) -> Self {
        self.mistake = self.mistake.or(self.registry.state.insert(value).err());
        self
    }

    /// Names a function that is passed to [`Step::compensate`](crate::Step::compensate), so that a checkpoint can refer
    /// to it. Only roles that take checkpoints need this.
    pub fn compensation<T, F, Fut>(mut self, name: &str, function: F) -> Self
    where
        T: Decode,
        F: Fn(T) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result> + Send + 'static,
    {
        self.mistake = self.mistake.or(self.registry.insert(name, Undo::new(function)).err());
        self
    }

    /// Like [`compensation`](Self::compensation), for a function that is passed to [`Step::compensate_with`](crate::Step::compensate_with).
    pub fn compensation_with<I, T, F, Fut>(mut self, name: &str, function: F) -> Self
    where
        I: Decode,
        T: Decode,
        F: Fn(I, T) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result> + Send + 'static,
    {
        self.mistake = self.mistake.or(self.registry.insert(name, Undo::with_input(function)).err());
        self
    }

    /// Names a function that is passed to [`Step::lookup`](crate::Step::lookup), so that a rollback can look up an interrupted step, and
    /// then compensate it.
    pub fn step<I, T, F, Fut>(mut self, name: &str, function: F) -> Self
    where
        I: Decode,
        T: Encode + Decode + 'static,
        F: Fn(I) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T>> + Send + 'static,
    {
        self.mistake = self.mistake.or(self.registry.steps.insert(name, Function::new(function)).err());
        self
    }

    /// Starts a session at each tick of the schedule.
    pub fn schedule(mut self, schedule: Schedule) -> Self {
        match schedule.into_manifest(self.schedules.len() + 1) {
            Ok(schedule) => self.schedules.push(schedule),
            Err(error) => self.mistake = self.mistake.or(Some(error.to_string())),
        }
        self
    }

    /// Compiles the protocol in, so that a process can serve it without the file: `&[("shop.scr", include_str!("../shop.scr"))]`.
    ///
    /// The protocol comes first, and then the modules that it imports, by their paths relative to its directory.
    pub fn protocol_sources(self, sources: &[(&str, &str)]) -> Self {
        App { sources: sources.iter().map(|&(path, text)| (path.to_owned(), text.to_owned())).collect(), ..self }
    }

    /// Selects a global protocol of the file, if it has several.
    pub fn global_protocol(self, name: &str) -> Self {
        self.set("global_protocol", name)
    }

    /// Cancels a session that has not finished in this time.
    pub fn timeout(self, timeout: Duration) -> Self {
        self.set("timeout_ms", milliseconds(timeout))
    }

    /// How long finished sessions are kept. Default: 7 days.
    pub fn keep(self, time: Duration) -> Self {
        self.set("keep_ms", milliseconds(time))
    }

    /// Queues further sessions while this many run.
    pub fn max_concurrent(self, sessions: u32) -> Self {
        self.set("max_concurrent", sessions)
    }

    /// Queues further sessions while this many with the same key run.
    pub fn max_concurrent_per_key(self, sessions: u32) -> Self {
        self.set("max_concurrent_per_key", sessions)
    }

    /// Declares a limit for the steps that name it with [`Step::limit`](crate::Step::limit). It holds across all sessions and agents.
    pub fn limit(mut self, name: &str, limit: Limit) -> Self {
        self.registry.has_limits = true;
        let limits = self.settings.entry("limits").or_insert_with(|| json!({}));
        let limit = if limits.get(name).is_some() { Err("is declared twice") } else { limit.into_manifest() };
        match limit {
            Ok(limit) => limits[name] = limit,
            Err(problem) => _ = self.mistake.get_or_insert_with(|| format!("the limit `{name}` {problem}")),
        }
        self
    }

    /// Rejects further starts with [`ErrorKind::QueueFull`] while this many sessions are queued. Default: 100,000.
    pub fn max_queued(self, sessions: u32) -> Self {
        self.set("max_queued", sessions)
    }

    /// How often a role restarts without progress before the session pauses. Default: 7.
    pub fn max_restarts(self, restarts: u32) -> Self {
        self.set("max_restarts", restarts)
    }

    /// Before that pause, restarts the role's row of the recovery table from the stable line, and then all roles.
    pub fn widen(self) -> Self {
        self.set("widen", true)
    }

    /// Answers every failure by restarting all roles from the stable line.
    pub fn all_for_one(self) -> Self {
        self.set("strategy", "all-for-one")
    }

    /// A session that waits this long for a timer or signal leaves its worker. Default: 1 s. Zero: never.
    pub fn evict_after(self, time: Duration) -> Self {
        self.set("evict_after_ms", milliseconds(time))
    }

    /// A worker that cannot stop an instance in this time is killed. Default: 30 s.
    pub fn abort_timeout(self, timeout: Duration) -> Self {
        self.set("abort_timeout_ms", milliseconds(timeout))
    }

    /// A worker whose runtime is blocked for this long is killed. Default: no limit.
    pub fn stall_timeout(self, timeout: Duration) -> Self {
        self.set("stall_timeout_ms", milliseconds(timeout))
    }

    /// How long a step that must not run twice stays with an attached worker that has lost contact. Default: 60 s.
    pub fn takeover(self, time: Duration) -> Self {
        self.set("takeover_ms", milliseconds(time))
    }

    /// Stores each message in the Raft log before it is delivered.
    pub fn durable_messages(self) -> Self {
        self.set("durable_messages", true)
    }

    /// With `false`, step arguments, message payloads and inputs of children stay out of the timeline.
    pub fn record_arguments(self, record: bool) -> Self {
        self.set("record_arguments", record)
    }

    /// Runs a session's roles on several agents: over `"host"`, or over the values of a label such as `"zone"`.
    pub fn spread(self, over: &str) -> Self {
        self.set("spread", over)
    }

    /// What happens if a role does not repeat an effect that a rollback could not undo. Default: [`OnOrphan::Pause`].
    pub fn on_orphan(self, policy: OnOrphan) -> Self {
        self.set("on_orphan", policy)
    }

    /// What happens if a replay makes a recorded call with other arguments. Default: [`OnChange::Pause`].
    pub fn on_change(self, policy: OnChange) -> Self {
        App { on_change: Some(policy), ..self }
    }

    /// Whether a child that a role starts gets its parent's priority, unless the call names one. Default: no.
    pub fn inherit_priority(self, inherits: bool) -> Self {
        App { inherit_priority: Some(inherits), ..self }
    }

    /// After a rollback, how long a new effect waits for other tasks and roles to repeat the kept ones. Default: 5 s.
    pub fn claim_timeout(self, timeout: Duration) -> Self {
        self.set("claim_timeout_ms", milliseconds(timeout))
    }

    /// Lets a role see a step's result before it is durable, which saves commits. Nothing leaves the session until then.
    /// This is the default.
    pub fn pipelined_commit(self) -> Self {
        self.set("commit", "pipelined")
    }

    /// Lets a role see a step's result only once it is durable.
    pub fn sync_commit(self) -> Self {
        self.set("commit", "sync")
    }

    /// How many earlier checkpoints are kept, for repairs and forks. By default the last one is, for repairs only, while it is small.
    pub fn keep_checkpoints(self, checkpoints: u32) -> Self {
        self.set("keep_checkpoints", checkpoints)
    }

    /// Sets an environment variable for the workers.
    pub fn environment(mut self, name: &str, value: &str) -> Self {
        self.environment.insert(name.to_owned(), value.into());
        self
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The `NAME` of `APP.NAME`, if `APP` is this app.
    pub(crate) fn local_name<'a>(&self, workflow: &'a str) -> Option<&'a str> {
        workflow.strip_prefix(&self.name)?.strip_prefix('.')
    }

    /// Fails with the first mistake in the declaration.
    pub(crate) fn check(&self) -> Result<(), Error> {
        self.mistake.as_ref().map_or(Ok(()), |mistake| Err(self.invalid(mistake)))
    }

    pub(crate) fn into_program(self) -> Program {
        let workflows = self.workflows.into_iter().map(|it| (it.name, it.roles, it.on_change, it.inherit_priority));
        let mut hosted = HashMap::new();
        for (workflow, roles, on_change, inherit_priority) in workflows.chain([(String::new(), self.roles, None, None)])
        {
            let pauses_on_change = on_change
                .or(self.on_change)
                .map_or_else(edition::pauses_on_change_by_default, |it| it == OnChange::Pause);
            let inherits_priority = inherit_priority.or(self.inherit_priority).unwrap_or_default();
            for (name, role) in roles {
                hosted
                    .insert(role_key(&workflow, &name), Arc::new(Role { pauses_on_change, inherits_priority, ..role }));
            }
        }
        Program { roles: hosted, registry: self.registry.into() }
    }

    pub(crate) fn with_mocks(mut self, mocks: ApplyMocks) -> Self {
        self.registry.mocks = Some(mocks);
        self
    }

    fn invalid(&self, problem: impl Display) -> Error {
        Error::new(ErrorKind::InvalidApp, format!("app `{}`: {problem}", self.name))
    }

    fn set(mut self, key: &str, value: impl Serialize) -> Self {
        self.settings.insert(key.to_owned(), json!(value));
        self
    }

    fn declare(mut self, role: &str, settings: Value) -> Self {
        if self.role_settings.insert(role.to_owned(), settings).is_some() {
            self.mistake.get_or_insert_with(|| format!("the role `{role}` is declared twice"));
        }
        self
    }
}
