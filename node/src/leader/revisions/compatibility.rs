//! Checks whether sessions can be upgraded to another revision. The leader compares the protocols, and agents replay the journals.
//!
//! The replay runs on an agent because only agents have the app's dependencies, settings and large values.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::{StreamExt, stream};
use rekindle_model::cluster::access::Access;
use rekindle_model::directive::{Assignment, Finding};
use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::revision::{Policy, RevisionId, RevisionSpec};
use rekindle_model::rollback::Rollback;
use rekindle_model::session::lifecycle::Phase;
use rekindle_model::session::{Session, SessionHead};
use rekindle_model::shared::Shared;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_protocol::network::{Network, declared_name};
use rekindle_state::tables::handles::SessionRef;

use super::verdicts::{Prospects, Verdict, count_verdict};
use super::{inputs, machines, sizes};
use crate::access::authorization::Caller;
use crate::leader::handle::ClusterHandle;
use crate::leader::offloading;
use crate::leader::rollouts::releases;
use crate::leader::scheduler::placement::Placement;
use crate::runtime::threads::run_blocking;

/// The error reason for a rejected upgrade.
pub(crate) const INCOMPATIBLE: &str = "INCOMPATIBLE";
pub(crate) const OTHER_SERVICES: &str = "other services have the code of some of its roles";
const CANDIDATE_HINT: &str = "`rekindle worker --check --role ROLE` replays them with the workers of those services";
/// Maximum number of sessions that one check replays concurrently.
const CONCURRENT_TRIALS: usize = 128;
/// A reply lists at most this many sessions of each kind; the rest are only counted.
const LISTED_SESSIONS: usize = 1_000;

/// Checks the unfinished sessions of an app against a revision that is not deployed.
pub(crate) async fn check_revision(
    cluster: &ClusterHandle,
    caller: &Caller,
    spec: RevisionSpec,
) -> Result<v1::DeployCheckReply, RequestError> {
    spec.check()?;
    cluster.consensus.read_barrier().await?;
    let target = (temporary_id(), Arc::new(spec));
    let app = &target.1.app;
    let latest = cluster.replica.machine().state().apps().latest(app).map(|(_, latest)| latest.clone());
    let mut reply =
        report(cluster, (app, &caller.access()?), |session, spec| check(cluster, session, spec, &target)).await?;
    if let Some(latest) = latest.filter(|latest| latest.spec.is_attached()) {
        let machines = machines::compiled(cluster, &target.1).await?;
        (reply.affected_roles, reply.unaffected_roles) = machines::changes(&latest.spec, &machines);
        if latest.spec.has_several_services() {
            let services = cluster.replica.notifications().services();
            reply.services =
                releases::needed(&cluster.replica.machine(), (app, &machines), &BTreeSet::new(), &services);
        }
    }
    Ok(reply)
}

/// The id of a revision that exists only for a check. The top bit avoids collisions with deployed ones, whose ids are log indexes.
pub(crate) fn temporary_id() -> RevisionId {
    RevisionId(rand::random::<u64>() | (1 << 63))
}

/// Checks each unfinished session of an app that a caller may see, newest first. `check` gets the spec that the session follows.
pub(crate) async fn report<F: Future<Output = Result<Verdict, RequestError>>>(
    cluster: &ClusterHandle,
    (app, access): (&str, &Access),
    check: impl Fn(SessionRef, Arc<RevisionSpec>) -> F,
) -> Result<v1::DeployCheckReply, RequestError> {
    let apps = cluster.replica.machine().state().apps().clone();
    let sessions: Vec<(Generation, String)> = run_blocking(move || {
        let is_own = |session: &&SessionHead| {
            let spec = apps.spec_of(session);
            spec.app == app && access.covers_app_session((&spec.app, &spec.workflow), &session.id.0)
        };
        apps.sessions().filter(is_own).map(|session| (session.generation, session.id.0.clone())).collect()
    });
    let check = &check;
    let checks = stream::iter(sessions).map(|(generation, id)| async move {
        let verdict = match offloading::read(cluster, generation).await {
            Ok(Some((session, revision))) => Some(check(session, revision.spec).await?),
            Ok(None) => None,
            Err(error) => Some(Finding::Unchecked(error.to_string()).into()),
        };
        Ok::<_, RequestError>((id, verdict))
    });
    let mut verdicts = checks.buffered(CONCURRENT_TRIALS);
    let mut reply = v1::DeployCheckReply { app: app.to_owned(), ..Default::default() };
    while let Some((id, verdict)) = verdicts.next().await.transpose()? {
        // A session that has finished during the check needs no verdict.
        if let Some(verdict) = verdict {
            count_verdict(&mut reply, id, verdict, LISTED_SESSIONS);
        }
    }
    Ok(reply)
}

