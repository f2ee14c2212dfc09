//! Serves `session repair`: finds and checks the recorded calls that it corrects. The rest of a repair uses the code of a rewind.

use std::collections::BTreeSet;

use rekindle_model::command::{Command, ResumeRepair};
use rekindle_model::ids::{EntryTime, SessionId};
use rekindle_model::interactions::ledger::Choices;
use rekindle_model::limits::SUPPLIED_BYTES;
use rekindle_model::printable::shell_word;
use rekindle_model::rollback::rewind::{RepairOptions, RewindOptions, Target};
use rekindle_model::session::lifecycle::Status;
use rekindle_model::session::saved::Saved;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::views::repair_targets::{Match, Runs, Selection, child_call, saved_runs, session_runs};
use rekindle_statemachine::views::repairs::KEPT_JOURNALS_HINT;

use super::given;
use super::repair_versions::has_newer_service;
use crate::access::authorization::Caller;
use crate::leader::handle::ClusterHandle;
use crate::leader::queries::lookup::{self, Found};
use crate::runtime::threads::run_blocking;
use crate::services::applications::AppsService;
use crate::services::sessions::rewinds;

/// The steps that a repair names, each with its role if that is given.
pub(super) type Named<'a> = [(Option<&'a str>, &'a str)];

const ONE_RESULT: &str = "a result answers one call\nhint: name one step, and one member of a family";

pub(crate) async fn repair(
    service: &AppsService,
    caller: &Caller,
    mut request: v1::AppRepairRequest,
) -> Result<v1::AppRewindReply, RequestError> {
    let cluster = &*service.cluster;
    cluster.consensus.read_barrier().await?;
    let mut options = request.options.take().unwrap_or_default();
    request.keep.append(&mut options.keep);
    request.ask_again.append(&mut options.ask_again);
    let steps: Vec<String> = given(&options.step).map(str::to_owned).into_iter().chain(request.steps.clone()).collect();
    options.step = steps.first().cloned().unwrap_or_default();
    check(&request, &options).map_err(RequestError::invalid)?;
    let v1::AppRepairRequest { keep: kept, ask_again: asked_again, since_ms, until_ms, new_uuids, .. } = request;
    let found = lookup::find(cluster, &SessionId(options.id.clone()), None).await?;
    let mut repair = RepairOptions { kept, asked_again, renews_uuids: new_uuids, ..RepairOptions::default() };
    if until_ms == 0 {
        let named: Vec<_> = steps.iter().map(|step| (given(&options.role), step.as_str())).collect();
        return rewinds::go_back(service, caller, &found, &options, Some((repair, &named[..]))).await;
    }
    let (role, name, time) = (given(&options.role), &*options.step, EntryTime(since_ms)..EntryTime(until_ms));
    let selection = Selection { role, name, has_children: request.children, time, upgrades: options.upgrade };
    let runs = find_runs(cluster, &found, &selection).await?;
    if let Some(reply) = skip(&found, &runs) {
        return Ok(reply);
    }
    if runs.has_earlier {
        let text = format!("the step may have run before the session's earliest checkpoint\n{KEPT_JOURNALS_HINT}");
        return Err(RequestError::invalid(text));
    }
    let (roles, first) = (found.role_names(), split_runs(runs.calls, &mut repair));
    let named: Vec<_> = first.iter().map(|(role, key)| (roles.get(role.index()).map(|it| &**it), &**key)).collect();
    options.step = first.first().map_or(options.step, |(_, key)| key.clone());
    rewinds::go_back(service, caller, &found, &options, Some((repair, &named[..]))).await
}

fn check(request: &v1::AppRepairRequest, options: &v1::AppRewindRequest) -> Result<(), String> {
    let names = request.keep.iter().chain(&request.ask_again);
    if options.step.is_empty() || request.steps.iter().any(String::is_empty) {
        Err("a repair needs a step\nhint: name it with `--step`".to_owned())
    } else if !options.fork_as.is_empty() {
        Err("a repair keeps the session's id".to_owned())
    } else if names.chain(&request.steps).map(|it| it.len() + 1).sum::<usize>() > SUPPLIED_BYTES {
        Err(format!("the names exceed {} KiB", SUPPLIED_BYTES >> 10))
    } else if (request.since_ms > 0 || request.until_ms > 0) && request.until_ms <= request.since_ms {
        Err("`until` must be after `since`".to_owned())
    } else if request.until_ms > 0 && options.result.is_some() {
        Err("a result answers one call, so it cannot be combined with a time range".to_owned())
    } else if request.until_ms > 0 && !request.steps.is_empty() {
        Err("a time range takes the name of one step".to_owned())
    } else {
        Ok(())
    }
}

async fn find_runs(cluster: &ClusterHandle, found: &Found, selection: &Selection<'_>) -> Result<Runs, RequestError> {
    let level = cluster.replica.machine().state().level();
    let Found::Unfinished(session, revision) = found else {
        let unknown = || Runs { has_earlier: true, ..Runs::default() };
        let saved = found.journals(cluster).await?;
        return Ok(saved.map_or_else(unknown, |saved| saved_runs(&saved, selection)));
    };
    let mut runs = run_blocking(|| session_runs(session, &revision.spec, level, selection));
    // A step that an open repair has yet to run again needs only the move to the latest revision.
    let latest = cluster.replica.machine().state().apps().latest(&revision.spec.app).map(|(id, _)| id);
    let is_outdated =
        || latest.is_some_and(|id| id != session.revision) || has_newer_service(cluster, session, &revision.spec);
    runs.is_pending = runs.is_pending && selection.upgrades && is_outdated();
    Ok(runs)
}

