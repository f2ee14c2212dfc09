//! Registers the manifest of an attached worker, and tells it which agents to connect to.

use std::collections::BTreeSet;
use std::sync::Arc;

use rekindle_model::cluster::access::Access;
use rekindle_model::cluster::leases::Duty;
use rekindle_model::command::Command;
use rekindle_model::reply::Reply;
use rekindle_model::revision::attached::{RunId, Service};
use rekindle_model::revision::rollout::DEFAULT_VERSION;
use rekindle_model::revision::{RevisionSpec, unknown_role};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_state::tables::Apps;

use crate::access::authorization::{Caller, serving_refusal};
use crate::leader::handle::ClusterHandle;
use crate::leader::revisions::manifest::{self, Coverage};
use crate::leader::revisions::{machines, sizes};
use crate::leader::rollouts::releases::protocol_roles;
use crate::leader::rollouts::{borrowing, promotion, standings};
use crate::leader::schedules;
use crate::leader::workers::claims::{MAX_REGISTRATION_BYTES, Registration};
use crate::leader::workers::status;
use crate::runtime::threads::run_blocking;
use crate::services::sessions::interface;

/// Each worker holds a connection to this many agents at most.
const MAX_AGENTS: usize = 8;

pub(crate) async fn register<F: Future<Output = Result<Reply, RequestError>>>(
    cluster: &ClusterHandle,
    caller: &Caller,
    request: v1::RegisterWorkerRequest,
    commit: impl FnOnce(Command) -> F,
) -> Result<v1::RegisterWorkerReply, RequestError> {
    let run = (request.run != 0).then_some(RunId(request.run));
    let is_unnamed = run.is_none() && ["", DEFAULT_VERSION].contains(&request.version.as_str());
    let code = (is_unnamed && request.code != 0).then(|| manifest::digest_name(&request.code.to_le_bytes()));
    let own = revision(cluster, caller, request, false).await?;
    let own = if run.is_some() { own.into_run() } else { own };
    let service = Service { run, limits: own.limits.clone(), code: code.unwrap_or_default(), ..Service::of(&own) };
    let warnings =
        own.schedules.iter().filter_map(schedules::times::warning).chain(ignored_option(cluster, &own)).collect();
    let mut reply =
        v1::RegisterWorkerReply { app: own.app.clone(), warnings, is_run: run.is_some(), ..Default::default() };
    encode(&service, u64::MAX)?;

    cluster.consensus.read_barrier().await?;
    let apps = cluster.replica.machine().state().apps().clone();
    let latest = apps.latest(&own.app).map(|(_, latest)| &*latest.spec);
    let leads =
        service.roles.is_empty() || leading_role(latest.unwrap_or(&own)).is_some_and(|role| service.has_role(role));
    reply.warnings.extend(latest.filter(|_| !leads || run.is_some()).and_then(|it| overridden_limit(it, &service)));
    if leads && run.is_none() {
        check_deployed(&apps, &service)?;
    }
    let spec = match latest {
        _ if leads => Some(own),
        Some(latest) if !is_known(&apps, &service) && (run.is_none() || latest.is_from_run()) => {
            with_protocols(cluster, borrowing::base_of(&apps, latest), &own).await?
        }
        _ => None,
    };
    if let Some(spec) = spec
        && let Reply::Deployed { revision, created } = commit(Command::Deploy(Arc::new(spec))).await?
    {
        (reply.revision, reply.created) = (revision, created);
    }
    reply.registration = encode(&service, reply.revision)?;
    promotion::register(cluster, service.clone()).await?;
    reply
        .warnings
        .extend(standings::restriction(cluster.replica.machine().state().apps(), &service).filter(|_| run.is_none()));
    Ok(reply)
}

