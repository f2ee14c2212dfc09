//! Serves the requests that rewind, repair or fork a session: plans the change from the session's journals, checks it, and proposes it.

mod confirmation;
mod forks;
mod keyed_steps;
mod repair_versions;
pub(crate) mod repairs;
pub(crate) mod resolutions;

use std::borrow::Cow;
use std::sync::Arc;

use rekindle_model::command::{Command, Restore, RewindRequest};
use rekindle_model::directive::Finding;
use rekindle_model::ids::SessionId;
use rekindle_model::interactions::ledger::Choices;
use rekindle_model::limits::{PREVIEW_BYTES, SAVED_BYTES, SUPPLIED_BYTES};
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::revision::{RevisionId, RevisionSpec};
use rekindle_model::rollback::Rollback;
use rekindle_model::rollback::rewind::{RepairOptions, Rewind, RewindOptions, Target};
use rekindle_model::session::Session;
use rekindle_model::session::provenance::{
    Ancestor, ORIGINAL_LABEL, PARENT_LABEL, PAUSED_BY_RESTORE_LABEL, Provenance, RESTORED_LABEL, SCHEDULE_LABEL,
    Starter,
};
use rekindle_model::session::saved::Saved;
use rekindle_model::session::summary::Summary;
use rekindle_model::session::timeline::cut;
use rekindle_model::shared::Shared;
use rekindle_proto::convert::{request, rollbacks as convert};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_protocol::network::Network;
use rekindle_statemachine::views::forks::Fork;
use rekindle_statemachine::views::repair_targets::with_child_result;
use rekindle_statemachine::views::repairs::{aim_repair, rehearse};
use rekindle_statemachine::views::rewinds::{find_target, plan_rewind, start_of_round};

use self::confirmation::Confirmation;
use self::repairs::Named;
use super::follow::Follower;
use super::snapshots;
use crate::access::authorization::Caller;
use crate::leader::handle::ClusterHandle;
use crate::leader::queries::lookup::{self, Found};
use crate::leader::revisions::{compatibility, sizes};
use crate::runtime::threads::run_blocking;
use crate::services::applications::AppsService;

/// The revision on which the session or its fork continues.
struct Continuation {
    revision: RevisionId,
    spec: Arc<RevisionSpec>,
    /// The protocol compiled for the latest revision; set only if the request asks for an upgrade.
    network: Option<Shared<Network>>,
    /// The protocol with the role ids of the journals. The revision's new patches are off.
    renumbered: Shared<Network>,
}

pub(crate) async fn rewind(
    service: &AppsService,
    caller: &Caller,
    request: v1::AppRewindRequest,
) -> Result<v1::AppRewindReply, RequestError> {
    let (cluster, id) = (&*service.cluster, SessionId(request.id.clone()));
    cluster.consensus.read_barrier().await?;
    let found = lookup::find(cluster, &id, None).await?;
    if request.fork_as.is_empty() {
        return go_back(service, caller, &found, &request, None).await;
    }
    options(&request, None)?;
    fork(service, caller, &found, &request).await
}

