//! Moves sessions whose attached workers are gone to the current version of each service, if a trial replay succeeds there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use rekindle_proto::status::RequestError;
use rekindle_statemachine::apps::Apps;
use rekindle_statemachine::apps::attachment::Service;
use rekindle_statemachine::apps::command::{Adoption, AppCommand, Rebind};
use rekindle_statemachine::apps::directive::Finding;
use rekindle_statemachine::apps::revision::{RevisionId, RevisionSpec};
use rekindle_statemachine::apps::session::{AppSession, Binding};
use rekindle_statemachine::apps::successors::destination;
use rekindle_statemachine::features::Feature;
use rekindle_statemachine::ids::Generation;
use tokio::time::{Instant, sleep, timeout};

use super::halts;
use super::promotion::propose;
use super::rounds::{REST, Round};
use crate::runtime::threads::run_blocking;
use crate::services::apps::revisions::verdicts::{Route, Verdict};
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
    let mut absent_since = BTreeMap::<Generation, Instant>::new();
    loop {
        sleep(CHECK_INTERVAL).await;
        applied.mark_unchanged();
        let started = Instant::now();
        let unserved = unserved(cluster, &cluster.replica.apps().services());
        let pause = started.elapsed() * SCAN_PAUSE_FACTOR;
        let since = |session: &Generation| (*session, absent_since.get(session).copied().unwrap_or(started));
        absent_since = unserved.iter().flatten().map(since).collect();
        let overdue = absent_since.iter().filter(|(_, since)| started - **since >= ABSENCE_TIMEOUT);
        let orphans: BTreeSet<_> = overdue.map(|(session, _)| *session).collect();
        rollouts.stranded().retain(|session, _| orphans.contains(session));
        let adopt = |session| adopt(cluster, session, absent_since.get(&session).copied().unwrap_or(started));
        paced(cluster, orphans).for_each_concurrent(CONCURRENT_TRIALS, adopt).await;
        if unserved.is_none() {
            // The sender lives as long as the replica.
            let _ = applied.changed().await;
        } else {
            sleep(pause.min(MAX_SCAN_PAUSE)).await;
        }
    }
}

fn paced(cluster: &ClusterService, orphans: BTreeSet<Generation>) -> impl Stream<Item = Generation> + Send {
    stream::unfold(Round::new(orphans), move |mut round| async move {
        let is_busy = cluster.replica.state().app_index().hosts().next().is_some();
        if round.rests(is_busy, Instant::now()) {
            sleep(REST).await;
        }
        let state = cluster.replica.state();
        let next = round.next(state.app_index().ready().flat_map(|(_, it)| it).copied(), Instant::now())?;
        Some((next, round))
    })
}

