//! Plans a rewind or a fork from a session's journals, and proposes it.

use std::collections::BTreeMap;
use std::sync::Arc;

use rekindle_proto::convert::{request, rollbacks as convert};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_protocol::network::Network;
use rekindle_statemachine::apps::command::{AppCommand, AppReply, Refusal};
use rekindle_statemachine::apps::limits::SAVED_BYTES;
use rekindle_statemachine::apps::revision::{RevisionId, RevisionSpec};
use rekindle_statemachine::apps::rollback::rewind::{Rewind, RewindRequest};
use rekindle_statemachine::apps::saved::{Restore, Saved};
use rekindle_statemachine::apps::summary::Summary;
use rekindle_statemachine::ids::SessionId;
use rekindle_statemachine::shared::Shared;

use super::lookup::{self, Found};
use super::snapshots;
use crate::runtime::threads::run_blocking;
use crate::services::apps::AppsService;
use crate::services::apps::revisions::{compatibility, sizes};
use crate::services::authorization::Caller;
use crate::services::cluster::ClusterService;

/// The revision on which the session or its fork continues.
struct Continuation {
    revision: RevisionId,
    spec: Arc<RevisionSpec>,
    /// The protocol compiled for the latest revision; set only if the request asks for an upgrade.
    network: Option<Shared<Network>>,
}

pub(crate) async fn rewind(
    service: &AppsService,
    caller: &Caller,
    request: v1::AppRewindRequest,
) -> Result<v1::AppRewindReply, RequestError> {
    let (cluster, id, is_fork) = (&*service.cluster, SessionId(request.id.clone()), !request.fork_as.is_empty());
    cluster.consensus.read_barrier().await?;
    let found = lookup::find(cluster, &id, None).await?;
    if found.unfinished().is_none() && !is_fork {
        return Err(RequestError::invalid(format!(
            "session `{id}` has finished, so it cannot be rewound\nhint: `rekindle session fork` continues it under a new id"
        )));
    }
    let (summary, saved) = (found.summary(), journals(cluster, &found).await?);
    let given = |text: &'_ String| Some(text.clone()).filter(|text| !text.is_empty());
    let target = saved.target(given(&request.role).as_deref(), given(&request.step).as_deref())?;
    if target.is_none() && !is_fork {
        return Err(RequestError::invalid(format!(
            "the last step of session `{id}` has not failed: name a step or a role"
        )));
    }
    let Continuation { revision, spec, network } = continuation(cluster, &summary, &saved, request.upgrade).await?;
    let is_moved = found.unfinished().is_none_or(|session| session.revision != revision);
    let upgrade = network.filter(|_| is_moved && !is_fork).map(|network| (revision, network));
    let is_running = !is_fork && upgrade.is_none() && found.unfinished().is_some_and(|it| it.host().is_some());
    let rewind = Rewind { number: 1, target, is_fork, upgrade };
    let plan = run_blocking(|| saved.plan(&spec, &rewind, is_running, cluster.replica.state().app_time()))?;
    let roles: Vec<_> = saved.network.roles.iter().map(|it| (it.name.as_str(), spec.is_external(&it.name))).collect();
    let mut reply = v1::AppRewindReply { plan: Some(convert::rollback(&plan, &roles)), ..Default::default() };
    if let Some(session) = found.unfinished().filter(|_| rewind.upgrade.is_some() && !request.force) {
        let network = saved.network.clone();
        reply.unchecked = compatibility::check_move(cluster, (session, &plan.cuts), revision, network).await?;
    }
    if is_fork {
        caller.check_session_access(&request.fork_as)?;
    }
    match (request.dry_run, is_fork) {
        (true, _) => {}
        (false, true) => {
            let restore = forked(SessionId(request.fork_as), revision, summary, saved, rewind);
            reply.created = fork(service, caller, restore).await? == AppReply::Started { created: true };
        }
        (false, false) => {
            let command = AppCommand::Rewind(Box::new(RewindRequest { id, rewind }));
            service.commit(caller, Some(request::request_id(&request.request_id)?), command).await?;
        }
    }
    Ok(reply)
}

async fn journals(cluster: &ClusterService, found: &Found) -> Result<Saved, RequestError> {
    if let Found::Unfinished(session, revision) = found {
        return Ok(run_blocking(|| Saved::copy(session, &revision.spec)));
    }
    lookup::journals(cluster, found.generation()).await?.ok_or_else(|| {
        RequestError::invalid(format!(
            "the history has no journals of session `{}`: it finished before feature level 6, or had more than {} MiB since its \
             last checkpoints",
            found.summary().id,
            SAVED_BYTES >> 20
        ))
    })
}

async fn continuation(
    cluster: &ClusterService,
    summary: &Summary,
    saved: &Saved,
    upgrades: bool,
) -> Result<Continuation, RequestError> {
    let (id, app) = (&summary.id, &summary.app);
    if !upgrades {
        let state = cluster.replica.state();
        let own = state.apps().revisions().find(|(_, it)| it.spec.app == *app && it.number == summary.revision);
        // Revision numbers restart at 1 if an app is deleted and redeployed, so ignore revisions newer than the session's end.
        let own = own.filter(|(_, it)| summary.finished.is_none_or(|finished| it.deployed <= finished));
        let own = own.and_then(|(revision, it)| Some((revision, it.spec.workflow(&saved.workflow)?)));
        let (revision, own) = own.ok_or_else(|| {
            Refusal::Invalid(format!(
                "revision {} of app `{app}`, which ran session `{id}`, no longer exists\nhint: pass `--upgrade` to use the latest",
                summary.revision
            ))
        })?;
        return Ok(Continuation { revision, spec: Arc::clone(own), network: None });
    }
    let (revision, spec) = sizes::latest(cluster, &saved.name())?;
    let network = sizes::network(cluster, &spec, &[saved.network.sizes()]).await?;
    if network.renumbered(&saved.network) != *saved.network {
        return Err(RequestError::invalid(format!(
            "the latest revision of app `{app}` has another protocol than session `{id}`, so it cannot replay its journals"
        )));
    }
    Ok(Continuation { revision, spec, network: Some(network) })
}

fn forked(id: SessionId, revision: RevisionId, original: Summary, mut saved: Saved, rewind: Rewind) -> Restore {
    saved.fork(rewind);
    let mut labels: BTreeMap<String, String> = original.labels;
    labels.retain(|key, _| !["parent", "schedule"].contains(&key.as_str()));
    labels.insert("forked_from".to_owned(), original.id.0);
    Restore { id, revision, timeout_ms: None, labels, saved }
}

async fn fork(service: &AppsService, caller: &Caller, mut restore: Restore) -> Result<AppReply, RequestError> {
    service.cluster.check_history_budget(&restore.id.0)?;
    let (apps, inherited) = (caller.access()?.apps, &mut restore.saved.apps);
    // Keep the stricter app prefix. Both are prefixes of the app's name, so the longer one implies the other.
    if apps.len() > inherited.len() {
        *inherited = apps;
    }
    // The fork gets copies of the large values, because the original's are deleted with it.
    snapshots::load_values(&service.cluster, &restore.id, &mut restore.saved).await?;
    let commit = |restore| service.commit(caller, None, AppCommand::Restore(Box::new(restore)));
    snapshots::commit_with_values(&service.cluster, restore, commit).await
}