/// Rewinds a session, or with `repair` repairs the roles and steps that it names.
pub(super) async fn go_back(
    service: &AppsService,
    caller: &Caller,
    found: &Found,
    request: &v1::AppRewindRequest,
    repair: Option<(RepairOptions, &Named<'_>)>,
) -> Result<v1::AppRewindReply, RequestError> {
    let (cluster, id) = (&*service.cluster, SessionId(request.id.clone()));
    let (done, level) =
        (if repair.is_some() { "repaired" } else { "rewound" }, cluster.replica.machine().state().level());
    let refuse = |why: String| RequestError::invalid(format!("session `{}` was not {done}: {why}", request.id));
    let (repair, named) = repair.unzip();
    let mut options = options(request, repair)?;
    options.cause = cause(caller, request, &options);
    options.request = request::request_id(&request.request_id).ok();
    if let Some(reply) = confirmation::of_retry(cluster, found, request, done) {
        return reply;
    }
    let Found::Unfinished(current, own) = found else {
        return Err(RequestError::invalid(format!(
            "session `{id}` has finished, so it cannot be {done}\nhint: `rekindle session fork` continues it under a new id"
        )));
    };
    options.signals = options.answers.is_some().then_some(current.signals.count);
    let (session, target) = run_blocking(|| match options.repair.as_mut().zip(named) {
        Some((repair, named)) => aim_repair(current, &own.spec, level, named, repair),
        None => aim(current, &own.spec, request).map(|target| (Cow::Borrowed(&**current), Some(target))),
    })?;
    let saved = run_blocking(|| Saved::copy(&session, &own.spec));
    options.round_start = target.as_ref().filter(|it| it.step.is_none()).and_then(|it| start_of_round(&saved, it.role));
    let objection = repairs::check_targets(&saved, target.as_ref(), &mut options).map_err(refuse)?;
    let kept_steps = options.repair.as_mut().map_or_default(|repair| keyed_steps::take_kept(&saved, repair));
    let Continuation { revision, spec, network, renumbered } =
        continuation(cluster, &found.summary(), &saved, request.upgrade).await?;
    let is_outdated = || named.is_some() && repair_versions::has_newer_service(cluster, &session, &own.spec);
    let upgrade = network.filter(|_| session.revision != revision || is_outdated()).map(|network| (revision, network));
    let (role, upgrades) = (target.as_ref().map_or("", |it| saved.network.role_name(it.role)), upgrade.is_some());
    let mut reply = repair_versions::reply(cluster, &session, (revision, &*spec), (role, upgrades));
    let mut rewind = Rewind { number: 1, target, is_fork: false, upgrade, options: Some(options) };
    let (is_running, now) =
        (!rewind.needs_release() && session.host().is_some(), cluster.replica.machine().state().time());
    let mut plan = run_blocking(|| plan_rewind(&saved, &spec, &rewind, is_running, now))?;
    let objection = objection.or(keyed_steps::check(&saved, &rewind, &plan, &kept_steps).map_err(refuse)?);
    if let Some(why) = objection.or_else(|| rewind.options.as_ref()?.check_confirmed(&plan, &saved.network).err()) {
        if !request.dry_run {
            return Err(refuse(why));
        }
        (reply.warning, reply.needs_decision) = (format!("needs a confirmation: {why}"), true);
    }
    let trial = Trial { cluster, revision, network: renumbered, upgrades };
    if !request.force && (upgrades || current.passes_release(&session)) {
        let checked = trial.replay_to_line(&session, &plan).await?.map_err(refuse)?;
        reply.unchecked = checked.unchecked;
        if reply.warning.is_empty() {
            reply.warning = checked.warning;
        }
    }
    if let Some(json) = request.result.as_ref().filter(|_| !request.force) {
        let child =
            rewind.target.as_ref().and_then(|it| run_blocking(|| with_child_result(&session, &own.spec, it, json)));
        let finding = if let Some((copy, cuts)) = &child {
            trial.run(copy, Some(cuts)).await?
        } else {
            // A trial has no instance of a nondeterministic role to continue with.
            let lost = run_blocking(|| plan_rewind(&saved, &spec, &rewind, false, now)).ok();
            trial.run(&session, lost.as_ref().or(Some(&plan))).await?
        };
        check_result(finding).map_err(refuse)?;
    }
    let is_repair = rewind.repair().is_some();
    if !request.dry_run {
        rewind.hold_children(&plan);
        let command = Command::Rewind(Box::new(RewindRequest { id: id.clone(), rewind }));
        service.commit(caller, Some(request::request_id(&request.request_id)?), command).await?;
        let follower = Follower::of(Arc::clone(&service.cluster), caller.clone(), id, session.generation);
        let limit = confirmation::time_limit(request, is_repair);
        if let Confirmation::Unanswered = confirmation::await_cut(follower, &session, limit, done).await? {
            let separator = if reply.warning.is_empty() { "" } else { "; it " };
            reply.warning.extend([separator, "has yet to go back, and its agent may refuse that: check its timeline"]);
        }
    } else if is_repair
        && !request.force
        && let Some(copy) = run_blocking(|| rehearse(&session, &own.spec, &plan))
    {
        let warning = foresee(trial.run(&copy, None).await?, &mut plan);
        if reply.warning.is_empty() {
            reply.warning = warning.unwrap_or_default();
        }
    }
    Ok(v1::AppRewindReply { plan: Some(convert::rollback(&plan, &roles(&saved, &spec))), ..reply })
}

/// The target of a rewind, which passes no checkpoint.
fn aim(session: &Session, spec: &RevisionSpec, request: &v1::AppRewindRequest) -> Result<Target, Refusal> {
    let target = find_target(&Saved::copy(session, spec), given(&request.role), given(&request.step))?;
    let missing = format!("the last step of session `{}` has not failed: name a step or a role", session.id);
    target.ok_or(Refusal::Invalid(missing))
}

/// Makes a plan exact with the finding of its dry run, and returns a warning. Without a finding, the plan keeps its conditions.
fn foresee(finding: Finding, plan: &mut Rollback) -> Option<String> {
    match finding {
        Finding::Rehearsed(prognosis) => {
            prognosis.settle(plan);
            prognosis.pauses_because.map(|cause| format!("would pause, because {cause}"))
        }
        Finding::Differs(why) => Some(format!("would fail: {why}")),
        Finding::Compatible | Finding::Changed(_) | Finding::Unverified(_) | Finding::Unchecked(_) => None,
    }
}

/// Says who has asked for a rewind or a repair, and why.
fn cause(caller: &Caller, request: &v1::AppRewindRequest, options: &RewindOptions) -> String {
    let what = match given(&request.step) {
        Some(step) if options.repair.is_some() || options.result.is_some() => format!("a repair of step `{step}`"),
        _ => "a rewind".to_owned(),
    };
    let who = caller.operation().map_or_default(|it| format!(" by {}", it.who));
    let why = given(&request.reason).map_or_default(|reason| format!(": {reason}"));
    cut(&format!("{what}{who}{why}"), PREVIEW_BYTES)
}

/// Validates the operator's options.
fn options(request: &v1::AppRewindRequest, repair: Option<RepairOptions>) -> Result<Box<RewindOptions>, RequestError> {
    let (result, confirmed, undone) = (request.result.clone(), request.confirm.clone(), request.undone.clone());
    let choices = Choices { kept: request.keep.clone(), asked_again: request.ask_again.clone() };
    let answers = repair.is_none().then_some(choices);
    let options = RewindOptions { result, confirmed, undone, repair, answers, ..RewindOptions::default() };
    let names = options.confirmed.iter().chain(&options.undone).chain(&request.keep).chain(&request.ask_again);
    let bytes: usize = options.result.iter().chain(names).map(|it| it.len() + 1).sum();
    let has_repair = options.result.is_some() || !options.confirmed.is_empty() || !options.undone.is_empty();
    let problem = match options.result.as_deref().map(serde_json::from_str::<serde::de::IgnoredAny>) {
        _ if bytes == 0 => return Ok(Box::new(options)),
        _ if !request.fork_as.is_empty() && has_repair => "a fork takes no `result`, `confirm` or `undone`".to_owned(),
        _ if bytes > SUPPLIED_BYTES => format!("the result and the names exceed {} KiB", SUPPLIED_BYTES >> 10),
        Some(Err(error)) => format!("the result is not JSON: {error}"),
        Some(_) if request.step.is_empty() => "a result needs a step\nhint: name it with `--step`".to_owned(),
        _ => return Ok(Box::new(options)),
    };
    Err(RequestError::invalid(problem))
}

/// Replays copies of a session with the code on which it continues.
struct Trial<'a> {
    cluster: &'a ClusterHandle,
    revision: RevisionId,
    network: Shared<Network>,
    /// The session moves to the revision, and to the latest revision of every service.
    upgrades: bool,
}

