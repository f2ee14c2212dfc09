//! Drives `session repair` after its rollback. The restarted roles reuse the outcomes of the calls that they repeat unchanged, in the
//! original order. The effects that no role repeats are then compensated, or the session pauses if one cannot be undone.

use std::collections::BTreeSet;

use rekindle_model::directive::Prognosis;
use rekindle_model::interactions::effects::{Call, Consent, Displaced, Fate};
use rekindle_model::interactions::ledger::{Class, Decision, LeftoverId};
use rekindle_model::printable::{shell_word, with_flags};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;

use super::discrepancies::{self, holds_token};
use crate::interactions::claims::repairs::is_comparable;
use crate::interactions::claims::rules::{Contest, Request, Ruling};
use crate::interactions::{CallLog, StepTag};
use crate::journal::Env;
use crate::supervisor::checkpoints::stable_line;
use crate::supervisor::{Lifecycle, Role, Slot, Stores, coded_roles};

/// The number of calls that a pause describes.
const SHOWN_CALLS: usize = 4;
const CALLBACK_HINT: &str = "\nhint: the URL of a callback is in such a call, and is still valid; to replace it, repeat the repair with `--ask-again callback`";
const URL_HINT: &str = "\nhint: a page that was opened before the repair can still answer; resume with `--keep callback` if that counts, or with `--ask-again callback` for a new URL";
const UUID_HINT: &str = "\nhint: its provider may answer an old UUID with the cancelled effect; the UUIDs from before the repaired step or before a lasting effect stay the same, and after `--result` all do, unless you repeat the command with `--new-uuids`";

/// Takes the next decision of a repair, and returns whether there was one. `is_finished` is set if every role has returned.
pub(crate) fn advance(slots: &mut [Slot], env: &Env, stores: &mut Stores, is_finished: bool) -> bool {
    let is_quiet = is_finished || is_quiet(slots, env, &stores.calls);
    let mut turns: Vec<_> = slots.iter().filter_map(|slot| Some((slot, next_turn(slot.role.as_ref()?)?))).collect();
    turns.sort_by_key(|(_, (rank, _))| *rank);
    for (slot, (rank, request)) in turns {
        let Some(role) = slot.role.as_ref() else { continue };
        let passed = stores.calls.passed_by(request, &role.instance.contests);
        let is_next = passed.is_empty() && !awaits_supplied(slot, &stores.calls);
        if (is_quiet || is_next) && stores.calls.due_turns.insert((request.role, rank)) {
            let outdated = stores.calls.outdated_by(request, passed);
            if !outdated.is_empty() {
                stores.calls.decide(Decision::Outdate(outdated), env, &mut stores.reporter);
            }
            return true;
        }
    }
    let contests = || coded_roles(slots).filter(|it| is_running(it)).flat_map(|role| role.instance.contests.values());
    let is_contested =
        |it: &Contest| it.turn.is_none() && matches!(stores.calls.rule(&it.request, env), Ruling::Contested(_));
    if !is_quiet || !contests().all(is_contested) {
        return false;
    }
    let cause = match contests().min_by_key(|it| it.since) {
        Some(Contest { request, .. }) => {
            format!("role `{}` now calls {}", env.network.role_name(request.role), request.call.describe())
        }
        None if is_finished => "the session now ends".to_owned(),
        None => "the session now waits".to_owned(),
    };
    let urls = if Mutant::RepairKeepsUrls.is_injected() { Vec::new() } else { stores.calls.state.changed_urls() };
    let objection = objection(&cause, !urls.is_empty(), env, &stores.calls);
    if stores.calls.state.is_rehearsal {
        let open = stores.calls.state.leftovers().filter(|(.., it)| it.open_repair().is_some());
        let unclaimed = open.map(|(role, _, it)| (role, it.key.clone())).collect();
        stores.calls.findings.prognosis = Some(Prognosis { unclaimed, pauses_because: objection.map(|_| cause) });
        return false;
    }
    if is_finished {
        // The returns become stable first, so that neither a pause nor a compensation makes a role run again.
        stable_line::commit(slots, env, stores, true);
    }
    if !urls.is_empty() {
        stores.calls.decide(Decision::ChangedUrls(urls), env, &mut stores.reporter);
    }
    match objection {
        Some(reason) => discrepancies::pause(reason, unclaimed_effects(&stores.calls), stores),
        None => conclude(&cause, env, stores),
    }
    true
}

/// Gives up the leftovers that no call has claimed.
pub(crate) fn conclude(cause: &str, env: &Env, stores: &mut Stores) {
    stores.calls.due_turns.clear();
    stores.calls.is_concluding = true;
    discrepancies::give_up(Decision::Conclude, unclaimed_effects(&stores.calls), cause, env, stores);
}

fn unclaimed_effects(calls: &CallLog) -> Vec<LeftoverId> {
    calls.state.select(|_, it| it.open_repair().is_some() && it.class().is_effect())
}

fn is_running(role: &Role) -> bool {
    role.lifecycle == Lifecycle::Running
}

/// The role's claim with the lowest rank, among those that wait for their turns.
fn next_turn(role: &Role) -> Option<(u64, &Request)> {
    let contests = role.instance.contests.values().take_while(|_| is_running(role));
    contests.filter_map(|it| Some((it.turn?.rank()?, &it.request))).min_by_key(|(rank, _)| *rank)
}

