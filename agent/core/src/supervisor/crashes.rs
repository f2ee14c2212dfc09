//! Decides what happens when a role crashes or raises an error: it restarts, the protocol takes a failure branch, or the session pauses.
//! Every recovery begins here.

use rekindle_model::interactions::ledger::{Decision, Dispute, Memo, ReplayNote};
use rekindle_model::journal::{Death, Event};
use rekindle_model::limits;
use rekindle_model::printable::with_flags;
use rekindle_model::report::{Record, Release};
use rekindle_model::revision::Policy;
use rekindle_model::revision::widening::Scope;
use rekindle_model::session::lifecycle::Retry;
use rekindle_model::session::timeline::cut;
use rekindle_model::values::payload::truncated;
use rekindle_protocol::image::RoleId;
use rekindle_wire::frames::{Restart, RestartKind};
use rekindle_wire::matching::MISTYPED_MEMO;

use super::effects::{compensation, losses};
use super::role::Setback;
use super::{Lifecycle, NEVER, Slot, Stores, awaits_worker, branches, dependencies};
use crate::interactions::Cancel;
use crate::interactions::matching::RAISED_MEMO;
use crate::journal::{Cause, Env, Reporter, Violation};

const STEP_NOT_REPEATED_HINT: &str = "restarts replay the failure of this step, because running it again could repeat its effect; give it \
                            `retry=` or more attempts, or make it idempotent and without a compensation";

#[derive(Debug)]
pub(crate) enum Failure {
    Exception {
        error: String,
        traceback: String,
        /// The error for the app's code, if `error` has masks.
        exact: Option<String>,
    },
    Violation(Violation),
    /// The instance's process died. The failure is `charged` to the role if no other instance can be the cause.
    Process {
        cause: String,
        charged: bool,
        /// Unset if only the instance has crashed.
        death: Option<Death>,
    },
}

impl Failure {
    /// An exception that only people read about.
    pub(crate) fn of(error: String) -> Self {
        Failure::Exception { error, traceback: String::new(), exact: None }
    }

    /// The parts of a `failed` frame.
    pub(crate) fn of_frame(error: String, traceback: Option<String>, body: &[u8]) -> Self {
        let exact = (!body.is_empty()).then(|| String::from_utf8_lossy(body).into_owned());
        Failure::Exception { error, traceback: traceback.unwrap_or_default(), exact }
    }

    fn exact(&self) -> Option<&String> {
        if let Failure::Exception { exact, .. } = self { exact.as_ref() } else { None }
    }

    fn into_message(self) -> String {
        match self {
            Failure::Exception { error, .. } | Failure::Process { cause: error, .. } => error,
            Failure::Violation(violation) => violation.to_string(),
        }
    }

    fn death(&self) -> Option<&Death> {
        if let Failure::Process { death, .. } = self { death.as_ref() } else { None }
    }

    fn kind(&self) -> RestartKind {
        match self {
            Failure::Exception { .. } => RestartKind::Exception,
            Failure::Violation(_) => RestartKind::Violation,
            Failure::Process { .. } => RestartKind::Crash,
        }
    }
}

/// An exception that follows the result of another request is not the app's fault, so the replay stops for that change instead.
pub(crate) fn blame_changes(slot: &mut Slot, env: &Env, failure: Failure) -> Failure {
    let is_exception = matches!(failure, Failure::Exception { .. }) && !env.cuts_replay;
    let matcher =
        slot.role.as_mut().map(|it| &mut it.instance.matcher).filter(|it| is_exception && it.has_wrong_result());
    matcher.and_then(|it| it.check_changes().err()).map_or(failure, Failure::Violation)
}

/// Handles a failure. Returns a pause if the session cannot continue.
pub(crate) fn handle(slot: &mut Slot, env: &Env, stores: &mut Stores, failure: Failure) -> Option<Release> {
    let role = slot.role.as_mut().filter(|role| role.lifecycle == Lifecycle::Running)?;
    let may_pause = env.stop.is_none() && !slot.track.was_ended();
    let is_mistyped =
        |dispute: &Dispute| matches!(dispute, Dispute::Memo { key, .. } if key.starts_with(MISTYPED_MEMO));
    let Some(dispute) = role.instance.matcher.dispute.take_if(|it| may_pause && is_mistyped(&it.0)) else {
        return recover(slot, env, stores, failure);
    };
    role.restart_at(NEVER);
    Some(pause_for_signal(slot.track.role, dispute.0, failure, env, stores))
}