impl Trial<'_> {
    async fn run(&self, session: &Session, plan: Option<&Rollback>) -> Result<Finding, RequestError> {
        let Trial { cluster, revision, .. } = *self;
        let target = cluster.replica.machine().state().apps().revision(revision).map(|it| Arc::clone(&it.spec));
        let target =
            target.ok_or_else(|| RequestError::invalid("the session's revision no longer exists".to_owned()))?;
        let binding = if self.upgrades { session.binding.without_versions() } else { session.binding.clone() };
        let copy = session.with_binding(binding);
        compatibility::replay(cluster, (&copy, plan), (revision, &target), self.network.clone()).await
    }

    /// Checks journals that other code has written, and returns the warnings. The inner error is about those from before a release.
    async fn replay_to_line(
        &self,
        session: &Session,
        plan: &Rollback,
    ) -> Result<Result<v1::AppControlReply, String>, RequestError> {
        // Whether a result decodes is a separate question.
        let cuts = Rollback { terms: None, ..plan.clone() };
        if self.upgrades {
            let tried = (session, Some(&cuts));
            return compatibility::check_move(self.cluster, tried, self.revision, self.network.clone()).await.map(Ok);
        }
        match self.run(session, Some(&cuts)).await? {
            Finding::Differs(why) => Ok(Err(format!(
                "its code cannot replay the kept round from before the release: {why}\n\
                 hint: release code that repeats that round up to the step, and add `--upgrade`; `--force` skips this check"
            ))),
            finding => compatibility::reply(&session.id, 0, finding).map(Ok),
        }
    }
}