/// Refuses a worker that would take the new sessions of uploaded code, unless an operator has given its version a share.
fn check_deployed(apps: &Apps, service: &Service) -> Result<(), RequestError> {
    let app = &service.app;
    let is_deployed = apps.latest(app).is_some_and(|(_, latest)| !latest.spec.is_attached());
    let canary = apps.rollout(app).and_then(|rollout| rollout.canary(&service.roles));
    // A version from before the deployment still has its own sessions.
    let is_earlier = apps.revisions_of(app).any(|(_, revision)| service.leads(&revision.spec));
    if !is_deployed || is_earlier || canary.is_some_and(|(version, _)| version.name == service.version) {
        return Ok(());
    }
    Err(RequestError::invalid(format!(
        "app `{app}` is deployed, so this process may not serve it\n\
         hint: to start sessions, use a client; to move the app into your own processes, run \
         `rekindle app release {app} VERSION --share 0`, serve it with that version, and release it"
    )))
}

fn overridden_limit(latest: &RevisionSpec, service: &Service) -> Option<String> {
    let mut declared = service.limits.iter().filter(|_| !latest.is_from_run());
    let (name, _) = declared.find(|(name, limit)| latest.limits.get(*name).is_some_and(|other| other != *limit))?;
    Some(format!(
        "app `{}`: its leading service declares the limit `{name}` with other values, which apply",
        latest.app
    ))
}

/// An embedded cluster sets its workers no deadline, so that they can stop at a breakpoint.
fn ignored_option(cluster: &ClusterHandle, revision: &RevisionSpec) -> Option<String> {
    let is_ignored = cluster.embedded_workers && revision.protocols().any(|spec| spec.stall_timeout_ms.is_some());
    is_ignored.then(|| format!("app `{}`: `stall_timeout` has no effect on an embedded cluster", revision.app))
}

/// The revision that the worker's own manifest describes. A check `keeps_sources`, from which it derives the patch to write.
pub(super) async fn revision(
    cluster: &ClusterHandle,
    caller: &Caller,
    request: v1::RegisterWorkerRequest,
    keeps_sources: bool,
) -> Result<RevisionSpec, RequestError> {
    let roles: BTreeSet<String> = request.roles.into_iter().collect();
    let mut deployment = request.revision.unwrap_or_default();
    if !deployment.bundle.is_empty() {
        return Err(RequestError::invalid("a worker registers no code"));
    }
    "/".clone_into(&mut deployment.directory);
    let schemas = std::mem::take(&mut deployment.schemas);
    let coverage = if roles.is_empty() { Coverage::Whole } else { Coverage::Roles(&roles) };
    let mut spec = if keeps_sources {
        manifest::with_sources(cluster, caller, deployment, coverage).await?
    } else {
        manifest::revision(cluster, caller, deployment, coverage).await?
    };
    let access = caller.access()?;
    if let Some(message) = serving_refusal(&access, &spec.app, &roles) {
        return Err(RequestError::Forbidden { message });
    }
    let known: Vec<&str> = protocol_roles(&spec).collect();
    match roles.iter().find(|role| !known.contains(&role.as_str())) {
        Some(_) if known.is_empty() => return Err(RequestError::invalid("`roles` needs an app with a protocol")),
        Some(role) => return Err(unknown_role(role, &known).into()),
        None => {}
    }
    interface::attach(&mut spec, schemas)?;
    // The other services of the app may hold worker tokens, even if this one does not.
    spec.confines_children = access.worker.is_some() || !(roles.is_empty() || caller.is_anonymous());
    let version = if request.version.is_empty() { DEFAULT_VERSION } else { &request.version };
    let mut spec = run_blocking(|| spec.into_attached(version, &roles));
    spec.check()?;
    for protocol in spec.protocols_mut() {
        protocol.attached.get_or_insert_default().machines = machines::of(cluster, protocol).await?;
    }
    Ok(spec)
}

/// The role whose service registers the app's revisions.
pub(super) fn leading_role(revision: &RevisionSpec) -> Option<&str> {
    protocol_roles(revision).next()
}