fn recover(slot: &mut Slot, env: &Env, stores: &mut Stores, failure: Failure) -> Option<Release> {
    let role = slot.role.as_mut()?;
    let (network, track, id, now) = (&env.network, &slot.track, slot.track.role, env.now);
    let (name, is_running) = (network.role_name(id), env.stop.is_none());
    if role.compensation.is_some() {
        if let Failure::Process { cause, charged, .. } = &failure
            && (env.spec.is_attached() || !charged)
        {
            return interrupt_compensation(slot, env, &mut stores.reporter, cause, *charged);
        }
        return compensation::fail(role, track, env, stores, &failure.into_message());
    }
    if (track.was_ended() || track.returned().is_some()) && is_running {
        role.restart_at(NEVER);
        return None;
    }
    let (error, cause, charged, allowed) = assess(&failure, name, env);
    if let Failure::Violation(violation) = &failure {
        stores.reporter.diagnose(&cause, violation.to_cause(name));
    }
    let (kind, mut death) = (failure.kind(), failure.death().cloned());
    let failed_steps = if kind == RestartKind::Exception { role.blame_steps(track) } else { Vec::new() };
    stores.reporter.log(id, "error", log_text(&failure, &cause), env);
    if let Some(provider) = role.outage_state.outage.filter(|_| kind != RestartKind::Violation) {
        dependencies::restart_uncharged((id, role), provider, &cause, env, &mut stores.reporter, &stores.channels);
        return None;
    }
    let (dispute, position) = role.instance.matcher.dispute.take().map(|it| *it).unzip();
    let reorders = matches!(dispute, Some(Dispute::Order | Dispute::Changes(_))) && stores.calls.may_reorder(id);
    let accepts_divergence =
        reorders || track.policy == Policy::ReplayOrRollBack || stores.calls.state.accepts_divergence;
    let position = position.map_or(track.progress.position, |it| it.max(track.base().position));
    let was_replaying = dispute.is_some() || track.recorded().is_some() || role.steps.has_open_attempts();
    if kind == RestartKind::Violation && accepts_divergence && was_replaying && !env.cuts_replay {
        role.instance.matcher.prepare_cut(id, env, &mut stores.reporter, &mut stores.calls);
        (role.restart, role.setback) =
            (Some(Restart::new(kind, &cause)), Some(Setback::Diverged(position, cause.clone())));
        role.restart_at(now);
        stores.reporter.report_recovery(id, cause, stores.channels.is_closed(id), env);
        return None;
    }
    let failures = role.count_failure(track, charged, now);
    role.restart = Some(Restart::new(kind, &cause));

    let on_failure = branches::on_failure(track, env);
    let scope = scope_of(kind, (failures, allowed), on_failure.map(|(_, count)| count), env);
    let mut cause = cause;
    if track.machine(network).may_crash && on_failure.is_none() && charged && is_running && track.recorded().is_none() {
        role.restart_at(NEVER);
        if track.is_exposed {
            role.setback = Some(Setback::StaysDown);
        } else {
            branches::stop_permanently(slot, env, stores);
        }
        note_branch(&mut cause, &mut death, "it stays down, and its peers take their `crash` branches");
    } else if let Some((branch, _)) = on_failure.filter(|(_, count)| failures >= *count)
        && branches::give_up(
            slot,
            env,
            stores,
            branch,
            (&truncated(failure.exact().unwrap_or(&error).clone()), failure.exact().is_some()),
            (failures, kind == RestartKind::Crash),
        )
    {
        if let Some(role) = slot.role.as_mut().filter(|_| slot.track.was_ended()) {
            role.restart_at(NEVER);
        }
        note_branch(&mut cause, &mut death, "the runtime took its `on failure` branch");
    } else if scope.is_none() {
        let retry = Retry { role: id, steps: slot.track.retractable(failed_steps.iter().map(|step| step.order)) };
        let reason = format!("{cause} (failure {failures} at the same place)");
        if kind == RestartKind::Exception {
            stores.reporter.diagnose(&reason, Cause::CrashLoop { role: name.to_owned(), error, failures });
        }
        let reason = reason + &describe_last_message(slot, env, stores);
        slot.role.iter_mut().for_each(|role| role.failures.is_violation = kind == RestartKind::Violation);
        record(slot, &mut stores.reporter, Vec::new());
        if let Some(note) = dispute.map(ReplayNote::Dispute) {
            stores.calls.decide(Decision::Replay { role: id, note }, env, &mut stores.reporter);
        }
        if kind == RestartKind::Exception && retry.steps.is_empty() {
            note_exception(slot, env, stores);
        }
        return Some(Release::Paused { reason: truncated(reason), retry: Some(retry) });
    } else {
        let repeatable = failed_steps.iter().filter(|step| step.is_repeatable && is_running);
        let retried = slot.track.retractable(repeatable.map(|step| step.order));
        if is_running && failures == 1 && failed_steps.iter().any(|step| !step.is_repeatable) {
            stores.reporter.log(id, "warning", STEP_NOT_REPEATED_HINT.to_owned(), env);
        }
        if let Some(role) = slot.role.as_mut().filter(|_| !failed_steps.is_empty()) {
            role.steps.reruns.note(id, slot.track.events(), &retried);
            role.waited_at = Some(slot.track.end().saturating_sub(retried.len() as u64));
        }
        slot.role.as_mut()?.setback = scope.filter(|it| *it > Scope::Line).map(|it| Setback::Widens(it, cause.clone()));
        record(slot, &mut stores.reporter, retried);
    }
    stores.reporter.report_failure(id, cause, (stores.channels.is_closed(id), death), env);
    None
}