/// Whether a step of the role is about to get an operator's result, which is the first outcome past the line.
fn awaits_supplied(Slot { track, role, .. }: &Slot, calls: &CallLog) -> bool {
    let mut running = role.iter().flat_map(|role| role.instance.steps.tagged(StepTag::Granted));
    running.any(|(_, step)| calls.state.supplied(track.role, step.attempt.step(), None).is_some())
}

/// Whether no role is on its way to another call. One that never reports being blocked gets `claim_timeout`.
fn is_quiet(slots: &[Slot], env: &Env, calls: &CallLog) -> bool {
    let is_overdue =
        coded_roles(slots).any(|role| discrepancies::timeout_of(role, env, calls).is_some_and(|at| at <= env.now));
    slots.iter().all(|slot| {
        let Some(role) = slot.role.as_ref().filter(|it| !it.has_returned() && !it.is_dormant()) else { return true };
        if role.lacks_worker() {
            return role.absence.need.is_none() && slot.track.recorded().is_none();
        }
        let had_ended = |key: &str| calls.call(slot.track.role, key).is_some_and(Call::has_claimed_outcome);
        // It continues in another process.
        let is_leaving = role.instance.has_stopped() || role.instance.evacuation_deadline().is_some();
        let is_waiting = (role.is_blocked() || role.instance.runs_a_step())
            && !role.instance.awaits_repeated_end(had_ended)
            && !is_leaving;
        is_running(role)
            && role.instance.outbox.queued() == 0
            && !awaits_supplied(slot, calls)
            && (is_waiting || (is_overdue && slot.track.recorded().is_none()))
    })
}

/// The reason for a pause, unless every unclaimed effect can be compensated and safely repeated, or has an operator's consent,
/// and no URL needs a decision.
fn objection(cause: &str, has_changed_url: bool, env: &Env, calls: &CallLog) -> Option<String> {
    // The resume of a repair that release 0.7.0 has begun keeps the URL of any call.
    let is_held = |it: &Displaced| calls.state.answers.is_none() && holds_token(it, calls) && it.class().is_effect();
    let is_unconfirmed = |it: &Displaced| it.repair.is_some_and(|it| !it.is_confirmed);
    let stays = |role, it: &Displaced| {
        let fate = it.corrected_fate(calls.state.edition_rules(role).keeps_failed_keys);
        matches!(fate, Some(Fate::Irreversible | Fate::Uncompensated)) && is_unconfirmed(it)
    };
    let mut open: Vec<_> = calls.state.leftovers().filter(|(.., it)| it.open_repair().is_some()).collect();
    // The pause asks about every unclaimed effect again, so `resume` also demands the confirmations of an earlier pause.
    let names: BTreeSet<&str> =
        open.iter().filter(|(role, _, it)| stays(*role, it)).map(|(.., it)| it.call.listed_name()).collect();
    open.retain(|(.., it)| it.consent != Consent::Given);
    open.sort_by_key(|(.., it)| it.call.place.rank);
    let (lasting, mut reused): (Vec<_>, Vec<_>) =
        open.into_iter().partition(|(role, _, it)| stays(*role, it) || is_held(it));
    reused.retain(|(.., it)| it.may_rely_on_uuid() && is_unconfirmed(it));
    let (mut risks, mut hints) = (Vec::new(), String::new());
    if !lasting.is_empty() {
        risks.push(format!("leave behind {}", describe_all(&lasting)));
    }
    if lasting.iter().any(|(.., it)| is_held(it)) {
        hints.push_str(CALLBACK_HINT);
    }
    if has_changed_url {
        risks.push("reuse the URL of a callback or a link for a changed question".to_owned());
        hints.push_str(URL_HINT);
    }
    if !reused.is_empty() {
        risks.push(format!("compensate {}, whose repeat may pass the same `ctx.uuid()`", describe_all(&reused)));
        hints.push_str(UUID_HINT);
    }
    if risks.is_empty() || Mutant::RepairNeverPauses.is_injected() {
        return None;
    }
    let needs_flags = env.rules.explicit_choices && calls.state.answers.is_some();
    let flags: Vec<String> =
        names.into_iter().filter(|_| needs_flags).map(|name| format!("--confirm {}", shell_word(name))).collect();
    let arguments = with_flags(&env.id_for_shell(), &flags.join(" "));
    Some(format!(
        "the repair would {}, because {cause}; nothing has been compensated{hints}\n\
         hint: `rekindle session resume {arguments}` compensates what it can, lists the rest in `orphaned_steps`, and then makes the new calls, which may repeat them{}",
        risks.join(", and "),
        discrepancies::undone_hint(&unclaimed_effects(calls), env, calls)
    ))
}

fn describe_all(leftovers: &[(RoleId, &String, &Displaced)]) -> String {
    let mut shown: Vec<String> = leftovers.iter().take(SHOWN_CALLS).map(|(.., it)| describe(it)).collect();
    shown.extend((leftovers.len() > SHOWN_CALLS).then(|| format!("{} more", leftovers.len() - SHOWN_CALLS)));
    shown.join(", ")
}

fn describe(leftover: &Displaced) -> String {
    let call = leftover.call.describe();
    match leftover.class() {
        Class::Reversible => call,
        _ if !is_comparable(&leftover.call) => format!("{call} (its arguments cannot be compared)"),
        _ if leftover.success().is_none() && !leftover.call.is_child() => format!("{call} (it may have taken effect)"),
        _ => call,
    }
}