/// Whether a stored revision has the machines of a service that does not lead. Its workers then register no other, because they may be
/// replicas of an old version.
pub(super) fn is_known(apps: &Apps, service: &Service) -> bool {
    apps.revisions_of(&service.app).any(|(_, revision)| has_machines(&revision.spec, service))
}

/// Whether the service's roles have the same machines in this revision.
pub(super) fn has_machines(revision: &RevisionSpec, service: &Service) -> bool {
    let machines = revision.protocols().flat_map(|spec| &spec.attached).flat_map(|attached| &attached.machines);
    revision.is_attached()
        && machines
            .filter(|(role, _)| service.has_role(role))
            .all(|(_, machine)| service.machines.contains_key(machine))
}

/// `latest` with those protocols of another service that leave the leading service's machines as they are; `None` if there are none.
pub(super) async fn with_protocols(
    cluster: &ClusterHandle,
    latest: &RevisionSpec,
    other: &RevisionSpec,
) -> Result<Option<RevisionSpec>, RequestError> {
    let mut derived = latest.clone();
    for spec in derived.protocols_mut() {
        let Some(theirs) = other.protocols().find(|theirs| theirs.workflow == spec.workflow) else { continue };
        let Some((old, new)) = spec.attached.as_ref().zip(theirs.attached.as_ref()) else { continue };
        let mut machines = new.machines.clone();
        machines.retain(|role, _| old.machines.contains_key(role));
        let fits = |(role, old): (&String, &u64)| {
            machines.get(role).is_some_and(|new| new == old || spec.version_of(role).is_none())
        };
        let has_same_roles = theirs.roles.iter().map(|role| &role.name).eq(spec.roles.iter().map(|role| &role.name));
        if !has_same_roles || !old.machines.iter().all(fits) {
            continue;
        }
        spec.network = sizes::network(cluster, theirs, &[spec.network.sizes()]).await?;
        spec.source = theirs.source.clone();
        spec.has_prompts = spec.network.has_prompts();
        spec.attached.get_or_insert_default().machines = machines;
    }
    Ok((derived != *latest).then(|| run_blocking(|| derived.with_exposures())))
}

pub(super) fn encode(service: &Service, revision: u64) -> Result<String, RequestError> {
    let text = serde_json::to_string(&Registration { service: service.clone(), revision }).ok();
    text.filter(|text| text.len() <= MAX_REGISTRATION_BYTES)
        .ok_or_else(|| RequestError::invalid("the app's workflows have too many roles for one worker; split the app"))
}

/// Chooses by rendezvous hashing, so that all services of an app meet, and few connections change when an agent does.
pub(crate) fn agents(cluster: &ClusterHandle, access: &Access, app: &str) -> v1::LocateAgentsReply {
    let mut warning = status::stranded_warning(&cluster.replica, access, app);
    let services = cluster.replica.notifications().services();
    let now = cluster.replica.now();
    let offers = cluster.replica.notifications().hosts();
    let machine = cluster.replica.machine();
    if warning.is_empty() {
        warning = standings::overlap_warning(machine.state().apps(), app, &services, now).unwrap_or_default();
    }
    let open = offers
        .iter()
        .filter(|offer| machine.holds_lease(&offer.host) && machine.state().duty(&offer.host.agent) == Duty::Open);
    let mut agents: Vec<_> = open.filter_map(|offer| machine.state().agent(&offer.host.agent)).collect();
    agents.sort_by_cached_key(|agent| {
        (!agent.traits.serves(None), *blake3::hash(format!("{app}/{}", agent.id).as_bytes()).as_bytes())
    });
    let chosen = agents.into_iter().take(MAX_AGENTS);
    v1::LocateAgentsReply {
        warning,
        agents: chosen
            .map(|agent| v1::WorkerAgent { name: agent.id.0.clone(), address: agent.address.clone() })
            .collect(),
    }
}
