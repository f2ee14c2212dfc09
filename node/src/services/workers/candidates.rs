//! Checks the release of one service. Its new code attaches as a *candidate*, and replays the sessions with the other services' workers.
//!
//! Invariants
//! * a candidate registers no version or revision, and counts as no worker of its app;
//! * it runs roles only in temporary copies of revisions, which reserve those roles for it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rekindle_model::directive::Finding;
use rekindle_model::revision::attached::{CandidateId, Service};
use rekindle_model::revision::{RevisionId, RevisionSpec};
use rekindle_model::session::Session;
use rekindle_model::session::binding::Binding;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_state::tables::Apps;
use rekindle_state::tables::handles::SessionRef;
use tokio::time::timeout;

use super::registration;
use crate::access::authorization::Caller;
use crate::leader::handle::ClusterHandle;
use crate::leader::revisions::verdicts::Verdict;
use crate::leader::revisions::{compatibility, machines};
use crate::leader::rollouts::{borrowing, promotion, releases};

const VERDICT_TIMEOUT: Duration = Duration::from_mins(5);

/// A revision's copy for trials, with its temporary id.
type Target = (RevisionId, Arc<RevisionSpec>);

pub(crate) async fn register(
    cluster: &ClusterHandle,
    caller: &Caller,
    request: v1::CandidateRequest,
) -> Result<v1::RegisterCandidateReply, RequestError> {
    let candidate = Some(CandidateId(request.nonce));
    let own = revision(cluster, caller, request).await?;
    let registration = registration::encode(&Service { candidate, ..Service::of(&own) }, 0)?;
    let mut agents = registration::agents(cluster, &caller.access()?, &own.app).agents;
    let workers = cluster.replica.notifications().workers();
    agents.sort_by_key(|agent| {
        Reverse(workers.iter().filter(|(host, it)| host.agent.0 == agent.name && it.service.app == own.app).count())
    });
    Ok(v1::RegisterCandidateReply { app: own.app, registration, agents })
}

pub(crate) async fn check(
    cluster: &ClusterHandle,
    caller: &Caller,
    request: v1::CandidateRequest,
) -> Result<v1::DeployCheckReply, RequestError> {
    let id = CandidateId(request.nonce);
    let own = revision(cluster, caller, request).await?;
    cluster.consensus.read_barrier().await?;
    let apps = cluster.replica.machine().state().apps().clone();
    let release = Release::plan(cluster, &apps, id, own).await?;
    let app = &release.service.app;
    let verdict = |session, spec| release.verdict(cluster, session, spec);
    let mut reply = compatibility::report(cluster, (app, &caller.access()?), verdict).await?;

    let (services, target) = (cluster.replica.notifications().services(), machines::stored(&release.next.1));
    if let Some((_, latest)) = apps.latest(app).filter(|(_, latest)| latest.spec.is_attached()) {
        (reply.affected_roles, reply.unaffected_roles) = machines::changes(&latest.spec, &target);
    }
    reply.services = releases::needed(&cluster.replica.machine(), (app, &target), &release.service.roles, &services);
    if let Some(leader) = &release.awaited_leader {
        reply.services.retain(|service| !service.roles.contains(leader));
        reply.services.extend(releases::awaited(app, leader, &services));
    }
    Ok(reply)
}

/// The revision that the candidate's own manifest describes, under a version that no worker has.
async fn revision(
    cluster: &ClusterHandle,
    caller: &Caller,
    request: v1::CandidateRequest,
) -> Result<RevisionSpec, RequestError> {
    let v1::CandidateRequest { revision, roles, nonce } = request;
    if roles.is_empty() {
        return Err(RequestError::invalid("a candidate has to name its roles"));
    }
    let worker =
        v1::RegisterWorkerRequest { revision, roles, version: format!("candidate-{nonce:x}"), run: 0, code: 0 };
    registration::revision(cluster, caller, worker, true).await
}

/// What would happen if the candidate replaced the workers of its service.
struct Release {
    service: Service,
    leads: bool,
    /// The services at the candidate's agent, with the candidate.
    neighbours: Arc<[Arc<Service>]>,
    /// The running versions of the candidate's service.
    replaced: Vec<Arc<Service>>,
    /// The app's attached revisions. A session stays on its own if the candidate and the other services can run that.
    current: BTreeMap<RevisionId, Target>,
    /// The revision to which the other sessions would move.
    next: Target,
    /// The leading role, if its service has yet to register that revision. The candidate's own manifest then stands in for it.
    awaited_leader: Option<String>,
}