/// Rejects a supplied result unless a worker has decoded it in a trial.
fn check_result(finding: Finding) -> Result<(), String> {
    match finding {
        Finding::Compatible | Finding::Changed(_) | Finding::Unverified(_) | Finding::Rehearsed(_) => Ok(()),
        Finding::Differs(why) => Err(why),
        Finding::Unchecked(why) => Err(format!(
            "no worker could decode the result in advance, because {why}\n\
             hint: `--force` skips that check, and the session then pauses if the result does not decode"
        )),
    }
}

async fn fork(
    service: &AppsService,
    caller: &Caller,
    found: &Found,
    request: &v1::AppRewindRequest,
) -> Result<v1::AppRewindReply, RequestError> {
    caller.check_session_access(&request.fork_as)?;
    let (cluster, id) = (&*service.cluster, SessionId(request.fork_as.clone()));
    let original = found.summary();
    let saved = journals(cluster, found).await?;
    let (role, step) = (given(&request.role), given(&request.step));
    let Continuation { revision, spec, renumbered, .. } =
        continuation(cluster, &original, &saved, request.upgrade).await?;
    let planned = forks::plan(cluster, (found, saved), &spec, (role, step)).await;
    let choices = Choices { kept: request.keep.clone(), asked_again: request.ask_again.clone() };
    let refuse = |why: String| RequestError::invalid(format!("session `{}` was not forked: {why}", request.id));
    let planned = planned.and_then(|mut fork| match fork.decide_answers(&choices).map_err(refuse)? {
        Some(why) if !request.dry_run => Err(refuse(why)),
        objection => Ok((fork, objection)),
    });
    // A retry succeeds although the original has since moved on.
    let is_its_fork = |summary: Summary| summary.labels.get(ORIGINAL_LABEL) == Some(&request.id);
    if planned.is_err() && !request.dry_run && lookup::summary(cluster, &id).is_ok_and(is_its_fork) {
        return Ok(v1::AppRewindReply::default());
    }
    let (Fork { mut saved, mut labels, plan, borrowed }, objection) = planned?;
    // A kept checkpoint may have other sizes.
    if saved.network.patches != renumbered.patches {
        saved.network = Shared::new(Network { patches: renumbered.patches.clone(), ..(*saved.network).clone() });
    }
    let mut reply =
        v1::AppRewindReply { plan: Some(convert::fork(&plan, &borrowed, &roles(&saved, &spec))), ..Default::default() };
    if let Some(why) = objection {
        reply.warning = format!("needs a confirmation: {why}");
        reply.needs_decision = true;
    }
    if !request.dry_run {
        labels.retain(|key, _| {
            ![PARENT_LABEL, SCHEDULE_LABEL, RESTORED_LABEL, PAUSED_BY_RESTORE_LABEL].contains(&key.as_str())
        });
        labels.insert(ORIGINAL_LABEL.to_owned(), request.id.clone());
        let source = Ancestor { id: original.id, generation: original.generation };
        let inherited = original.provenance.as_deref();
        saved.provenance = Some(Box::new(Provenance::below(Starter::Fork, source, inherited)));
        let restore = Restore { id, revision, timeout_ms: None, labels, saved };
        reply.created = start(service, caller, restore).await? == Reply::Started { created: true };
    }
    Ok(reply)
}

