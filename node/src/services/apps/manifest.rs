//! Turns a deployment request into a revision: reads the manifest, compiles the protocol, and checks that they fit.

use std::collections::BTreeMap;

use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_protocol::image::{Image, RoleId};
use rekindle_protocol::program::Program;
use rekindle_statemachine::apps::limits::BUNDLE_BYTES;
use rekindle_statemachine::apps::payload::Payload;
use rekindle_statemachine::apps::revision::{Code, RevisionSpec, RoleSettings, Schedule, unknown_role};
use rekindle_statemachine::limits::KEEP_MS;
use serde::Deserialize;

use super::schedules::Times;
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
    #[serde(default)]
    durable_messages: bool,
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
    caller.sees(&manifest.name)?;
    if request.bundle.len() > BUNDLE_BYTES {
        let size = request.bundle.len();
        return Err(RequestError::invalid(format!(
            "the code bundle has {size} bytes, and the limit is {BUNDLE_BYTES}"
        )));
    }
    let sources: BTreeMap<String, String> = request.sources.into_iter().collect();
    let protocol = v1::RegisterProtocolRequest {
        sources: sources.into_iter().map(|(path, text)| v1::Source { path, text }).collect(),
        main: manifest.protocol.clone(),
        include: request.include,
        protocol: manifest.global_protocol.clone().unwrap_or_default(),
        ..Default::default()
    };
    let image = cluster.compile(protocol).await?;
    let code =
        if request.bundle.is_empty() { Code::Directory(request.directory) } else { Code::Bundle(request.bundle) };
    manifest.into_spec(image, code).map_err(RequestError::invalid)
}

/// The revision for a manifest whose `protocol` is the compiled `program`. Its workers are never started.
pub fn local_revision(manifest: &str, program: &Program) -> Result<RevisionSpec, String> {
    let manifest: Manifest =
        serde_json::from_str(manifest).map_err(|error| format!("the manifest is not valid: {error}"))?;
    let image = program.compile(manifest.global_protocol.as_deref()).map_err(|report| report.to_string())?;
    manifest.into_spec(image, Code::Directory("/".to_owned()))
}

impl Manifest {
    fn into_spec(self, image: Image, code: Code) -> Result<RevisionSpec, String> {
        let role_id = |name: &String| image.role(name).ok_or_else(|| unknown_role(name, &image.roles).to_string());
        let defaults = || image.roles.iter().map(|name| (name.clone(), RoleManifest::default())).collect();
        let declared: BTreeMap<String, RoleManifest> = self.roles.unwrap_or_else(defaults);
        declared.keys().try_for_each(|name| role_id(name).map(drop))?;
        let settings = |name: &String| match declared.get(name) {
            None => Err(format!("the app does not define role `{name}` of protocol `{}`", image.name)),
            Some(RoleManifest { external: true, .. }) => Ok(RoleSettings::External),
            Some(RoleManifest { hosting: Hosting::Process, .. }) => Ok(RoleSettings::Process),
            Some(role) => Ok(RoleSettings::Shared { processes: role.processes.unwrap_or(1) }),
        };
        let schedule = |schedule: ScheduleManifest| {
            let schedule = Schedule {
                name: schedule.name,
                cron: schedule.cron,
                timezone: schedule.timezone.unwrap_or_else(|| "UTC".to_owned()),
                input: schedule.input.map(|input| Payload::json(input.get())).unwrap_or_default(),
                overlap: schedule.overlap == Overlap::Allow,
            };
            Times::parse(&schedule).map(|_| schedule)
        };
        Ok(RevisionSpec {
            app: self.name,
            roles: image.roles.iter().map(settings).collect::<Result<_, _>>()?,
            result_role: self.result_role.as_ref().map_or(Ok(RoleId(0)), role_id)?,
            code,
            command: self.command,
            environment: self.environment,
            timeout_ms: self.timeout_ms.filter(|ms| *ms > 0),
            keep_ms: self.keep_ms.unwrap_or(KEEP_MS),
            max_concurrent: declared.values().filter_map(|role| role.max_concurrent).chain(self.max_concurrent).min(),
            max_queued: self.max_queued.unwrap_or(100_000),
            max_restarts: self.max_restarts.unwrap_or(7),
            evict_after_ms: Some(self.evict_after_ms.unwrap_or(1_000)).filter(|ms| *ms > 0),
            abort_timeout_ms: self.abort_timeout_ms.unwrap_or(30_000),
            durable_messages: self.durable_messages,
            schedules: self.schedules.into_iter().map(schedule).collect::<Result<_, _>>()?,
            image,
        })
    }
}
