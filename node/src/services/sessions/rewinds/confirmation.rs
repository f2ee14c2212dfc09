//! Finds out whether a committed rewind took place. The session's agent checks it again, because a running session moves on after the plan.

use std::time::Duration;

use rekindle_model::ids::EntryTime;
use rekindle_model::limits;
use rekindle_model::rollback::{Origin, Rollback};
use rekindle_model::session::Session;
use rekindle_proto::convert::{apps, request};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use tokio::time::{Instant, timeout_at};

use crate::leader::handle::ClusterHandle;
use crate::leader::queries::lookup::Found;
use crate::services::sessions::follow::Follower;

const MOVED_ON: &str = "it has moved on since the plan\nhint: pause it, and repeat the command";

pub(super) enum Confirmation {
    /// The session has gone back, or has not run since the plan and will go back first.
    Certain,
    /// Its agent has not answered in time. The rewind stays pending.
    Unanswered,
}

/// How long a request waits for the agent. It must end before the client repeats it, which released clients do after 2 s, or after 10 s
/// with a trial of an upgrade.
pub(super) fn time_limit(request: &v1::AppRewindRequest, is_repair: bool) -> Duration {
    Duration::from_secs(match request {
        _ if is_repair => 30,
        v1::AppRewindRequest { force: false, result: Some(_), .. } => 30,
        v1::AppRewindRequest { force: false, upgrade: true, .. } => 5,
        _ => 1,
    })
}

/// Waits for the agent's decision, and fails if it has dropped the rewind. `planned` is the session from which the plan was made.
pub(super) async fn await_cut(
    mut follower: Follower,
    planned: &Session,
    limit: Duration,
    done: &str,
) -> Result<Confirmation, RequestError> {
    let deadline = Instant::now() + limit;
    let mut was_pending = false;
    // A client would retry after an error of the follower, and plan a second rewind.
    while let Ok(found) = follower.look().await {
        let Some(session) = found.unfinished().filter(|it| has_pending_rewind(it)) else {
            return match refusal(planned, &found, was_pending) {
                Some(why) => Err(RequestError::invalid(format!("session `{}` was not {done}: {why}", planned.id))),
                None => Ok(Confirmation::Certain),
            };
        };
        if planned.host().is_none() && session.placement.epoch == planned.placement.epoch {
            return Ok(Confirmation::Certain);
        }
        was_pending = true;
        drop(found);
        if !matches!(timeout_at(deadline, follower.changed()).await, Ok(Ok(()))) {
            break;
        }
    }
    Ok(Confirmation::Unanswered)
}

/// Answers a request whose earlier attempt was committed, if the agent has decided. A second plan would start from the rewound session.
pub(super) fn of_retry(
    cluster: &ClusterHandle,
    found: &Found,
    request: &v1::AppRewindRequest,
    done: &str,
) -> Option<Result<v1::AppRewindReply, RequestError>> {
    let id = request::request_id(&request.request_id).ok().filter(|_| !request.dry_run)?;
    if !cluster.replica.machine().state().has_accepted(id) {
        return None;
    }
    let ledger = found.unfinished().and_then(|session| session.past.ledger());
    if ledger.and_then(|it| it.request.as_ref()).is_some_and(|it| it.request_id().is_none_or(|its| its == id)) {
        return None;
    }
    let refuse = |why: &str| {
        let why = if why.is_empty() { MOVED_ON } else { why };
        Some(Err(RequestError::invalid(format!("session `{}` was not {done}: {why}", request.id))))
    };
    if let Some((_, why)) = ledger.and_then(|it| it.refusal.as_ref()).filter(|(its, _)| *its == id) {
        return refuse(why);
    }
    let details = found.details();
    let own = details.rollbacks.iter().rposition(|it| it.request == Some(id));
    let latest = details.rollbacks.iter().rposition(|it| matches!(it.origin, Origin::Rewind | Origin::Repair));
    // A rewind below feature level 10 does not name its request.
    let (at, warning) = match (own, latest.filter(|at| details.rollbacks[*at].request.is_none())) {
        (Some(at), _) => (Some(at), ""),
        (None, Some(at)) => {
            (Some(at), "had accepted this request before; the plan is that of its latest rewind: check its timeline")
        }
        (None, None) if details.rollbacks.len() < limits::ROLLBACKS => return refuse(""),
        (None, None) => (None, "had accepted this request before: check its timeline"),
    };
    let plan = at.and_then(|at| apps::session(found.summary(), details).rollbacks.into_iter().nth(at));
    Some(Ok(v1::AppRewindReply { plan, warning: warning.to_owned(), ..Default::default() }))
}

fn has_pending_rewind(session: &Session) -> bool {
    session.past.ledger().is_some_and(|it| it.request.is_some())
}

/// Why a session without a pending rewind has not gone back since the plan.
fn refusal(planned: &Session, found: &Found, was_pending: bool) -> Option<String> {
    let latest = last_rewind(&found.details().rollbacks);
    if latest.is_some() && latest != planned.past.ledger().and_then(|it| last_rewind(&it.history)) {
        return None;
    }
    let known = planned.past.activity.log.after(0).last().map_or(0, |(number, _)| number);
    match found.log().after(known).filter(|(_, line)| line.level == "error").last() {
        Some((_, line)) => Some(line.text.clone()),
        None if found.unfinished().is_none() => {
            Some("it has finished meanwhile\nhint: `rekindle session fork` continues it under a new id".to_owned())
        }
        // Otherwise the request was a retry of one that had succeeded before the plan.
        None => was_pending.then(|| MOVED_ON.to_owned()),
    }
}

fn last_rewind(history: &[Rollback]) -> Option<EntryTime> {
    history
        .iter()
        .rfind(|rollback| matches!(rollback.origin, Origin::Rewind | Origin::Repair))
        .map(|rollback| rollback.time)
}
