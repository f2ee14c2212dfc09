//! Prepares `resume --accept-changes` for a session whose workers are gone, and whose replay differs on the new ones.
//!
//! Only what a pause has named can be accepted, and a trial stores nothing. So the session moves, and really replays up to that pause.

use std::collections::HashMap;
use std::time::Duration;

use rekindle_model::command::{Action, Command};
use rekindle_model::ids::SessionId;
use rekindle_model::reply::Reply;
use rekindle_model::session::lifecycle::Phase;
use rekindle_proto::status::RequestError;
use tokio::time::timeout;

use crate::leader::handle::{ClusterHandle, stopping};
use crate::leader::offloading;
use crate::leader::revisions::compatibility::{self, INCOMPATIBLE};
use crate::leader::revisions::upgrades;
use crate::state::workers::Stranded;

const REPLAY_TIMEOUT: Duration = Duration::from_mins(1);

/// Does nothing unless the session has failed to move. Returns false if it has moved and has no change to accept.
pub(crate) async fn prepare<F: Future<Output = Result<Reply, RequestError>>>(
    cluster: &ClusterHandle,
    id: &SessionId,
    commit: impl Fn(Command) -> F,
) -> Result<bool, RequestError> {
    let Some(stranded) = stranded(cluster, id) else { return Ok(true) };
    if !stranded.differs {
        let message = format!(
            "session `{id}` is not stranded by a changed request: {}\nhint: start a worker of its version",
            stranded.reason
        );
        return Err(RequestError::Unfit { reason: INCOMPATIBLE, message });
    }
    let control = |action| Command::Control { id: id.clone(), action, reason: String::new() };
    let (upgrade, _) = upgrades::prepare(cluster, id.clone(), &HashMap::new(), true).await?;
    // It has not run, so it has no replay that could stop.
    if stranded.tried_at.0.0 == 0 {
        return commit(upgrade).await.map(|_| false);
    }
    // A session replays when it is resumed, even if it only waits.
    for command in [control(Action::Pause), upgrade, control(Action::Resume)] {
        commit(command).await?;
    }
    timeout(REPLAY_TIMEOUT, replay_stops(cluster, id)).await.unwrap_or_else(|_| {
        Err(RequestError::invalid(format!(
            "session `{id}` has moved to the current version, but its replay has not stopped yet\n\
             hint: accept its changes again once it is paused"
        )))
    })
}

fn stranded(cluster: &ClusterHandle, id: &SessionId) -> Option<Stranded> {
    let (session, _) = cluster.replica.machine().state().apps().share(id)?;
    let stranded = cluster.replica.notifications().rollouts.stranded().get(&session.generation).cloned();
    stranded.filter(|it| it.halt.is_none() && it.tried_at == (session.placement.epoch, session.revision))
}

async fn replay_stops(cluster: &ClusterHandle, id: &SessionId) -> Result<bool, RequestError> {
    let mut applied = cluster.replica.applied();
    loop {
        let Some((session, _)) = offloading::find(cluster, id).await? else { return Ok(false) };
        if matches!(session.lifecycle.phase, Phase::Paused | Phase::Waiting) {
            return Ok(compatibility::is_paused_by_replay(&session));
        }
        applied.changed().await.map_err(|_| stopping())?;
    }
}