pub(super) fn given(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

fn roles<'a>(saved: &'a Saved, spec: &RevisionSpec) -> Vec<(&'a str, bool)> {
    saved.network.roles.iter().map(|role| (role.name.as_str(), spec.is_external(&role.name))).collect()
}

pub(super) async fn journals(cluster: &ClusterHandle, found: &Found) -> Result<Saved, RequestError> {
    found.journals(cluster).await?.ok_or_else(|| {
        RequestError::invalid(format!(
            "the history has no journals of session `{}`: it finished before feature level 6, or had more than {} MiB since its \
             last checkpoints",
            found.summary().id,
            SAVED_BYTES >> 20
        ))
    })
}

async fn continuation(
    cluster: &ClusterHandle,
    summary: &Summary,
    saved: &Saved,
    upgrades: bool,
) -> Result<Continuation, RequestError> {
    let (id, app) = (&summary.id, &summary.app);
    if !upgrades {
        let machine = cluster.replica.machine();
        let own =
            machine.state().apps().revisions().find(|(_, it)| it.spec.app == *app && it.number == summary.revision);
        // Revision numbers restart at 1 if an app is deleted and redeployed, so ignore revisions newer than the session's end.
        let own = own.filter(|(_, it)| summary.finished.is_none_or(|finished| it.deployed <= finished));
        let own = own.and_then(|(revision, it)| Some((revision, it.spec.workflow(&saved.workflow)?)));
        let (revision, own) = own.ok_or_else(|| {
            Refusal::Invalid(format!(
                "revision {} of app `{app}`, which ran session `{id}`, no longer exists\nhint: pass `--upgrade` to use the latest",
                summary.revision
            ))
        })?;
        return Ok(Continuation { revision, spec: Arc::clone(own), network: None, renumbered: saved.network.clone() });
    }
    let (revision, spec) = sizes::latest(cluster, &saved.name())?;
    let Some((network, renumbered)) = sizes::for_journals(cluster, &spec, &saved.network).await? else {
        return Err(RequestError::invalid(format!(
            "the current version of app `{app}` has another protocol than session `{id}`, so it cannot replay its journals"
        )));
    };
    Ok(Continuation { revision, spec, network: Some(network), renumbered })
}

async fn start(service: &AppsService, caller: &Caller, mut restore: Restore) -> Result<Reply, RequestError> {
    service.cluster.check_capacity(&restore.id.0)?;
    let (apps, inherited) = (caller.access()?.apps, &mut restore.saved.apps);
    // Keep the stricter app prefix. Both are prefixes of the app's name, so the longer one implies the other.
    if apps.len() > inherited.len() {
        *inherited = apps;
    }
    let sessions = caller.access()?.sessions;
    if sessions.len() > restore.saved.sessions.len() {
        restore.saved.sessions = sessions;
    }
    // The fork gets copies of the large values, because the original's are deleted with it.
    snapshots::load_values(&service.cluster, &restore.id, &mut restore.saved).await?;
    let commit = |restore| service.commit(caller, None, Command::Restore(Box::new(restore)));
    snapshots::commit_with_values(&service.cluster, restore, commit).await
}
