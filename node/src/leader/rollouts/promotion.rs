//! Chooses each app's latest revision, on which new sessions start, as attached workers come and go: it is the newest eligible one that has
//! workers. While none has any, the latest stays as it is.
//!
//! A call of `app.run` replaces only the revision of another call.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use rekindle_model::command::Command;
use rekindle_model::reply::{EntryReply, Refusal, Rejection};
use rekindle_model::revision::attached::{Mismatch, Service};
use rekindle_model::revision::rollout::{DEFAULT_VERSION, Rollout};
use rekindle_model::revision::{Policy, RevisionId, RevisionSpec};
use rekindle_model::session::binding::Binding;
use rekindle_proto::status::RequestError;
use rekindle_state::entry::EntryCommand;
use rekindle_state::tables::Apps;
use rekindle_statemachine::views::outages;
use tokio::time::{Instant, sleep};

use super::borrowing::{self, has_workflow, has_workflows_of};
use crate::leader::handle::ClusterHandle;
use crate::leader::workers::claims;
use crate::runtime::threads::run_blocking;

/// Notices a lost agent, and a registered worker that never connects.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A workflow stays in the latest revision for so long without workers, which may be restarting.
const WORKFLOW_TIMEOUT: Duration = Duration::from_secs(15);

/// Runs while this node leads.
pub(crate) async fn run(cluster: &ClusterHandle) {
    let mut changes = cluster.replica.notifications().rollouts.changes.subscribe();
    cluster.replica.notifications().rollouts.promotion.lock().await.clear();
    loop {
        publish_outages(cluster);
        if let Err(error) = update(cluster).await {
            tracing::debug!(%error, "cannot change an app's latest revision");
        }
        publish_outages(cluster);
        let has_workers = !present(cluster).is_empty();
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            () = async { sleep(CHECK_INTERVAL).await }, if has_workers => {}
        }
    }
}

fn publish_outages(cluster: &ClusterHandle) {
    let hub = cluster.replica.notifications();
    let services = hub.services();
    let outages = outages::outages(cluster.replica.machine().state().apps(), &services);
    hub.set_outages(outages);
}

async fn update(cluster: &ClusterHandle) -> Result<(), RequestError> {
    let mut lacking_since = cluster.replica.notifications().rollouts.promotion.lock().await;
    let mut by_app = BTreeMap::<_, Vec<_>>::new();
    for service in present(cluster) {
        by_app.entry(service.app.clone()).or_default().push(service);
    }
    lacking_since.retain(|app, _| by_app.contains_key(app));
    for (app, services) in &by_app {
        store_rollout(cluster, app, services, None).await?;
        let since = lacking_since.remove(app).unwrap_or_else(Instant::now);
        if promote(cluster, app, services, since.elapsed() < WORKFLOW_TIMEOUT).await? {
            lacking_since.insert(app.clone(), since);
        }
    }
    Ok(())
}

/// Counts a new worker, so that the next session already follows from it.
pub(crate) async fn register(cluster: &ClusterHandle, service: Service) -> Result<(), RequestError> {
    let rollouts = &cluster.replica.notifications().rollouts;
    let _turn = rollouts.promotion.lock().await;
    let mut services = present(cluster);
    services.retain(|other| other.app == service.app);
    let has_others = services.iter().any(|other| other.run.is_none());
    let service = Arc::new(service);
    store_rollout(cluster, &service.app, &services, Some(&service)).await?;
    rollouts.expect(Service::clone(&service));
    services.push(Arc::clone(&service));
    promote(cluster, &service.app, &services, has_others).await?;
    let apps = cluster.replica.machine().state().apps().clone();
    let is_new = |id: &RevisionId| apps.latest(&service.app).is_some_and(|(latest, _)| latest != *id);
    if service.run.is_some()
        && belongs_to_runs(cluster, &apps, &service.app)
        && let Some(own) = revision_of_run(&apps, &service, &services).filter(is_new)
    {
        propose(cluster, Command::Promote(own)).await?;
    }
    Ok(())
}

async fn store_rollout(
    cluster: &ClusterHandle,
    app: &str,
    services: &[Arc<Service>],
    new: Option<&Arc<Service>>,
) -> Result<(), RequestError> {
    let now = cluster.replica.now();
    let apps = cluster.replica.machine().state().apps().clone();
    let stored = apps.rollout(app).cloned().unwrap_or_default();
    let present: Vec<_> = services.iter().chain(new).cloned().collect();
    let mut rollout = stored.clone();
    if !rollout.has_versions() && present.iter().any(|service| service.run.is_none()) {
        // In the state of release 0.4.0, only the revisions record the order.
        for (_, revision) in apps.revisions_of(app).filter(|(_, it)| it.spec.is_attached() && !it.spec.is_from_run()) {
            rollout.add(&Service::of(&revision.spec));
        }
    }
    rollout.observe(&present, now);
    if let Some(new) = new {
        rollout.note_start(new, services);
    }
    rollout.observe_builds(&present, now);
    rollout.observe_machines(&present);
    if rollout != stored {
        propose(cluster, Command::Rollout(app.to_owned(), Box::new(rollout))).await?;
    }
    Ok(())
}