/// The error of a role, the cause that names the role, whether the failure counts, and how many such failures are allowed.
fn assess(failure: &Failure, name: &str, env: &Env) -> (String, String, bool, u32) {
    match failure {
        Failure::Exception { error, .. } => (error.clone(), format!("role `{name}` raised {error}"), true, u32::MAX),
        Failure::Process { cause, charged, .. } => {
            let allowed = if *charged { env.spec.max_deaths() } else { u32::MAX };
            (format!("the worker {cause}"), format!("the worker of role `{name}` {cause}"), *charged, allowed)
        }
        // The same code would repeat the violation, so one retry is enough.
        Failure::Violation(what) => (what.to_string(), format!("role `{name}` was stopped: {what}"), true, 1),
    }
}

fn log_text(failure: &Failure, cause: &str) -> String {
    match failure {
        Failure::Exception { traceback, .. } if !traceback.is_empty() => tail(traceback),
        _ => truncated(cause.to_owned()),
    }
}

/// The end of a pause's reason; empty if the role has received nothing.
fn describe_last_message(slot: &Slot, env: &Env, stores: &Stores) -> String {
    stores.channels.last_message(&slot.track).map_or_default(|(from, number, message)| {
        format!("; its last message was `{}`, number {number} from `{}`", message.label, env.network.role_name(from))
    })
}

/// How far to recover from a failure, or `None` if the session pauses. A role keeps restarting until its `on failure` branch is due.
fn scope_of(kind: RestartKind, (failures, allowed): (u32, u32), branch_at: Option<u32>, env: &Env) -> Option<Scope> {
    let awaits_branch = branch_at.is_some_and(|count| failures < count);
    let excess = if awaits_branch { 0 } else { failures.saturating_sub(allowed.min(env.spec.max_restarts)) };
    // No other role's restart corrects code that breaks the protocol or differs from its journal.
    let may_widen = env.stop.is_none() && kind != RestartKind::Violation;
    if may_widen { env.spec.scope(excess) } else { (excess == 0).then_some(Scope::Line) }
}

/// Pauses the session at a signal that its role cannot decode. No restart or failure branch would give the sender's value its effect.
fn pause_for_signal(role: RoleId, dispute: Dispute, failure: Failure, env: &Env, stores: &mut Stores) -> Release {
    let problem = match failure {
        Failure::Violation(Violation::Divergence { what, .. }) => what,
        failure => failure.into_message(),
    };
    stores.calls.decide(Decision::Replay { role, note: ReplayNote::Dispute(dispute) }, env, &mut stores.reporter);
    let reason = format!(
        "[WRONG_TYPE] in role `{}`, {}\nhint: `rekindle session resume {}` discards it, and the role waits for \
         another; to use it instead, let the code accept it, and resume the session without that flag",
        env.network.role_name(role),
        cut(&problem, limits::TEXT_BYTES / 2),
        with_flags(&env.id_for_shell(), "--accept-changes")
    );
    Release::Paused { reason, retry: None }
}

