//! Finds the calls that a repair corrects. From there on it takes the path of a rewind.

use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_statemachine::apps::limits::SUPPLIED_BYTES;
use rekindle_statemachine::apps::rollback::rewind::{KEPT_JOURNALS_HINT, RepairOptions, Runs};
use rekindle_statemachine::apps::saved::Saved;
use rekindle_statemachine::apps::session::AppSession;
use rekindle_statemachine::features::Feature;
use rekindle_statemachine::ids::{EntryTime, SessionId};

use super::lookup::{self, Found};
use super::rewinds::{self, given};
use crate::runtime::threads::run_blocking;
use crate::services::apps::AppsService;
use crate::services::authorization::Caller;
use crate::services::cluster::ClusterService;

pub(crate) async fn repair(
    service: &AppsService,
    caller: &Caller,
    request: v1::AppRepairRequest,
) -> Result<v1::AppRewindReply, RequestError> {
    let cluster = &*service.cluster;
    cluster.consensus.read_barrier().await?;
    check(cluster, &request).map_err(RequestError::invalid)?;
    let v1::AppRepairRequest { options, keep: kept, ask_again: asked_again, since_ms, until_ms } = request;
    let mut options = options.unwrap_or_default();
    let found = lookup::find(cluster, &SessionId(options.id.clone()), None).await?;
    let mut repair = RepairOptions { kept, asked_again, ..RepairOptions::default() };
    if until_ms > 0 {
        let time = EntryTime(since_ms)..EntryTime(until_ms);
        let runs_in = |saved: &Saved| saved.runs(given(&options.role), &options.step, &time);
        let runs = if let Found::Unfinished(session, revision) = &found {
            let runs_of = |it: &AppSession| runs_in(&Saved::copy(it, &revision.spec));
            run_blocking(|| runs_of(&session.reopened_until(&revision.spec, |it| !runs_of(it).has_earlier)))
        } else {
            let saved = found.journals(cluster).await?;
            saved.as_ref().map_or_else(|| Runs { has_earlier: true, ..Runs::default() }, runs_in)
        };
        if let Some(skipped) = reason_to_skip(&found, &runs) {
            return Ok(v1::AppRewindReply { skipped: skipped.to_owned(), ..Default::default() });
        }
        repair.further_steps = aim(&mut options, &found, runs).map_err(RequestError::invalid)?;
    }
    rewinds::go_back(service, caller, &found, &options, Some(repair)).await
}

fn check(cluster: &ClusterService, request: &v1::AppRepairRequest) -> Result<(), String> {
    let options = request.options.as_ref().filter(|it| !it.step.is_empty());
    let options = options.ok_or("a repair needs a step\nhint: name it with `--step`")?;
    if !cluster.replica.state().level().has(Feature::Repairs) {
        Err(format!("a repair needs feature level {}: finish the upgrade first", Feature::Repairs.since()))
    } else if !options.fork_as.is_empty() {
        Err("a repair keeps the session's id".to_owned())
    } else if request.keep.iter().chain(&request.ask_again).map(|it| it.len() + 1).sum::<usize>() > SUPPLIED_BYTES {
        Err(format!("the names exceed {} KiB", SUPPLIED_BYTES >> 10))
    } else if (request.since_ms > 0 || request.until_ms > 0) && request.until_ms <= request.since_ms {
        Err("`until` must be after `since`".to_owned())
    } else if request.until_ms > 0 && options.result.is_some() {
        Err("a result answers one call, so it cannot be combined with a time range".to_owned())
    } else {
        Ok(())
    }
}

fn reason_to_skip(found: &Found, runs: &Runs) -> Option<&'static str> {
    match found.unfinished() {
        _ if runs.calls.is_empty() && !runs.has_earlier => Some("unaffected"),
        None => Some("finished"),
        Some(session) => session.peek_rollbacks()?.request.as_ref()?.repair().map(|_| "pending"),
    }
}

/// Points the request at the first of these calls, and returns the keys of the others.
fn aim(options: &mut v1::AppRewindRequest, found: &Found, runs: Runs) -> Result<Vec<String>, String> {
    let (names, mut calls) = (found.role_names(), runs.calls.into_iter());
    let Some((role, key)) = calls.next().filter(|_| !runs.has_earlier) else {
        return Err(format!("the step may have run before the session's earliest checkpoint\n{KEPT_JOURNALS_HINT}"));
    };
    let (roles, keys): (Vec<_>, Vec<_>) = calls.unzip();
    if roles.iter().any(|other| *other != role) {
        return Err("several roles have run the step\nhint: repair one at a time, with `--role`".to_owned());
    }
    (options.role, options.step) = (names.get(role.index()).cloned().unwrap_or_default(), key);
    Ok(keys)
}