/// Returns whether the latest revision has a workflow without workers. It keeps that only if `is_patient`.
async fn promote(
    cluster: &ClusterHandle,
    app: &str,
    services: &[Arc<Service>],
    is_patient: bool,
) -> Result<bool, RequestError> {
    let grant = |service: &Arc<Service>| Arc::new(claims::granted(&cluster.replica.machine(), service));
    let mut services: Vec<_> = services.iter().map(grant).collect();
    // While a service is down, a release keeps its recovery policies, and waits if it changes that service's machines.
    let expected = cluster.replica.machine().state().apps().rollout(app).map(|it| it.expected_services(app, &services));
    services.extend(expected.unwrap_or_default());
    let services = &services;
    store_policies(cluster, app, services).await;
    let apps = cluster.replica.machine().state().apps().clone();
    let Some((current, latest)) = apps.latest(app) else { return Ok(false) };
    let (runs, mut served): (Vec<_>, Vec<_>) =
        led(&apps, app, services).into_iter().partition(|(_, it)| it.is_from_run());
    served.retain(|(_, spec)| is_eligible(&apps, spec));
    let Some((mut chosen, base)) = successor(&latest.spec, &served, services) else {
        let mut able = runs.iter().filter(|(_, it)| is_complete(it, services)).map(|(id, _)| *id);
        if let Some(run) =
            able.clone().next_back().filter(|_| latest.spec.is_from_run() && able.all(|id| id != current))
        {
            propose(cluster, Command::Promote(run)).await?;
        }
        return Ok(false);
    };
    let mut lenders: Vec<_> = served.iter().map(|(_, spec)| *spec).collect();
    let lacks_workers = latest.spec.is_attached()
        && !latest.spec.is_from_run()
        && latest.spec.protocols().any(|spec| !lenders.iter().any(|lender| has_workflow(lender, &spec.workflow)));
    if lacks_workers && is_patient {
        lenders.insert(0, &latest.spec);
    }
    if let Some(merged) = borrowing::complete(base, &lenders) {
        chosen = deploy(cluster, merged).await.unwrap_or(current);
    }
    if chosen != current {
        propose(cluster, Command::Promote(chosen)).await?;
    }
    Ok(lacks_workers)
}

async fn store_policies(cluster: &ClusterHandle, app: &str, services: &[Arc<Service>]) {
    let apps = cluster.replica.machine().state().apps().clone();
    let served = led(&apps, app, services).into_iter().filter(|(_, it)| !it.is_from_run());
    let (eligible, others): (Vec<_>, Vec<_>) = served.partition(|(_, spec)| is_eligible(&apps, spec));
    let newest = eligible.last().into_iter().chain(others.last()).map(|(id, _)| *id);
    let runs = services.iter().filter(|service| service.run.is_some());
    let bases: BTreeSet<_> = runs.filter_map(|run| revision_of_run(&apps, run, services)).chain(newest).collect();
    for id in bases {
        if let Some(spec) = apps.revision(id).and_then(|base| with_policies(&base.spec, services)) {
            deploy(cluster, spec).await;
        }
    }
}

fn is_eligible(apps: &Apps, spec: &RevisionSpec) -> bool {
    let known = apps.rollout(&spec.app).zip(spec.attached.as_ref());
    known.is_none_or(|(rollout, attached)| rollout.is_eligible(&attached.version, &attached.roles))
}

/// Finds or adds a revision that the leader has derived.
async fn deploy(cluster: &ClusterHandle, spec: RevisionSpec) -> Option<RevisionId> {
    let spec = Arc::new(spec);
    let find = || {
        cluster.replica.machine().state().apps().revisions_of(&spec.app).find(|(_, it)| it.spec == spec).map(|it| it.0)
    };
    let add = async {
        spec.check()?;
        propose(cluster, Command::Deploy(Arc::clone(&spec))).await
    };
    if find().is_none()
        && let Err(error) = add.await
    {
        tracing::warn!(app = spec.app, %error, "cannot combine the manifests of an app's workers");
    }
    find()
}

