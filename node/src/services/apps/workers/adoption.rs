//! Moves sessions whose attached workers are gone to their app's latest revision, if a trial replay succeeds there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use rekindle_proto::status::RequestError;
use rekindle_statemachine::apps::Apps;
use rekindle_statemachine::apps::command::{Adoption, AppCommand};
use rekindle_statemachine::apps::directive::Finding;
use rekindle_statemachine::apps::reshaping::{self, Plan};
use rekindle_statemachine::apps::revision::{RevisionId, RevisionSpec};
use rekindle_statemachine::apps::session::AppSession;
use rekindle_statemachine::ids::Generation;
use tokio::time::{Instant, sleep, timeout};

use super::promotion::propose;
use crate::runtime::threads::run_blocking;
use crate::services::apps::revisions::{compatibility, sizes};
use crate::services::cluster::ClusterService;
use crate::state::app_workers::Stranded;

/// How long a version must lack workers. They may be reconnecting, and a new leader knows none at first.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a scan of all sessions, as a multiple of its duration.
const SCAN_PAUSE_FACTOR: u32 = 20;
const MAX_SCAN_PAUSE: Duration = Duration::from_secs(10);
/// Trials run in processes that also serve requests.
const CONCURRENT_TRIALS: usize = 32;
const TRIAL_TIMEOUT: Duration = Duration::from_mins(5);
/// A failed trial is repeated, because its worker may have been at fault.
const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_mins(10);

/// Runs while this node leads.
pub(crate) async fn run(cluster: &ClusterService) {
    let rollouts = &cluster.replica.apps().rollouts;
    let mut applied = cluster.replica.applied();
    let mut absent_since = BTreeMap::new();
    loop {
        sleep(CHECK_INTERVAL).await;
        applied.mark_unchanged();
        let (apps, earlier) = earlier_versions(cluster);
        let started = Instant::now();
        let services = cluster.replica.apps().services();
        let lacks_workers = |id: &&RevisionId| {
            apps.revision(**id)
                .is_some_and(|revision| revision.spec.protocols().any(|spec| !spec.is_served_by(&services)))
        };
        absent_since = earlier
            .iter()
            .filter(lacks_workers)
            .map(|id| (*id, absent_since.get(id).copied().unwrap_or(started)))
            .collect();
        let is_abandoned = |id| absent_since.get(&id).is_some_and(|since| started - *since >= ABSENCE_TIMEOUT);
        let is_orphan = |session: &&AppSession| {
            is_abandoned(session.revision) && session.host().is_none() && !apps.spec_of(session).is_served_by(&services)
        };
        let scan =
            || apps.sessions_from(Generation(u64::MAX)).filter(is_orphan).map(|session| session.generation).collect();
        let orphans: BTreeSet<_> = if absent_since.is_empty() { BTreeSet::new() } else { run_blocking(scan) };
        let pause = started.elapsed() * SCAN_PAUSE_FACTOR;
        drop(apps);
        rollouts.stranded().retain(|session, _| orphans.contains(session));
        stream::iter(orphans).for_each_concurrent(CONCURRENT_TRIALS, |session| adopt(cluster, session)).await;
        if earlier.is_empty() {
            // The sender lives as long as the replica.
            let _ = applied.changed().await;
        } else {
            sleep(pause.min(MAX_SCAN_PAUSE)).await;
        }
    }
}

/// The attached revisions that have sessions and are not the latest.
fn earlier_versions(cluster: &ClusterService) -> (Apps, Vec<RevisionId>) {
    let state = cluster.replica.state();
    let earlier = state.apps().revisions().filter(|(id, revision)| {
        revision.spec.is_attached()
            && state.app_index().sessions_of(*id) > 0
            && state.apps().latest(&revision.spec.app).is_some_and(|(latest, _)| latest != *id)
    });
    (state.apps().clone(), earlier.map(|(id, _)| id).collect())
}

/// Tries to move one session, and records a failure. It reads the state anew, because a rollout may be undone during a round.
async fn adopt(cluster: &ClusterService, generation: Generation) {
    tokio::task::consume_budget().await;
    let hub = cluster.replica.apps();
    let apps = cluster.replica.state().apps().clone();
    let Some(session) = apps.session(generation).filter(|session| session.host().is_none()) else { return };
    let spec = apps.spec_of(session);
    let Some((target, latest)) = apps.latest(&spec.app) else { return };
    let services = hub.services();
    if spec.is_served_by(&services) || latest.spec.successor(session).is_ok_and(|next| !next.is_served_by(&services)) {
        return;
    }
    let tried_at = (session.placement.epoch, session.revision);
    let last = hub
        .rollouts
        .stranded()
        .get(&generation)
        .filter(|last| (last.tried_at, last.target) == (tried_at, target))
        .cloned();
    if last.as_ref().is_some_and(|last| last.failed.elapsed() < last.retry_delay) {
        return;
    }
    let outcome = timeout(TRIAL_TIMEOUT, try_move(cluster, (session, spec), (target, &latest.spec))).await;
    let differs = matches!(outcome, Ok(Ok(Finding::Differs(_))));
    let reason = match outcome {
        Ok(Ok(Finding::Differs(reason) | Finding::Unchecked(reason))) => reason,
        Ok(Err(error @ (RequestError::Invalid { .. } | RequestError::Rejected(_)))) => error.to_string(),
        Ok(Ok(Finding::Compatible | Finding::Changed(_) | Finding::Unverified(_)) | Err(_)) => return,
        Err(_) => "its trial replay timed out".to_owned(),
    };
    let reason = reason.split("\nhint: ").next().unwrap_or_default().to_owned();
    if last.is_none() {
        tracing::warn!(
            app = spec.app,
            session = session.id.0,
            reason,
            "a session has no workers, and cannot move to the latest revision"
        );
    }
    let retry_delay = last.map_or(INITIAL_RETRY_DELAY, |last| (2 * last.retry_delay).min(MAX_RETRY_DELAY));
    hub.rollouts.stranded().insert(
        generation,
        Stranded {
            app: spec.app.clone(),
            id: session.id.clone(),
            tried_at,
            target,
            reason,
            differs,
            failed: Instant::now(),
            retry_delay,
        },
    );
    hub.touch(generation);
}

async fn try_move(
    cluster: &ClusterService,
    (session, spec): (&AppSession, &RevisionSpec),
    (revision, target): (RevisionId, &Arc<RevisionSpec>),
) -> Result<Finding, RequestError> {
    if session.reshape.is_some() {
        return Ok(Finding::Unchecked("it waits for a resize or an upgrade".to_owned()));
    }
    let workflow = target.successor(session)?;
    let network = sizes::network(cluster, workflow, &[session.network(spec).sizes()]).await?;
    // A change at the head of a loop would need the old code to get there.
    let Ok(Plan { at_once: true, network: renumbered }) = reshaping::plan(session, (spec, workflow), &network, true)
    else {
        return Ok(Finding::Unchecked(compatibility::OTHER_PROTOCOL.to_owned()));
    };
    let finding = compatibility::replay(cluster, (session, &[]), (revision, target), renumbered).await?;
    if matches!(finding, Finding::Compatible | Finding::Changed(_) | Finding::Unverified(_)) {
        let tried_at = (session.placement.epoch, session.revision);
        let adoption = Adoption { session: session.generation, tried_at, revision, network };
        propose(cluster, AppCommand::Adopt(Box::new(adoption))).await?;
        if let Finding::Changed(change) = &finding {
            tracing::warn!(
                app = spec.app,
                session = session.id.0,
                change,
                "a session has moved to code that changes a request"
            );
        }
    }
    Ok(finding)
}