fn note_branch(cause: &mut String, death: &mut Option<Death>, branch: &str) {
    *cause = format!("{cause}; {branch}");
    if let Some(death) = death {
        death.takes_branch = true;
    }
}

/// Remembers that the role's last effects may be the cleanup of an exception, for the hint of a replay that differs.
fn note_exception(Slot { track, .. }: &Slot, env: &Env, stores: &mut Stores) {
    let has_effects = stores.calls.state.calls_of(track.role).any(|(_, call)| call.is_effect());
    if has_effects && track.recorded().is_none() {
        let memo = Memo { value: String::new(), position: Some(track.end()) };
        let note = ReplayNote::Memo { key: format!("{RAISED_MEMO}{}", track.end()), memo };
        stores.calls.decide(Decision::Replay { role: track.role, note }, env, &mut stores.reporter);
    }
}

/// The death of an attached or shared worker uses up no attempt of a compensation or a lookup. It counts like any other death.
fn interrupt_compensation(
    slot: &mut Slot,
    env: &Env,
    reporter: &mut Reporter,
    cause: &str,
    charged: bool,
) -> Option<Release> {
    let id = slot.track.role;
    let failures = slot.role.as_mut()?.count_failure(&slot.track, charged, env.now);
    let cause = truncated(format!("during a rollback, the worker of role `{}` {cause}", env.network.role_name(id)));
    reporter.log(id, "error", cause.clone(), env);
    record(slot, reporter, Vec::new());
    let is_exhausted = charged && failures > env.spec.max_deaths();
    is_exhausted.then_some(Release::Paused { reason: cause, retry: None })
}

/// Stores the role's failure count, and deletes the outcomes of the steps that its next instance runs again.
fn record(slot: &mut Slot, reporter: &mut Reporter, retried: Vec<u64>) {
    let Some(failures) = slot.role.as_ref().map(|role| role.failures) else { return };
    slot.track.retract(&retried);
    reporter.push(Record::Failed { role: slot.track.role, failures, retried });
}

/// Cancels an instance whose replay cannot continue, if the session was stopped with `cuts_replay`. Returns whether it did.
///
/// The instance has registered the compensations of the steps that it has replayed, and of no later ones.
pub(crate) fn cut_replay(slot: &mut Slot, env: &Env, stores: &mut Stores, violation: &str) -> bool {
    let Stores { reporter, channels, calls, .. } = stores;
    let Slot { track, role: Some(role), .. } = slot else { return false };
    if !env.cuts_replay || role.lifecycle != Lifecycle::Running || role.instance.cancel != Cancel::NotSent {
        return false;
    }
    let unreplayed = losses::unreplayed_effects(track, calls);
    let skipped = track.skip_to_cancellation();
    role.instance.send_cancel(env.stop.clone().unwrap_or_default(), track.progress.position);
    if track.recorded().is_some() {
        track.pass(None);
        return true;
    }
    for key in unreplayed {
        calls.decide(Decision::Skip { role: track.role, key }, env, reporter);
    }
    reporter.record(track, Event::Cancelled);
    reporter.mark_choice();
    let name = env.network.role_name(track.role);
    let steps =
        if skipped.is_empty() { String::new() } else { format!(", without compensating `{}`", skipped.join("`, `")) };
    let cause = format!("role `{name}` was cancelled where its replay ended{steps}: {violation}");
    reporter.log(track.role, "error", cause.clone(), env);
    reporter.report_recovery(track.role, cause, channels.is_closed(track.role), env);
    true
}

/// Cancels the roles that wait in replay for messages which a cancelled role no longer repeats. Returns whether there were any.
pub(crate) fn cut_starved_replays(slots: &mut [Slot], env: &Env, stores: &mut Stores) -> bool {
    let is_settled =
        |slot: &Slot| slot.is_blocked() && slot.role.as_ref().is_none_or(|it| !it.instance.is_out_of_credit());
    if !env.cuts_replay || !slots.iter().all(is_settled) || awaits_worker(slots) {
        return false;
    }
    let mut any = false;
    for slot in slots.iter_mut().filter(|slot| slot.track.recorded().is_some()) {
        any |= cut_replay(slot, env, stores, "its next message was not sent again");
    }
    any
}

/// Keeps the end of a traceback, which is the informative part.
fn tail(text: &str) -> String {
    text[text.ceil_char_boundary(text.len().saturating_sub(limits::TEXT_BYTES))..].to_owned()
}