/// Whether the app's latest revision came from a call of `app.run`. Release 0.4.0 did not record that, and in an embedded
/// cluster a revision without a version counts as such until the app is served.
fn belongs_to_runs(cluster: &ClusterHandle, apps: &Apps, app: &str) -> bool {
    let is_unrecorded = cluster.embedded_workers && !apps.rollout(app).is_some_and(Rollout::has_versions);
    let attached = apps.latest(app).and_then(|(_, latest)| latest.spec.attached.as_ref());
    attached.is_some_and(|it| it.is_from_run || (is_unrecorded && it.version == DEFAULT_VERSION))
}

/// The revision for the sessions of a call; `None` if another service leads.
pub(crate) fn revision_of_run(apps: &Apps, run: &Service, services: &[Arc<Service>]) -> Option<RevisionId> {
    let own = apps.revisions_of(&run.app).filter(|(_, revision)| run.leads(&revision.spec));
    own.max_by_key(|(_, revision)| is_complete(&revision.spec, services)).map(|(id, _)| id)
}

pub(crate) fn is_complete(revision: &RevisionSpec, services: &[Arc<Service>]) -> bool {
    revision.protocols().all(|spec| spec.is_served_by(services))
}

pub(super) fn present(cluster: &ClusterHandle) -> Vec<Arc<Service>> {
    // A worker connects before it stops being expected, so this order misses none.
    let mut services = cluster.replica.notifications().rollouts.expected();
    services.extend(cluster.replica.notifications().services());
    services
}

/// Commits a command. It is no error if the state has changed meanwhile, because the next round plans again.
async fn propose(cluster: &ClusterHandle, command: Command) -> Result<(), RequestError> {
    let mut replies = cluster.consensus.submit(vec![(None, EntryCommand::Engine(command))]).await?;
    match replies.next().await.transpose()? {
        Some(EntryReply::Rejected(rejection)) if rejection != Rejection::Refused(Refusal::Stale) => {
            Err(rejection.into())
        }
        _ => Ok(()),
    }
}

/// The revisions whose leading service is present, oldest version first. A changed manifest does not make an old version new.
pub(crate) fn led<'a>(apps: &'a Apps, app: &'a str, services: &[Arc<Service>]) -> Vec<(RevisionId, &'a RevisionSpec)> {
    let candidates =
        apps.promotable(app).map(|(id, revision)| (id, &*revision.spec)).filter(|(_, spec)| !spec.borrows_workflows());
    let mut led: Vec<_> = candidates.filter(|(_, spec)| services.iter().any(|service| service.leads(spec))).collect();
    let version = |spec: &'a RevisionSpec| spec.attached.as_ref().map(|attached| &attached.version);
    led.sort_by_cached_key(|&(_, spec)| {
        let rank =
            apps.rollout(app).zip(spec.attached.as_ref()).map(|(rollout, it)| rollout.rank(&it.version, &it.roles));
        (rank, apps.revisions_of(app).position(|(_, first)| version(&first.spec) == version(spec)))
    });
    led
}

/// The revision of a service that new sessions should use. A part of a version does not replace all of it.
fn successor<'a>(
    latest: &RevisionSpec,
    led: &[(RevisionId, &'a RevisionSpec)],
    services: &[Arc<Service>],
) -> Option<(RevisionId, &'a RevisionSpec)> {
    let version = |spec: &'a RevisionSpec| spec.attached.as_ref().map(|attached| &attached.version);
    let complete = led.iter().filter(|(_, revision)| is_complete(revision, services));
    let newest = complete.rev().reduce(|newer, older| {
        let has_more = has_workflows_of(older.1, newer.1) && !has_workflows_of(newer.1, older.1);
        if has_more && version(older.1) == version(newer.1) { older } else { newer }
    });
    // If every version lacks another service, sessions wait on the newest.
    newest.or(led.last().filter(|_| latest.is_attached())).copied()
}

/// A new revision with the recovery policies that other services declare for their roles, which the leading service does not know.
pub(crate) fn with_policies(newest: &RevisionSpec, services: &[Arc<Service>]) -> Option<RevisionSpec> {
    let mut derived = newest.clone();
    for (spec, old) in derived.protocols_mut().into_iter().zip(newest.protocols()) {
        for role in old.roles_with_code() {
            let checks: Vec<_> = services.iter().map(|service| Binding::default().check(service, old, role)).collect();
            if checks.iter().any(|check| matches!(check, Ok(()) | Err(Mismatch::Consent(_)))) {
                continue;
            }
            for check in checks {
                if let Err(Mismatch::Policy(policy)) = check {
                    spec.policies.insert(role.to_owned(), policy);
                }
            }
        }
        spec.policies.retain(|_, policy| *policy != Policy::Replay);
    }
    (derived != *newest).then(|| run_blocking(|| derived.with_exposures()))
}
