//! Turns a deployment request into a revision: reads the manifest, compiles the protocol, and checks that they fit.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::cluster::limits::KEEP_MS;
use rekindle_model::cluster::workers::{ProcessLimits, Secret};
use rekindle_model::interactions::permits::Limit;
use rekindle_model::revision::roles::{self, ProtocolSource, RoleSettings};
use rekindle_model::revision::{Code, DEFAULT_EVICT_AFTER_MS, Policy, RevisionSpec, Schedule, unknown_role};
use rekindle_model::shared::Shared;
use rekindle_model::values::payload::Payload;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_protocol::network::Network;
use rekindle_protocol::program::load;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::sizes::{self, Sizes};
use crate::access::authorization::Caller;
use crate::leader::handle::{ClusterHandle, CompiledNetwork};
use crate::leader::schedules::times::Times;

/// The keys that describe one protocol. Workflows do not inherit them.
const PROTOCOL_KEYS: [&str; 6] =
    ["protocol", "protocol_text", "module_paths", "global_protocol", "roles", "result_role"];
/// The keys that apply to the app as a whole.
const APP_KEYS: [&str; 4] = ["schedules", "max_concurrent", "env_files", "build"];

const MAX_CLAIM_TIMEOUT_MS: u64 = 24 * 3_600_000;
const MAX_TAKEOVER_MS: u64 = 24 * 3_600_000;
const MAX_KEPT_CHECKPOINTS: u32 = 1_024;

/// See `agent/wire/README.md`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Manifest {
    name: String,
    /// Absent for a workflow with one role, and for an app that has only workflows.
    protocol: Option<String>,
    /// The text of `protocol`, if that is a source file of the app.
    protocol_text: Option<String>,
    /// The directories in which imported modules are looked up.
    #[serde(default)]
    module_paths: Vec<String>,
    global_protocol: Option<String>,
    #[serde(default)]
    command: Vec<String>,
    #[serde(default)]
    environment: BTreeMap<String, String>,
    roles: Option<BTreeMap<String, RoleManifest>>,
    result_role: Option<String>,
    timeout_ms: Option<u64>,
    keep_ms: Option<u64>,
    max_concurrent: Option<u64>,
    max_concurrent_per_key: Option<u64>,
    #[serde(default)]
    limits: BTreeMap<String, Limit>,
    max_queued: Option<u64>,
    max_restarts: Option<u32>,
    #[serde(default)]
    widen: bool,
    strategy: Option<Strategy>,
    evict_after_ms: Option<u64>,
    abort_timeout_ms: Option<u64>,
    stall_timeout_ms: Option<u64>,
    #[serde(default)]
    durable_messages: bool,
    spread: Option<String>,
    record_arguments: Option<bool>,
    on_orphan: Option<OnOrphan>,
    claim_timeout_ms: Option<u64>,
    takeover_ms: Option<u64>,
    keep_checkpoints: Option<u32>,
    commit: Option<Commit>,
    #[serde(default)]
    env_files: Vec<String>,
    #[serde(default)]
    build: String,
    #[serde(default)]
    schedules: Vec<ScheduleManifest>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RoleManifest {
    external: bool,
    hosting: Hosting,
    processes: Option<u16>,
    max_concurrent: Option<u64>,
    count: Option<u16>,
    checkpoint_interval_ms: Option<u64>,
    standby: u16,
    replicas: Option<u16>,
    restart_every_ms: Option<u64>,
    restart_every_sessions: Option<u64>,
    restart_above_bytes: Option<u64>,
    relies_on: Vec<String>,
    command: Vec<String>,
    image: Option<String>,
    resources: BTreeMap<String, u32>,
    labels: BTreeSet<String>,
    deterministic: Option<bool>,
    on_divergence: OnDivergence,
    accept_rollback: bool,
    memory_bytes: Option<u64>,
    cpu_thousandths: Option<u64>,
    max_processes: Option<u64>,
    open_files: Option<u64>,
    secrets: BTreeMap<String, SecretManifest>,
}

/// Untagged, so that an error does not quote a value that was written in place of its source.
#[derive(Deserialize)]
#[serde(untagged, deny_unknown_fields, expecting = "a secret must name its source, as `env` or `file`")]
enum SecretManifest {
    File { file: String },
    Variable { env: String },
}