async fn check(
    cluster: &ClusterHandle,
    session: SessionRef,
    spec: Arc<RevisionSpec>,
    (revision, target): &(RevisionId, Arc<RevisionSpec>),
) -> Result<Verdict, RequestError> {
    let (session, spec) = (&*session, &*spec);
    let prospects = match prospects(cluster, session, (spec, target)).await {
        Err(error @ RequestError::Rejected(_)) => return Ok(Finding::Differs(error.to_string()).into()),
        prospects => {
            prospects?.with_old_code(session.binding.is_served(spec, &cluster.replica.notifications().services()))
        }
    };
    // If a running session has no loop head at which to switch revisions, it is checked as if it were paused first.
    let verdict = match prospects.at_loop().filter(|_| session.host().is_some()) {
        _ if spec.has_several_services() => prospects.untried(&format!("{OTHER_SERVICES}; hint: {CANDIDATE_HINT}")),
        Some(at_loop) => at_loop,
        None => decide(cluster, session, (*revision, target), prospects).await?,
    };
    Ok(verdict)
}

/// The ways in which a session of `spec` may move to the revision `target`.
pub(crate) async fn prospects(
    cluster: &ClusterHandle,
    session: &Session,
    (spec, target): (&RevisionSpec, &Arc<RevisionSpec>),
) -> Result<Prospects, RequestError> {
    let (current, workflow) = (session.network(spec), target.successor(session)?);
    let compile = |off| sizes::with_patches_off(cluster, workflow, sizes::kept(workflow, current), off);
    let change = cluster.changes.between(current, workflow, compile).await?;
    Ok(Prospects::new(change, session, (spec, workflow)))
}

/// Runs the trials that the verdict needs.
pub(crate) async fn decide(
    cluster: &ClusterHandle,
    session: &Session,
    target: (RevisionId, &Arc<RevisionSpec>),
    mut prospects: Prospects,
) -> Result<Verdict, RequestError> {
    while let Some(candidate) = prospects.candidate() {
        let copy = candidate.moved.as_ref().unwrap_or(session);
        let finding = replay(cluster, (copy, None), target, candidate.network.clone()).await?;
        if let Some(verdict) = prospects.judge(finding) {
            return Ok(verdict);
        }
    }
    Ok(prospects.last_resort())
}

pub(crate) fn is_paused_by_replay(session: &Session) -> bool {
    session.lifecycle.phase == Phase::Paused
        && Assignment::from(session).journals.iter().any(|it| it.failures.is_violation)
}

/// Rejects the move of a session to a revision that cannot replay its journals, after a `rewind` if given.
///
/// Returns what the client has to be warned of.
pub(crate) async fn check_move(
    cluster: &ClusterHandle,
    (session, rewind): (&Session, Option<&Rollback>),
    revision: RevisionId,
    network: Shared<Network>,
) -> Result<v1::AppControlReply, RequestError> {
    let Some(target) = cluster.replica.machine().state().apps().revision(revision).cloned() else {
        return Ok(<_>::default());
    };
    let upgraded = session.with_binding(session.binding.without_versions());
    reply(&session.id, target.number, replay(cluster, (&upgraded, rewind), (revision, &target.spec), network).await?)
}

/// The answer to a client that moves a session with this finding to the revision with this number.
pub(crate) fn reply(id: &SessionId, number: u64, finding: Finding) -> Result<v1::AppControlReply, RequestError> {
    let reply = v1::AppControlReply::default();
    match finding {
        Finding::Compatible | Finding::Rehearsed(_) => Ok(reply),
        Finding::Changed(reason) => {
            Ok(v1::AppControlReply { warning: format!("has a changed request: {reason}"), ..reply })
        }
        Finding::Unverified(reason) => {
            Ok(v1::AppControlReply { warning: format!("has unchecked calls: {reason}"), ..reply })
        }
        Finding::Unchecked(unchecked) => Ok(v1::AppControlReply { unchecked, ..reply }),
        Finding::Differs(reason) => Err(RequestError::Unfit {
            reason: INCOMPATIBLE,
            message: format!(
                "session `{id}` cannot move to revision {number}: {reason}\n\
                 hint: let it finish on its version, or deploy code that repeats its past; --force upgrades it anyway"
            ),
        }),
    }
}

