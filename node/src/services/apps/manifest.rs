//! Turns a deployment request into a revision: reads the manifest, compiles the protocol, and checks that they fit.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_protocol::program::Program;
use rekindle_statemachine::apps::extensions::RevisionExtension;
use rekindle_statemachine::apps::payload::Payload;
use rekindle_statemachine::apps::revision::{Code, RevisionSpec, Schedule, unknown_role};
use rekindle_statemachine::apps::roles::{self, ProtocolSource, RoleSettings};
use rekindle_statemachine::apps::rollback::Policy;
use rekindle_statemachine::limits::KEEP_MS;
use serde::Deserialize;

use super::schedules::Times;
use super::sizes::{self, Compiled, Sizes};
use crate::services::authorization::Caller;
use crate::services::cluster::ClusterService;

/// See `docs/reference/worker-protocol-2.md`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Manifest {
    name: String,
    protocol: String,
    global_protocol: Option<String>,
    command: Vec<String>,
    #[serde(default)]
    environment: BTreeMap<String, String>,
    roles: Option<BTreeMap<String, RoleManifest>>,
    result_role: Option<String>,
    timeout_ms: Option<u64>,
    keep_ms: Option<u64>,
    max_concurrent: Option<u64>,
    max_queued: Option<u64>,
    max_restarts: Option<u32>,
    evict_after_ms: Option<u64>,
    abort_timeout_ms: Option<u64>,
    stall_timeout_ms: Option<u64>,
    #[serde(default)]
    durable_messages: bool,
    spread: Option<String>,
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
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum OnDivergence {
    #[default]
    Pause,
    Rollback,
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
    input: Option<Box<serde_json::value::RawValue>>,
    #[serde(default)]
    overlap: Overlap,
}

#[derive(Default, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Overlap {
    #[default]
    Skip,
    Allow,
}

pub(super) async fn revision(
    cluster: &ClusterService,
    caller: &Caller,
    request: v1::DeployRequest,
) -> Result<RevisionSpec, RequestError> {
    let manifest: Manifest = serde_json::from_str(&request.manifest)
        .map_err(|error| RequestError::invalid(format!("the manifest is not valid: {error}")))?;
    // A token that is limited to some sessions deploys only apps with that prefix.
    caller.check_session_access(&manifest.name)?;
    let source = ProtocolSource {
        main: manifest.protocol.clone(),
        include: request.include,
        files: request.sources.into_iter().collect(),
        global_protocol: manifest.global_protocol.clone().filter(|name| !name.is_empty()),
    };
    let compiled = sizes::compile_in_pool(cluster, source.clone(), manifest.sizes()).await?;
    let code =
        if request.bundle.is_empty() { Code::Directory(request.directory) } else { Code::Bundle(request.bundle) };
    manifest.into_spec(source, compiled, code).map_err(RequestError::invalid)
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
            command: self.command,
            image: self.image,
            resources: self.resources,
            labels: self.labels,
        }
    }
}

/// The revision for a manifest whose `protocol` is the compiled `program`. Its workers are never started.
pub fn local_revision(manifest: &str, program: &Program) -> Result<RevisionSpec, String> {
    let manifest: Manifest =
        serde_json::from_str(manifest).map_err(|error| format!("the manifest is not valid: {error}"))?;
    let compiled = sizes::compile(program, manifest.global_protocol.as_deref(), &manifest.sizes());
    let source = ProtocolSource {
        main: program.sources().first().map(|main| main.path.clone()).unwrap_or_default(),
        include: Vec::new(),
        files: program.sources().iter().map(|file| (file.path.clone(), file.text.clone())).collect(),
        global_protocol: manifest.global_protocol.clone(),
    };
    manifest.into_spec(source, compiled.map_err(|report| report.to_string())?, Code::Directory("/".to_owned()))
}

impl Manifest {
    fn sizes(&self) -> Sizes {
        self.roles.iter().flatten().filter_map(|(name, role)| Some((name.clone(), role.count?))).collect()
    }

    fn into_spec(self, source: ProtocolSource, compiled: Compiled, code: Code) -> Result<RevisionSpec, String> {
        let Compiled { network, defaulted } = compiled;
        let names = network.declared();
        let defaults = || names.iter().map(|name| ((*name).to_owned(), RoleManifest::default())).collect();
        let mut declared: BTreeMap<String, RoleManifest> = self.roles.unwrap_or_else(defaults);
        if let Some(unknown) = declared.keys().find(|name| !names.contains(&name.as_str())) {
            return Err(unknown_role(unknown, &names).to_string());
        }
        let max_concurrent = declared.values().filter_map(|role| role.max_concurrent).chain(self.max_concurrent).min();
        let policies = declared.iter().map(|(name, role)| (name.clone(), role.policy()));
        let policies = policies.filter(|(_, policy)| *policy != Policy::Replay).collect();
        let settings = |name: &&str| match declared.remove(*name) {
            None => Err(format!(
                "the app does not define role `{name}` of protocol `{}`\n\
                 hint: give it code, or declare it as external if clients send its messages",
                network.name
            )),
            Some(role) => Ok(role.into_settings(name)),
        };
        let schedule = |schedule: ScheduleManifest| {
            let schedule = Schedule {
                name: schedule.name,
                cron: schedule.cron,
                timezone: schedule.timezone.unwrap_or_else(|| "UTC".to_owned()),
                input: schedule.input.map(|input| Payload::json(input.get())).unwrap_or_default(),
                overlap: schedule.overlap == Overlap::Allow,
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
            evict_after_ms: Some(self.evict_after_ms.unwrap_or(1_000)).filter(|ms| *ms > 0),
            abort_timeout_ms: self.abort_timeout_ms.unwrap_or(30_000),
            durable_messages: self.durable_messages,
            spread: self.spread,
            schedules: self.schedules.into_iter().map(schedule).collect::<Result<_, _>>()?,
            source: if network.families.is_empty() { ProtocolSource::default() } else { source },
            needs_sizes: defaulted,
            network,
            extension: RevisionExtension { policies, stall_timeout_ms: self.stall_timeout_ms.filter(|ms| *ms > 0) },
        })
    }
}