impl From<SecretManifest> for Secret {
    fn from(secret: SecretManifest) -> Self {
        match secret {
            SecretManifest::File { file } => Secret::File(file),
            SecretManifest::Variable { env } => Secret::Variable(env),
        }
    }
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum OnDivergence {
    #[default]
    Pause,
    Rollback,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Commit {
    Sync,
    Pipelined,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Strategy {
    Protocol,
    AllForOne,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum OnOrphan {
    Pause,
    Report,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Hosting {
    #[default]
    Shared,
    Process,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ScheduleManifest {
    name: String,
    cron: String,
    timezone: Option<String>,
    input: Option<Box<RawValue>>,
    #[serde(default)]
    overlap: Overlap,
    max_late_ms: Option<u64>,
    workflow: Option<String>,
}

#[derive(Default, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Overlap {
    #[default]
    Skip,
    Allow,
}

/// The roles that a manifest has to define. The others belong to other services, and get the default settings.
#[derive(Clone, Copy)]
pub(crate) enum Coverage<'a> {
    Whole,
    Roles(&'a BTreeSet<String>),
}

/// The version of the code in a request to deploy. A directory has none, because its content may change.
pub(crate) fn version(request: &v1::DeployRequest) -> String {
    if request.version.is_empty() && !request.bundle.is_empty() {
        return digest_name(&request.bundle);
    }
    request.version.clone()
}

/// The name of code that has no version.
pub(crate) fn digest_name(code: &[u8]) -> String {
    format!("code-{}", &blake3::hash(code).to_hex()[..12])
}

pub(crate) async fn revision(
    cluster: &ClusterHandle,
    caller: &Caller,
    request: v1::DeployRequest,
    coverage: Coverage<'_>,
) -> Result<RevisionSpec, RequestError> {
    with_sources(cluster, caller, request, coverage).await.map(without_needless_sources)
}

/// A revision stores a protocol's source only if sessions need it compiled with other sizes or patches.
fn without_needless_sources(mut revision: RevisionSpec) -> RevisionSpec {
    for spec in revision.protocols_mut() {
        if spec.network.families.is_empty() && spec.network.patches.is_empty() {
            spec.source = ProtocolSource::default();
        }
    }
    revision
}

pub(crate) async fn with_sources(
    cluster: &ClusterHandle,
    caller: &Caller,
    request: v1::DeployRequest,
    coverage: Coverage<'_>,
) -> Result<RevisionSpec, RequestError> {
    let parts = Parts::parse(&request.manifest).map_err(RequestError::invalid)?;
    caller.check_app_access(&parts.app.name)?;
    let files: BTreeMap<_, _> = request.sources.into_iter().collect();
    let mut protocols = Vec::new();
    for manifest in parts.manifests() {
        protocols.push(match manifest.source(&request.include, files.clone()) {
            Some(source) => {
                let roles = (manifest.sizes(), manifest.external(), manifest.declared());
                Some((source.clone(), sizes::compile_variant(cluster, source, roles, BTreeSet::new()).await?))
            }
            None => None,
        });
    }
    let code =
        if request.bundle.is_empty() { Code::Directory(request.directory) } else { Code::Bundle(request.bundle) };
    let mut spec = parts.into_spec(protocols, code, coverage).map_err(RequestError::invalid)?;
    spec.apps = caller.access()?.apps;
    spec.sessions = caller.access()?.sessions;
    Ok(spec)
}

/// Like [`revision`], but keeps the sources, from which a check derives the patch to write. If several services share the app, the manifest
/// may be that of any one.
pub(crate) async fn for_check(
    cluster: &ClusterHandle,
    caller: &Caller,
    request: v1::DeployRequest,
) -> Result<RevisionSpec, RequestError> {
    let app = Parts::parse(&request.manifest).map_err(RequestError::invalid)?.app.name;
    let is_shared = cluster
        .replica
        .machine()
        .state()
        .apps()
        .latest(&app)
        .is_some_and(|(_, latest)| latest.spec.has_several_services());
    let required = BTreeSet::new();
    with_sources(cluster, caller, request, if is_shared { Coverage::Roles(&required) } else { Coverage::Whole }).await
}

/// A manifest, and a complete one for each of its workflows.
struct Parts {
    app: Manifest,
    workflows: Vec<(String, Manifest)>,
}

impl Parts {
    fn parse(text: &str) -> Result<Self, String> {
        type Keys = BTreeMap<String, Box<RawValue>>;
        let invalid = |error: serde_json::Error| format!("the manifest is not valid: {error}");
        let read = |keys: &Keys| serde_json::to_string(keys).and_then(|text| serde_json::from_str::<Manifest>(&text));
        let mut keys: Keys = serde_json::from_str(text).map_err(invalid)?;
        let workflows = keys.remove("workflows").map(|it| serde_json::from_str(it.get())).transpose();
        let mut workflows: BTreeMap<String, Keys> = workflows.map_err(invalid)?.unwrap_or_default();
        if workflows.contains_key("") {
            return Err("a workflow needs a name".to_owned());
        }
        if workflows.is_empty() {
            let app = read(&keys).map_err(invalid)?;
            app.protocol.as_ref().ok_or("the manifest is not valid: it has neither `protocol` nor `workflows`")?;
            return Ok(Parts { app, workflows: Vec::new() });
        }
        let own: Keys = PROTOCOL_KEYS.iter().filter_map(|key| keys.remove_entry(*key)).collect();
        let app = read(&keys).map_err(invalid)?;
        keys.retain(|key, _| !APP_KEYS.contains(&key.as_str()));
        let has_protocol = own.get("protocol").is_some_and(|path| path.get() != "null");
        workflows.extend(has_protocol.then(|| (String::new(), own)));
        let complete = |(name, own): (String, Keys)| {
            if let Some(key) =
                ["name", "schedules", "command", "environment", "limits"].iter().find(|it| own.contains_key(**it))
            {
                return Err(format!("workflow `{name}` cannot set `{key}`, which belongs to the app"));
            }
            Ok((name, read(&keys.clone().into_iter().chain(own).collect()).map_err(invalid)?))
        };
        Ok(Parts { app, workflows: workflows.into_iter().map(complete).collect::<Result<_, _>>()? })
    }

    fn manifests(&self) -> impl Iterator<Item = &Manifest> {
        std::iter::once(&self.app).chain(self.workflows.iter().map(|(_, manifest)| manifest))
    }

    /// `protocols` has an entry for each of [`Parts::manifests`].
    fn into_spec(
        self,
        protocols: Vec<Option<(ProtocolSource, CompiledNetwork)>>,
        code: Code,
        coverage: Coverage<'_>,
    ) -> Result<RevisionSpec, String> {
        let without_protocol = |name: &str, roles: &[&str]| {
            let network = Shared::new(Network::without_messages(name, roles));
            let roles = roles.iter().map(|role| (*role).to_owned()).collect();
            (ProtocolSource::default(), CompiledNetwork { network, roles, external: Vec::new(), defaulted: Vec::new() })
        };
        let mut protocols = protocols.into_iter();
        let scheduled = self.app.schedules.iter().filter_map(|it| Some((it.name.clone(), it.workflow.clone()?)));
        let scheduled = scheduled.collect();
        let (source, compiled) = protocols.next().flatten().unwrap_or_else(|| without_protocol("", &[]));
        let mut app = self.app.into_spec(source, compiled, code, coverage)?;
        (app.scheduled, app.has_prompts) = (scheduled, app.network.has_prompts());
        for ((name, manifest), protocol) in self.workflows.into_iter().zip(protocols) {
            let is_plain = protocol.is_none();
            let (source, compiled) = protocol.unwrap_or_else(|| without_protocol(&name, &[&name]));
            let mut spec = manifest.into_spec(source, compiled, Code::Directory("/".to_owned()), coverage)?;
            (spec.is_plain, spec.has_prompts) = (is_plain, spec.network.has_prompts());
            if name.is_empty() {
                app.max_concurrent = app.max_concurrent.into_iter().chain(spec.max_concurrent).min();
            }
            app.add_workflow(name, spec);
        }
        Ok(app)
    }
}

impl RoleManifest {
    fn policy(&self) -> Policy {
        match (self.deterministic, self.on_divergence) {
            (Some(false), _) => Policy::Checkpoint,
            (_, OnDivergence::Rollback) => Policy::ReplayOrRollBack,
            (_, OnDivergence::Pause) => Policy::Replay,
        }
    }

    fn into_settings(self, name: &str) -> RoleSettings {
        let hosting = match self.hosting {
            _ if self.external => roles::Hosting::External,
            // The devices of a process are chosen when it starts.
            Hosting::Shared if !self.resources.is_empty() => roles::Hosting::Process,
            Hosting::Process => roles::Hosting::Process,
            Hosting::Shared => roles::Hosting::Shared { processes: self.processes },
        };
        RoleSettings {
            name: name.to_owned(),
            hosting,
            checkpoint_interval_ms: self.checkpoint_interval_ms,
            standby: self.standby,
            replicas: self.replicas,
            restart_every_ms: self.restart_every_ms,
            restart_every_sessions: self.restart_every_sessions,
            restart_above_bytes: self.restart_above_bytes,
            relies_on: self.relies_on,
            accepts_rollback: self.accept_rollback,
            command: self.command,
            image: self.image,
            resources: self.resources,
            labels: self.labels,
            limits: ProcessLimits {
                memory_bytes: self.memory_bytes,
                open_files: self.open_files,
                cpu_thousandths: self.cpu_thousandths,
                processes: self.max_processes,
            },
            secrets: self.secrets.into_iter().map(|(name, secret)| (name, secret.into())).collect(),
        }
    }
}

/// Builds a revision whose workers are never started. `read` returns the text of a protocol file, given its path.
pub fn local_revision(manifest: &str, read: impl Fn(&str) -> Option<String>) -> Result<RevisionSpec, String> {
    service_revision(manifest, &BTreeSet::new(), read).map(without_needless_sources)
}

/// Like [`local_revision`], for the check of a service that has only these roles. None stands for the whole app.
pub fn service_revision(
    manifest: &str,
    roles: &BTreeSet<String>,
    read: impl Fn(&str) -> Option<String>,
) -> Result<RevisionSpec, String> {
    compile_locally(manifest, if roles.is_empty() { Coverage::Whole } else { Coverage::Roles(roles) }, read)
}

/// Like [`local_revision`], but the manifest may leave out any role.
pub fn partial_revision(manifest: &str, read: impl Fn(&str) -> Option<String>) -> Result<RevisionSpec, String> {
    compile_locally(manifest, Coverage::Roles(&BTreeSet::new()), read).map(without_needless_sources)
}

fn compile_locally(
    manifest: &str,
    coverage: Coverage<'_>,
    read: impl Fn(&str) -> Option<String>,
) -> Result<RevisionSpec, String> {
    let parts = Parts::parse(manifest)?;
    let compile = |manifest: &Manifest| {
        let Some(mut source) = manifest.source(&[], BTreeMap::new()) else { return Ok(None) };
        let program =
            load(&source.main, &source.include, &mut |path| source.files.get(path).cloned().or_else(|| read(path)))?;
        source.files = program.sources().iter().map(|file| (file.path.clone(), file.text.clone())).collect();
        let program = program.with_external(manifest.external());
        let (name, declared) = (source.global_protocol.as_deref(), manifest.declared());
        sizes::compile_declared(&program, name, &manifest.sizes(), declared.as_deref()).map(|it| Some((source, it)))
    };
    let protocols = parts.manifests().map(compile).collect::<Result<_, _>>().map_err(|report| report.to_string())?;
    parts.into_spec(protocols, Code::Directory("/".to_owned()), coverage)
}

impl Manifest {
    fn source(&self, include: &[String], mut files: BTreeMap<String, String>) -> Option<ProtocolSource> {
        let main = self.protocol.clone()?;
        files.extend(self.protocol_text.clone().map(|text| (main.clone(), text)));
        let global_protocol = self.global_protocol.clone().filter(|name| !name.is_empty());
        Some(ProtocolSource { main, include: [include, &self.module_paths].concat(), files, global_protocol })
    }

    fn external(&self) -> Vec<String> {
        self.roles.iter().flatten().filter(|(_, role)| role.external).map(|(name, _)| name.clone()).collect()
    }

    /// `None` stands for all roles of the protocol.
    fn declared(&self) -> Option<Vec<String>> {
        self.roles.as_ref().map(|roles| roles.keys().cloned().collect())
    }

    fn sizes(&self) -> Sizes {
        self.roles.iter().flatten().filter_map(|(name, role)| Some((name.clone(), role.count?))).collect()
    }

    fn into_spec(
        self,
        source: ProtocolSource,
        compiled: CompiledNetwork,
        code: Code,
        coverage: Coverage<'_>,
    ) -> Result<RevisionSpec, String> {
        if self.takeover_ms.is_some_and(|ms| !(1..=MAX_TAKEOVER_MS).contains(&ms)) {
            return Err("`takeover` must be positive, and at most one day".to_owned());
        }
        if self.claim_timeout_ms > Some(MAX_CLAIM_TIMEOUT_MS) {
            return Err("`claim_timeout` must be at most one day".to_owned());
        }
        if self.keep_checkpoints > Some(MAX_KEPT_CHECKPOINTS) {
            return Err(format!("`keep_checkpoints` must be at most {MAX_KEPT_CHECKPOINTS}"));
        }
        let CompiledNetwork { network, roles, external, defaulted } = compiled;
        let names: Vec<&str> = roles.iter().map(String::as_str).collect();
        let with_code = roles.iter().filter(|name| !external.contains(name));
        let defaults = || with_code.map(|name| (name.clone(), RoleManifest::default())).collect();
        let mut declared: BTreeMap<String, RoleManifest> = self.roles.unwrap_or_else(defaults);
        for name in external {
            let role =
                declared.entry(name.clone()).or_insert(RoleManifest { external: true, ..RoleManifest::default() });
            if !role.external {
                return Err(format!(
                    "the app has code for role `{name}`, which protocol `{}` declares external\n\
                     hint: remove the code, or `external` from the protocol",
                    network.name
                ));
            }
        }
        if let Some(unknown) = declared.keys().find(|name| !names.contains(&name.as_str())) {
            return Err(unknown_role(unknown, &names).to_string());
        }
        let max_concurrent = declared.values().filter_map(|role| role.max_concurrent).chain(self.max_concurrent).min();
        let policies = declared.iter().map(|(name, role)| (name.clone(), role.policy()));
        let policies = policies.filter(|(_, policy)| *policy != Policy::Replay).collect();
        let settings = |name: &&str| match declared.remove(*name) {
            None if matches!(coverage, Coverage::Roles(own) if !own.contains(*name)) => {
                Ok(RoleManifest::default().into_settings(name))
            }
            None => Err(format!(
                "the app does not define role `{name}` of protocol `{}`\n\
                 hint: give it code, or write `role {name} external` in the protocol if clients send its messages",
                network.name
            )),
            Some(role) => Ok(role.into_settings(name)),
        };
        let schedule = |schedule: ScheduleManifest| {
            let schedule = Schedule {
                name: schedule.name,
                cron: schedule.cron,
                timezone: schedule.timezone.unwrap_or_else(|| "UTC".to_owned()),
                input: schedule.input.map_or_default(|input| Payload::json(input.get())),
                overlap: schedule.overlap == Overlap::Allow,
                max_late_ms: schedule.max_late_ms,
            };
            Times::check(schedule)
        };
        Ok(RevisionSpec {
            app: self.name,
            roles: names.iter().map(settings).collect::<Result<_, _>>()?,
            result_role: self.result_role.or_else(|| names.first().map(|name| (*name).to_owned())).unwrap_or_default(),
            code,
            command: self.command,
            environment: self.environment,
            timeout_ms: self.timeout_ms.filter(|ms| *ms > 0),
            keep_ms: self.keep_ms.unwrap_or(KEEP_MS),
            max_concurrent,
            max_queued: self.max_queued.unwrap_or(100_000),
            max_restarts: self.max_restarts.unwrap_or(7),
            widens: self.widen,
            restarts_all: self.strategy == Some(Strategy::AllForOne),
            evict_after_ms: Some(self.evict_after_ms.unwrap_or(DEFAULT_EVICT_AFTER_MS)).filter(|ms| *ms > 0),
            abort_timeout_ms: self.abort_timeout_ms.unwrap_or(30_000),
            durable_messages: self.durable_messages,
            spread: self.spread,
            schedules: self.schedules.into_iter().map(schedule).collect::<Result<_, _>>()?,
            source,
            needs_sizes: defaulted,
            network,
            max_concurrent_per_key: self.max_concurrent_per_key,
            limits: self.limits,
            env_files: self.env_files,
            build: self.build,
            policies,
            stall_timeout_ms: self.stall_timeout_ms.filter(|ms| *ms > 0),
            omits_arguments: self.record_arguments == Some(false),
            pauses_on_orphan: self.on_orphan == Some(OnOrphan::Pause),
            claim_timeout_ms: self.claim_timeout_ms,
            takeover_ms: self.takeover_ms,
            is_pipelined: self.commit == Some(Commit::Pipelined),
            kept_checkpoints: self.keep_checkpoints.unwrap_or(0),
            keeps_no_checkpoints: self.keep_checkpoints == Some(0),
            ..RevisionSpec::default()
        })
    }
}