/// The finding for every session of a workflow that no trial can judge.
pub(crate) fn unreplayable(workflow: &RevisionSpec) -> Option<Finding> {
    let reason = "it has a role with `deterministic=False`, which cannot be replayed";
    workflow
        .policies
        .values()
        .any(|policy| *policy == Policy::Checkpoint)
        .then(|| Finding::Unchecked(reason.to_owned()))
}

pub(crate) async fn replay(
    cluster: &ClusterHandle,
    (session, rewind): (&Session, Option<&Rollback>),
    (revision, target): (RevisionId, &Arc<RevisionSpec>),
    network: Shared<Network>,
) -> Result<Finding, RequestError> {
    let (apps, level) = {
        let machine = cluster.replica.machine();
        (machine.state().apps().clone(), machine.state().level())
    };
    let is_new = session.placement.epoch.0 == 0;
    let has_other_types = apps.revision(session.revision).is_some_and(|it| it.spec.schemas != target.schemas);
    let fields = has_other_types.then(|| inputs::unread_fields(&apps, session)).flatten();
    let unchecked = |reason: &str| Ok(if is_new { Finding::Compatible } else { Finding::Unchecked(reason.to_owned()) });
    let retry = |what: &'static str| RequestError::Overloaded { what: what.into() };
    if is_new && (fields.is_none() || network.roles.len() != session.past.roles.len()) {
        return Ok(Finding::Compatible);
    }
    let workflow = target.successor(session)?;
    if workflow.roles.iter().any(|role| !role.resources.is_empty() || !role.labels.is_empty()) {
        return unchecked("its roles need resources or labels, which a replay does not reserve");
    }
    // A role that resumes at its checkpoint may still reach the step whose result it has to decode.
    let has_result = rewind.and_then(|it| it.terms.as_ref()).is_some_and(|terms| terms.supply.is_some());
    if let Some(finding) = unreplayable(workflow).filter(|_| !has_result) {
        return Ok(if is_new { Finding::Compatible } else { finding });
    }
    let services = cluster.replica.notifications().services_for_trials();
    // A move or a repair of the other services needs no replay of one that is down.
    let outages = cluster.replica.notifications().outages();
    let is_kept = |old: &SessionHead| outages.are_kept((apps.spec_of(old), &old.binding), (workflow, &session.binding));
    let is_down = |role| outages.includes(&workflow.app, declared_name(network.role_name(role)));
    let cuts_down_role = rewind.is_some_and(|it| it.cuts.iter().any(|cut| is_down(cut.role)));
    let may_skip =
        !cuts_down_role && !workflow.has_candidate() && apps.session(session.generation).is_some_and(is_kept);
    let outages = if may_skip { outages } else { Arc::default() };
    let host = {
        let (hosts, machine) = (cluster.replica.notifications().hosts(), cluster.replica.machine());
        if machine.state().agents().next().is_none() {
            return unchecked("the cluster has no agent to replay it");
        }
        if !outages.allow(workflow, &session.binding, &services) {
            let has_worker = |role: &str| services.iter().any(|it| session.binding.admits(it, workflow, role));
            let absent: Vec<&str> = workflow.roles_with_code().filter(|role| !has_worker(role)).collect();
            return unchecked(&format!(
                "the version has no attached workers of `{}` to replay it",
                absent.join("`, `")
            ));
        }
        Placement::new(&machine, hosts).despite(outages).choose(&session.id, workflow, &session.binding)
    };
    let mut assignment = Assignment { revision, network: Some(network), ..Assignment::at_level(session, level) };
    assignment.rewind(rewind.unwrap_or(&Rollback::default()));
    if let Some(fields) = fields {
        inputs::note_fields(assignment.rollbacks.get_or_insert_default(), session.past.roles.len(), &fields);
    }
    let finding = host.and_then(|host| cluster.replica.notifications().try_session(&host, target, assignment));
    let finding = finding
        .ok_or_else(|| retry("no agent is available to replay the session; --force upgrades it without that"))?;
    finding.await.map_err(|_| retry("the agent stopped replaying the session"))
}