/// The sessions that lack a worker, among those that are bound or have an earlier revision. `None` if there are no such sessions.
fn unserved(cluster: &ClusterService, services: &[Arc<Service>]) -> Option<Vec<Generation>> {
    let (apps, mut earlier) = earlier_versions(cluster);
    let bound: Vec<_> = cluster.replica.state().app_index().bound().flat_map(|(_, it)| it).copied().collect();
    if earlier.is_empty() && bound.is_empty() {
        return None;
    }
    earlier.retain(|id| apps.revision(*id).is_some_and(|it| it.spec.protocols().any(|it| !it.is_served_by(services))));
    let all = apps.sessions_from(Generation(u64::MAX)).take_while(|_| !earlier.is_empty());
    let old = all.filter(|session| earlier.contains(&session.revision));
    let candidates = bound.iter().filter_map(|session| apps.session(*session)).chain(old);
    let unserved = candidates.filter(|session| !session.binding.is_served(apps.spec_of(session), services));
    Some(run_blocking(|| unserved.map(|session| session.generation).collect()))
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
async fn adopt(cluster: &ClusterService, generation: Generation, absent_since: Instant) {
    tokio::task::consume_budget().await;
    let hub = cluster.replica.apps();
    let apps = cluster.replica.state().apps().clone();
    let Some(session) = apps.session(generation).filter(|session| session.host().is_none()) else { return };
    let spec = apps.spec_of(session);
    let Some(target) = destination(&apps, session, &hub.services(), cluster.replica.now()) else {
        return halts::note(hub, &apps, session, absent_since);
    };
    let Some(revision) = apps.revision(target.0) else { return };
    let tried_at = (session.placement.epoch, session.revision);
    let last = hub
        .rollouts
        .stranded()
        .get(&generation)
        .filter(|last| last.halt.is_none() && last.tried_at == tried_at && last.target == target)
        .cloned();
    if last.as_ref().is_some_and(|last| last.failed.elapsed() < last.retry_delay) {
        return;
    }
    let outcome =
        timeout(TRIAL_TIMEOUT, try_move(cluster, (session, spec), (target.0, &revision.spec), &target.1)).await;
    let differs = matches!(outcome, Ok(Ok(Finding::Differs(_))));
    let reason = match outcome {
        Ok(Ok(Finding::Differs(reason) | Finding::Unchecked(reason))) => reason,
        Ok(Err(error @ (RequestError::Invalid { .. } | RequestError::Rejected(_)))) => error.to_string(),
        Ok(Ok(Finding::Compatible | Finding::Changed(_) | Finding::Unverified(_) | Finding::Rehearsed(_)) | Err(_)) => {
            return;
        }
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
            halt: None,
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
    binding: &Binding,
) -> Result<Finding, RequestError> {
    let rebound = session.with_binding(binding.clone());
    if revision == session.revision {
        let finding =
            compatibility::replay(cluster, (&rebound, None), (revision, target), session.network(spec).clone()).await?;
        if is_passed(&finding) {
            rebind(cluster, session, binding).await?;
        }
        return Ok(finding);
    }
    if session.reshape.is_some() && !cluster.replica.state().level().has(Feature::Moves) {
        return Ok(Finding::Unchecked("it waits for a resize or an upgrade".to_owned()));
    }
    // A change at the head of a loop would need the old code to get there.
    let prospects = compatibility::prospects(cluster, &rebound, (spec, target)).await?.with_old_code(false);
    let Verdict { finding, route, .. } =
        compatibility::decide(cluster, &rebound, (revision, target), prospects).await?;
    let candidate = match (route, &finding) {
        (Route::Now(candidate), finding) if is_passed(finding) => candidate,
        // No operator can accept this difference.
        (Route::Misfit, Finding::Differs(reason)) => return Ok(Finding::Unchecked(reason.clone())),
        _ => return Ok(finding),
    };
    let (workflow, network) = (target.successor(session)?, candidate.compiled.clone());
    if let Some(mut command) = candidate.command(&rebound, (revision, workflow)) {
        if let Some(pending) = session.reshape.as_ref().filter(|it| sizes::is_resized(&network, &it.network)) {
            let wanted = sizes::kept(workflow, &pending.network);
            command.resize = Some(sizes::with_patches_off(cluster, workflow, wanted, network.patches_off()).await?);
        }
        propose(cluster, AppCommand::Move(Box::new(command))).await?;
    } else {
        rebind(cluster, session, binding).await?;
        let tried_at = (session.placement.epoch, session.revision);
        let adoption = Adoption { session: session.generation, tried_at, revision, network };
        propose(cluster, AppCommand::Adopt(Box::new(adoption))).await?;
    }
    if let Finding::Changed(change) = &finding {
        tracing::warn!(
            app = spec.app,
            session = session.id.0,
            change,
            "a session has moved to code that changes a request"
        );
    }
    Ok(finding)
}

fn is_passed(finding: &Finding) -> bool {
    matches!(finding, Finding::Compatible | Finding::Changed(_) | Finding::Unverified(_))
}

async fn rebind(cluster: &ClusterService, session: &AppSession, to: &Binding) -> Result<(), RequestError> {
    if session.binding == *to {
        return Ok(());
    }
    let tried_at = Some(session.placement.epoch);
    let rebind = Rebind { session: session.generation, from: session.binding.clone(), to: to.clone(), tried_at };
    propose(cluster, AppCommand::Rebind(Box::new(rebind))).await
}