/// The reply for a session that the repair of a bad release leaves as it is.
fn skip(found: &Found, runs: &Runs) -> Option<v1::AppRewindReply> {
    let (skipped, unmatched) = match (found.unfinished(), runs.found) {
        (Some(session), _) if !runs.calls.is_empty() || runs.has_earlier || runs.is_pending => {
            session.peek_rollbacks()?.request.as_ref()?.repair().map(|_| ("pending", ""))?
        }
        (None, Match::Name) if !runs.calls.is_empty() || runs.has_earlier => ("finished", ""),
        (None, _) if runs.has_earlier => ("finished", "step"),
        (_, Match::Nothing) => ("unaffected", "role"),
        (_, Match::Role) => ("unaffected", "step"),
        (_, Match::Name) => ("unaffected", "time"),
    };
    Some(v1::AppRewindReply { skipped: skipped.to_owned(), unmatched: unmatched.to_owned(), ..Default::default() })
}

/// Returns each role's first call, to which that role goes back, and adds the others to the options.
fn split_runs(calls: Vec<(RoleId, String)>, repair: &mut RepairOptions) -> Vec<(RoleId, String)> {
    let mut first: Vec<(RoleId, String)> = Vec::new();
    for (role, key) in calls {
        match first.iter().position(|(its, _)| *its == role) {
            None => first.push((role, key)),
            Some(0) => repair.further_steps.push(key),
            Some(_) => repair.further_targets.push(Target { role, step: Some(key) }),
        }
    }
    first
}

/// Checks the children among a repair's targets, and lets `--confirm` name them as `--step` does. Returns the confirmation that is missing.
pub(super) fn check_targets(
    saved: &Saved,
    first: Option<&Target>,
    options: &mut RewindOptions,
) -> Result<Option<String>, String> {
    let Some((first, repair)) = first.zip(options.repair.as_ref()) else { return Ok(None) };
    if options.result.is_some() {
        return match child_call(saved, first).filter(|it| it.status().is_none()) {
            _ if !repair.further_targets.is_empty() => Err(ONE_RESULT.to_owned()),
            Some(child) => Err(format!(
                "its role has not received a result of child `{}`\nhint: repair the child, or cancel it first",
                child.id()
            )),
            None => Ok(None),
        };
    }
    let later = repair.further_steps.iter().map(|key| Target { role: first.role, step: Some(key.clone()) });
    let targets: Vec<Target> = later.chain(repair.further_targets.iter().chain([first]).cloned()).collect();
    let mut unconfirmed = BTreeSet::new();
    for (target, child) in targets.iter().filter_map(|it| Some((it, child_call(saved, it)?))) {
        let role = saved.network.role_name(target.role);
        let names_it = |name: &String| {
            child.is_named(name) || name.strip_prefix(&format!("{role}:")).is_some_and(|name| child.is_named(name))
        };
        if options.confirmed.iter().any(names_it) {
            options.confirmed.push(format!("{role}:{}", child.id()));
        } else if child.status() == Some(Status::Completed) && !options.undone.iter().any(names_it) {
            unconfirmed.insert(format!("--confirm {}", shell_word(child.workflow())));
        }
    }
    Ok((!unconfirmed.is_empty()).then(|| {
        format!(
            "a child that has completed is not compensated, so running it again may repeat its effects\n\
             hint: accept that with `{}`, or supply its `--result`",
            Vec::from_iter(unconfirmed).join(" ")
        )
    }))
}

/// The command of a resume that has `keep`, `undo`, `ask_again` or `confirm`.
pub(crate) fn resume(request: v1::AppControlRequest) -> Result<Command, RequestError> {
    let is_resume = matches!(request.action(), v1::AppAction::Resume | v1::AppAction::ResumeRepair);
    let v1::AppControlRequest {
        id,
        undone,
        keep: kept,
        ask_again: asked_again,
        confirm: confirmed,
        undo,
        rollback,
        accept_changes,
        ..
    } = request;
    let problem = if !is_resume || rollback || accept_changes {
        "`keep`, `undo`, `ask_again` and `confirm` apply only to `resume`, without `accept_changes` or `rollback`"
            .to_owned()
    } else if [&kept, &asked_again, &confirmed, &undo].into_iter().flatten().map(|it| it.len() + 1).sum::<usize>()
        > SUPPLIED_BYTES
    {
        format!("the names exceed {} KiB", SUPPLIED_BYTES >> 10)
    } else {
        let choices = Choices { kept, asked_again };
        return Ok(Command::ResumeRepair(Box::new(ResumeRepair {
            id: SessionId(id),
            undone,
            choices,
            confirmed,
            undo,
        })));
    };
    Err(RequestError::invalid(problem))
}
