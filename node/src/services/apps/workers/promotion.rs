//! Keeps each app's latest revision at the newest one that has workers. While none has any, the latest stays as it is.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use rekindle_proto::status::RequestError;
use rekindle_statemachine::apps::Apps;
use rekindle_statemachine::apps::attachment::{Mismatch, Service};
use rekindle_statemachine::apps::command::{AppCommand, Refusal};
use rekindle_statemachine::apps::revision::{Policy, RevisionId, RevisionSpec};
use rekindle_statemachine::command::{Command, Rejection, Reply};
use tokio::time::sleep;

use crate::runtime::threads::run_blocking;
use crate::services::cluster::ClusterService;

/// Notices a lost agent, and a registered worker that never connects.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs while this node leads.
pub(crate) async fn run(cluster: &ClusterService) {
    let mut changes = cluster.replica.apps().rollouts.changes.subscribe();
    loop {
        if let Err(error) = update(cluster).await {
            tracing::debug!(%error, "cannot change an app's latest revision");
        }
        let has_workers = !present(cluster).is_empty();
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            () = async { sleep(CHECK_INTERVAL).await }, if has_workers => {}
        }
    }
}

pub(super) async fn update(cluster: &ClusterService) -> Result<(), RequestError> {
    let _turn = cluster.replica.apps().rollouts.promotion.lock().await;
    let services = present(cluster);
    let names: BTreeSet<&str> = services.iter().map(|service| service.app.as_str()).collect();
    let apps = || cluster.replica.state().apps().clone();
    for app in names {
        if let Some(spec) = with_policies(&apps(), app, &services)
            && let Err(error) = propose(cluster, AppCommand::Deploy(Arc::new(spec))).await
        {
            tracing::warn!(app, %error, "cannot register the recovery policies of an app's services");
        }
        if let Some(revision) = successor(&apps(), app, &services) {
            propose(cluster, AppCommand::Promote(revision)).await?;
        }
    }
    Ok(())
}

fn present(cluster: &ClusterService) -> Vec<Arc<Service>> {
    // A worker connects before it stops being expected, so this order misses none.
    let mut services = cluster.replica.apps().rollouts.expected();
    services.extend(cluster.replica.apps().services());
    services
}

/// Commits a command. It is no error if the state has changed meanwhile, because the next round plans again.
pub(super) async fn propose(cluster: &ClusterService, command: AppCommand) -> Result<(), RequestError> {
    let mut replies = cluster.consensus.submit(vec![(None, Command::App(command))]).await?;
    match replies.next().await.transpose()? {
        Some(Reply::Rejected(rejection)) if rejection != Rejection::App(Refusal::Stale) => Err(rejection.into()),
        _ => Ok(()),
    }
}

/// The revisions whose leading service is present, oldest version first. A changed manifest does not make an old version new.
fn led<'a>(apps: &'a Apps, app: &'a str, services: &[Arc<Service>]) -> Vec<(RevisionId, &'a RevisionSpec)> {
    let candidates = apps.promotable(app).map(|(id, revision)| (id, &*revision.spec));
    let mut led: Vec<_> = candidates.filter(|(_, spec)| services.iter().any(|service| service.leads(spec))).collect();
    let version = |spec: &'a RevisionSpec| spec.attached.as_ref().map(|attached| &attached.version);
    led.sort_by_cached_key(|&(_, spec)| {
        apps.revisions_of(app).position(|(_, first)| version(&first.spec) == version(spec))
    });
    led
}

/// The revision that should replace the latest.
fn successor(apps: &Apps, app: &str, services: &[Arc<Service>]) -> Option<RevisionId> {
    let (current, latest) = apps.latest(app)?;
    let led = led(apps, app, services);
    let complete = led.iter().rfind(|(_, revision)| revision.protocols().all(|spec| spec.is_served_by(services)));
    // If every version lacks another service, sessions wait on the newest.
    let chosen = complete.or(led.last().filter(|_| latest.spec.is_attached()));
    chosen.map(|(id, _)| *id).filter(|id| *id != current)
}

/// A new revision with the recovery policies that other services declare for their roles, which the leading service does not know.
fn with_policies(apps: &Apps, app: &str, services: &[Arc<Service>]) -> Option<RevisionSpec> {
    let (_, newest) = led(apps, app, services).pop()?;
    let mut derived = newest.clone();
    for (spec, old) in derived.protocols_mut().into_iter().zip(newest.protocols()) {
        for role in old.roles_with_code() {
            let checks: Vec<_> = services.iter().map(|service| service.check(old, role)).collect();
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
    let derived = (derived != *newest).then(|| run_blocking(|| derived.with_exposures()))?;
    let is_new = apps.revisions_of(app).all(|(_, known)| *known.spec != derived);
    is_new.then_some(derived)
}