impl Release {
    async fn plan(
        cluster: &ClusterHandle,
        apps: &Apps,
        id: CandidateId,
        own: RevisionSpec,
    ) -> Result<Self, RequestError> {
        let mut offers = cluster.replica.notifications().hosts().into_iter().filter_map(|offer| offer.services);
        let neighbours = offers
            .find(|services| services.iter().any(|service| service.candidate == Some(id)))
            .ok_or_else(|| RequestError::Overloaded { what: "the candidate is not attached to an agent".into() })?;
        let service = Service::of(&own);
        let is_other = |other: &Arc<Service>| other.roles.is_empty() || other.roles.is_disjoint(&service.roles);
        let (mut services, mut replaced): (Vec<_>, Vec<_>) =
            cluster.replica.notifications().services().into_iter().partition(is_other);
        replaced.retain(|other| other.app == service.app);
        services.push(Arc::new(service.clone()));
        // The service's old workers stand in for those of its roles that the candidate leaves out, unless the release drops one.
        let mut dropped: BTreeSet<String> = replaced.iter().flat_map(|other| other.roles.clone()).collect();
        dropped.retain(|role| releases::protocol_roles(&own).all(|kept| kept != role));
        let stays = |other: &&Arc<Service>| !replaced.contains(other) || other.roles.is_disjoint(&dropped);
        let neighbours = neighbours.iter().filter(stays).cloned().collect();

        let latest = apps.latest(&own.app).map(|(_, latest)| &*latest.spec);
        let leader = registration::leading_role(latest.unwrap_or(&own)).unwrap_or_default().to_owned();
        let leads = service.has_role(&leader);
        let known = if leads { None } else { revision_with(cluster, apps, &own, &services).await? };
        let known = known.filter(|spec| releases::protocol_roles(spec).all(|role| !dropped.contains(role)));
        let awaited_leader = (!leads && known.is_none()).then_some(leader);
        let next = known.unwrap_or(own);
        let next = promotion::with_policies(&next, &services).unwrap_or(next);
        let copy = |spec: RevisionSpec| (compatibility::temporary_id(), Arc::new(reserved(spec, id, &service, leads)));
        let attached = apps.revisions_of(&service.app).filter(|(_, revision)| revision.spec.is_attached());
        let current = attached.map(|(id, revision)| (id, copy(RevisionSpec::clone(&revision.spec)))).collect();
        let next = copy(next);
        Ok(Release { service, leads, neighbours, replaced, current, next, awaited_leader })
    }

    async fn verdict(
        &self,
        cluster: &ClusterHandle,
        session: SessionRef,
        spec: Arc<RevisionSpec>,
    ) -> Result<Verdict, RequestError> {
        let overdue = || format!("its replay did not finish within {} s", VERDICT_TIMEOUT.as_secs());
        let verdict = match timeout(VERDICT_TIMEOUT, self.decide(cluster, &session, &spec)).await {
            Ok(Err(error @ RequestError::Rejected(_))) => Finding::Differs(error.to_string()).into(),
            Ok(verdict) => verdict?,
            // The role that hangs may be another service's.
            Err(_) => Finding::Unchecked(overdue()).into(),
        };
        Ok(verdict)
    }

