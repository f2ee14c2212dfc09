//! Turns `session upgrade` into the command that moves a session to the latest revision, or refuses it if the session cannot move.

use std::collections::HashMap;

use rekindle_model::command::Command;
use rekindle_model::directive::Finding;
use rekindle_model::ids::SessionId;
use rekindle_model::reply::Refusal;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::session::Session;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_protocol::network::Network;
use rekindle_statemachine::rules::lifecycle::reshaping;

use super::compatibility::{self, INCOMPATIBLE};
use super::sizes;
use super::verdicts::{Prospects, Route, Verdict};
use crate::leader::handle::ClusterHandle;
use crate::leader::offloading;

/// The command that moves a session to the latest revision, and what the client has to know about it. `force` skips the trial, and
/// overrides a miscount.
pub(crate) async fn prepare(
    cluster: &ClusterHandle,
    id: SessionId,
    asked: &HashMap<String, u32>,
    force: bool,
) -> Result<(Command, v1::AppControlReply), RequestError> {
    let command = sizes::reshape(cluster, id, asked, true).await?;
    let Command::Reshape { id, revision, network } = &command else { return Ok((command, <_>::default())) };
    let found = offloading::find(cluster, id).await?;
    let target = cluster.replica.machine().state().apps().revision(*revision).cloned();
    let changes_versions = |session: &Session| session.host().is_none() && session.binding.has_versions();
    let found = found.filter(|(session, _)| session.revision != *revision || changes_versions(session));
    let Some(((session, own), target)) = found.zip(target) else { return Ok((command, <_>::default())) };
    let (session, spec, number) = (&*session, &*own.spec, target.number);
    let has_old_code = force || session.binding.is_served(spec, &cluster.replica.notifications().services());
    let upgraded = session.with_binding(session.binding.without_versions());
    let mut prospects = compatibility::prospects(cluster, &upgraded, (spec, &target.spec)).await?;
    prospects = prospects.with_old_code(has_old_code);
    if force {
        prospects.force();
    }
    let verdict = if session.placement.epoch.0 > 0 && sizes::is_resized(session.network(spec), network) {
        at_loop_with_sizes(session, (spec, network), &prospects, has_old_code)
    } else if session.host().is_some() {
        while_running(session, &prospects)?
    } else if force || compatibility::is_paused_by_replay(session) {
        // The replay of a session that has paused in its replay would prove nothing, and its old code cannot reach a loop.
        without_trial(prospects.with_old_code(force && !compatibility::is_paused_by_replay(session)))
    } else {
        compatibility::decide(cluster, &upgraded, (*revision, &target.spec), prospects).await?
    };
    let patches_off = verdict.patches_off.into_iter().collect();
    match (verdict.route, verdict.finding) {
        (Route::Misfit, Finding::Differs(reason)) => {
            Err(misfit(id, number, &reason, verdict.suggested_patch.as_deref(), verdict.can_force))
        }
        (Route::AtLoop(loop_label), finding) => {
            let reply = v1::AppControlReply { patches_off, loop_label, ..compatibility::reply(id, number, finding)? };
            Ok((command, reply))
        }
        (route, finding) => {
            let reply = v1::AppControlReply { patches_off, ..compatibility::reply(id, number, finding)? };
            let Route::Now(candidate) = route else { return Ok((command, reply)) };
            let own = candidate.command(&upgraded, (*revision, target.spec.successor(session)?));
            Ok((own.map_or(command, |own| Command::Move(Box::new(own))), reply))
        }
    }
}

fn at_loop_with_sizes(
    session: &Session,
    (spec, network): (&RevisionSpec, &Network),
    prospects: &Prospects,
    has_old_code: bool,
) -> Verdict {
    let reason = match prospects.at_first_of(&reshaping::open_borders(session, spec, network)) {
        Some(verdict) if has_old_code => return Verdict { patches_off: network.patches_off(), ..verdict },
        Some(_) => {
            "its old code has to take it to the head of a loop first, and no worker has that code\
             ; hint: start a worker of its version, which `rekindle session show` names"
        }
        None => {
            "its sizes change only at the head of a `rec` loop that both protocols have, and it will not reach one\
             ; hint: let it finish; new sessions can have any size"
        }
    };
    Verdict { route: Route::Misfit, ..Finding::Differs(reason.to_owned()).into() }
}

fn while_running(session: &Session, prospects: &Prospects) -> Result<Verdict, Refusal> {
    match prospects.at_loop() {
        None if prospects.candidate().is_some() => Err(Refusal::Invalid(format!(
            "session `{}` is running\nhint: pause it, upgrade it, then resume it",
            session.id
        ))),
        at_loop => Ok(at_loop.unwrap_or_else(|| prospects.last_resort())),
    }
}

fn without_trial(mut prospects: Prospects) -> Verdict {
    while prospects.candidate().is_some() {
        if let Some(verdict) = prospects.judge(Finding::Unchecked(String::new())) {
            return verdict;
        }
    }
    prospects.last_resort()
}

fn misfit(id: &SessionId, number: u64, reason: &str, patch: Option<&str>, can_force: bool) -> RequestError {
    let patch = patch.map(|patch| patch.split_whitespace().collect::<Vec<_>>().join(" "));
    let (problem, hint) = match (reason.split_once("; hint: "), patch) {
        (Some((problem, hint)), _) => (problem, hint.to_owned()),
        (None, Some(patch)) => (reason, format!("put the change under a patch: {patch}")),
        (None, None) => (
            reason,
            "let it finish on its version, or put the change under the `patch` that `--check` prints".to_owned(),
        ),
    };
    let force = if can_force { "; --force upgrades it anyway" } else { "" };
    let message = format!("session `{id}` cannot move to revision {number}: {problem}\nhint: {hint}{force}");
    RequestError::Unfit { reason: INCOMPATIBLE, message }
}