    async fn decide(
        &self,
        cluster: &ClusterHandle,
        session: &Session,
        own: &RevisionSpec,
    ) -> Result<Verdict, RequestError> {
        let has_part = |(_, spec): &&Target| spec.workflow(&session.workflow).is_some_and(|it| it.has_candidate());
        let is_served = |(_, spec): &&Target| {
            spec.workflow(&session.workflow).is_some_and(|it| self.binding(session, it).is_served(it, &self.neighbours))
        };
        let current = self.current.get(&session.revision).filter(has_part);
        if !self.leads && current.is_none() && !has_part(&&self.next) {
            // The service has no role in this session, before or after its release.
            return Ok(Finding::Compatible.into());
        }
        let staying = current.filter(is_served);
        let (revision, target) = staying.unwrap_or(&self.next);
        let workflow = target.successor(session)?;
        let rebound = session.with_binding(self.binding(session, workflow));
        let prospects = compatibility::prospects(cluster, &rebound, (own, target)).await?.with_old_code(false);
        let obstacles = match self.awaited_leader.as_ref().filter(|_| staying.is_none()) {
            Some(leader) => vec![format!("the service of the leading role `{leader}` needs this protocol")],
            None => releases::obstacles(workflow, &rebound.binding, &self.neighbours, "this protocol"),
        };
        if obstacles.is_empty() {
            return compatibility::decide(cluster, &rebound, (*revision, target), prospects).await;
        }
        let reason = obstacles.join("; ");
        if prospects.candidate().is_some() {
            let is_changed = machines::stored(own) != machines::stored(workflow);
            let fits = if is_changed { "it fits the new protocol, but cannot be replayed yet: " } else { "" };
            return Ok(prospects.untried(&format!("{fits}{reason}")));
        }
        let is_own = |role: &str| {
            self.service.has_role(role) || self.leads && workflow.roles_with_code().all(|other| other != role)
        };
        if self.makes_whole_change(own, workflow) || prospects.concerns(is_own) {
            return Ok(prospects.last_resort());
        }
        // Until all services agree, a copy of the protocol may be outdated where it concerns only the roles of others.
        let misfit = prospects.obstacle();
        Ok(Finding::Unchecked(format!("{reason}; it cannot move unless this copy is outdated: {misfit}")).into())
    }

    /// Whether the service runs the protocol `from` and brings the protocol `to`, in the machines of every role.
    fn makes_whole_change(&self, from: &RevisionSpec, to: &RevisionSpec) -> bool {
        let has_copy = |service: &Service, spec: &RevisionSpec| {
            spec.attached.as_ref().is_some_and(|it| it.machines.values().all(|it| service.machines.contains_key(it)))
        };
        has_copy(&self.service, to) && self.replaced.iter().any(|service| has_copy(service, from))
    }

    /// The session's binding, without what the release would end.
    fn binding(&self, session: &Session, spec: &RevisionSpec) -> Binding {
        let mut binding = session.binding.without_versions();
        binding
            .pin
            .take_if(|pin| spec.roles_with_code().any(|it| spec.candidate_for(it).is_some() && pin.covers(spec, it)));
        let mut versions = session.binding.versions.clone();
        versions.retain(|role, version| {
            self.neighbours.iter().any(|service| service.version == *version && binding.admits(service, spec, role))
        });
        Binding { versions, ..binding }
    }
}

/// The revision in which a service that does not lead would run its roles. `None` if the leading service has to register one first.
async fn revision_with(
    cluster: &ClusterHandle,
    apps: &Apps,
    own: &RevisionSpec,
    services: &[Arc<Service>],
) -> Result<Option<RevisionSpec>, RequestError> {
    let Some((_, latest)) = apps.latest(&own.app) else { return Ok(None) };
    let service = Service::of(own);
    let has_service = |revision: &RevisionSpec| {
        let is_shared = |spec: &RevisionSpec| {
            spec.roles_with_code().any(|role| service.has_role(role) && spec.version_of(role).is_none())
        };
        revision.protocols().any(is_shared) && registration::has_machines(revision, &service)
    };
    let led = promotion::led(apps, &own.app, services).into_iter().map(|(_, spec)| spec);
    let known: Vec<&RevisionSpec> = [&*latest.spec].into_iter().chain(led).filter(|spec| has_service(spec)).collect();
    let complete = known.iter().rfind(|spec| promotion::is_complete(spec, services));
    if let Some(spec) = complete.or(known.last()) {
        return Ok(Some(RevisionSpec::clone(spec)));
    }
    if registration::is_known(apps, &service) {
        return Ok(None);
    }
    let derived = registration::with_protocols(cluster, borrowing::base_of(apps, &latest.spec), own).await?;
    Ok(derived.filter(has_service))
}

/// A revision in which only the candidate runs its service's roles. The workflows without a protocol belong to the leading service.
fn reserved(mut revision: RevisionSpec, id: CandidateId, service: &Service, leads: bool) -> RevisionSpec {
    for spec in revision.protocols_mut() {
        let is_own = |role: &&str| if spec.is_plain { leads } else { service.has_role(role) };
        let roles: BTreeSet<String> = spec.roles_with_code().filter(is_own).map(str::to_owned).collect();
        if let Some(attached) = spec.attached.as_mut().filter(|_| !roles.is_empty()) {
            attached.candidate = Some((id, roles));
        }
    }
    revision
}
