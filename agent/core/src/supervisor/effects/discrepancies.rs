//! Handles a *discrepancy*: after a rollback, a role does not repeat an effect that could not be undone, such as a mail that it has sent.
//! The session pauses, or it continues and lists the effect for an operator.
//!
//! A role restarts if accepting a discrepancy compensates one of its steps. `on_orphan="report"` accepts at once, but
//! still pauses if a step that is not idempotent is called again in the same place with other arguments, if a
//! compensation could not be saved, or if the effect has handed out the URL of a callback that stays open.
//!
//! Suppose that a rollback has left a charge in place and reported it. If the role requests the same charge again, it
//! gets the first receipt. This ends once the role is past the loop iteration that it had reached before the rollback.
//! The report stays if a pause has shown the call, if another effect came in between, or if an earlier one was
//! compensated.
//!
//! A session that fails or is cancelled accepts its discrepancies without a pause. If a rollback or a differing replay
//! takes a role back before it has finished its cleanup, such as a `finally` block, the effects that stay are listed. A
//! rollback after the cleanup makes it run again. Its new steps are then listed, but not its children.

use std::collections::BTreeSet;

use rekindle_model::ids::{EntryTime, SessionId};
use rekindle_model::interactions::effects::{Consent, Displaced};
use rekindle_model::interactions::ledger::{Class, Decision, LeftoverId, Standing};
use rekindle_model::limits;
use rekindle_model::rollback::Change;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;

use super::{losses, repairs};
use crate::interactions::CallLog;
use crate::interactions::claims::rules::{Request, Ruling, Turn, pool_of};
use crate::journal::Env;
use crate::supervisor::checkpoints::stable_line;
use crate::supervisor::{Lifecycle, Role, Slot, Stores, coded_roles, is_finished};

pub(crate) fn timeout_of(role: &Role, env: &Env, calls: &CallLog) -> Option<EntryTime> {
    let since =
        role.instance.contests.values().map(|it| it.since).min().filter(|_| role.lifecycle == Lifecycle::Running)?;
    Some(EntryTime(since.max(calls.claimed_at).0.saturating_add(env.claim_timeout_ms())))
}

/// When the next request stops waiting for other claims.
pub(crate) fn deadline(slots: &[Slot], env: &Env, calls: &CallLog) -> Option<EntryTime> {
    coded_roles(slots).filter_map(|role| timeout_of(role, env, calls)).filter(|at| *at > env.now).min()
}

/// Restarts the waits for claims while a member of a pool still runs a leftover, which no other member can claim until it ends.
pub(crate) fn await_members(slots: &mut [Slot], env: &Env, calls: &mut CallLog) {
    let is_busy = |role: &Role| role.instance.is_rolled_back && role.instance.runs_a_step();
    let busy = slots.iter().filter(|slot| slot.role.as_ref().is_some_and(is_busy)).map(|slot| slot.track.role);
    let members = busy.filter(|role| !pool_of(*role, &env.network).is_empty()).collect();
    if !std::mem::replace(&mut calls.busy_members, members).is_empty() {
        let roles = slots.iter_mut().filter_map(|slot| slot.role.as_mut());
        roles.flat_map(|role| role.instance.contests.values_mut()).for_each(|contest| contest.since = env.now);
    }
}

/// Accepts the discrepancies that need no decision: those to which an operator has consented, and those of a stopping session.
pub(crate) fn accept_decided(env: &Env, stores: &mut Stores) {
    if env.stop.is_some() && stores.calls.is_repairing() {
        repairs::conclude("the session is stopping", env, stores);
    }
    let index = stores.calls.index();
    let (leftovers, cause) = match env.stop {
        Some(_) => {
            let is_left = |id: &&LeftoverId| stores.calls.state.leftover(id).is_some();
            (index.owed().chain(index.removed.iter().filter(is_left)).cloned().collect(), "the session is stopping")
        }
        None => (index.consented.clone(), "an operator has accepted the discrepancy"),
    };
    if !leftovers.is_empty() {
        accept(leftovers, cause, env, stores);
    }
}

/// Resolves one discrepancy that no claim can avert any more. Returns whether there was one.
pub(crate) fn resolve(slots: &mut [Slot], env: &Env, stores: &mut Stores) -> bool {
    let index = stores.calls.index();
    if stores.calls.pause.is_some()
        || !index.pending.is_empty()
        || !index.undoing.is_empty()
        || !index.unsettled.is_empty()
    {
        return false;
    }
    if stores.calls.is_repairing() {
        let is_finished = is_finished(slots, env, &stores.channels);
        return repairs::advance(slots, env, stores, is_finished);
    }
    if index.owed().next().is_some()
        && is_finished(slots, env, &stores.channels)
        && !Mutant::EndsWithLeftovers.is_injected()
    {
        let leftovers = index.owed().cloned().collect();
        // The returns become stable first, so that neither a pause nor a compensation makes a role run again.
        stable_line::commit(slots, env, stores, true);
        judge(leftovers, None, env, stores);
        return true;
    }
    let due = coded_roles(slots).find_map(|role| due_contest(role, slots, env, &stores.calls));
    // Claims that only wait for their turns may avert the discrepancy.
    if slots.iter().any(|slot| awaits_turn_in_vain(slot, slots, due.is_some(), env, &stores.calls))
        && stores.calls.give_up_turns()
    {
        return true;
    }
    let Some((request, obstacles)) = due else { return false };
    if request.call.is_effect() && !obstacles.is_empty() {
        judge(obstacles, Some(&request), env, stores);
        return true;
    }
    let contest = slots[request.role.index()].role.as_mut().and_then(|it| it.instance.contests.get_mut(&request.key));
    contest.is_some_and(|it| !std::mem::replace(&mut it.request.has_waited, true))
}

/// Whether the role has a claim whose turn will not come, or with `is_urgent` any that waits for its turn.
fn awaits_turn_in_vain(slot: &Slot, slots: &[Slot], is_urgent: bool, env: &Env, calls: &CallLog) -> bool {
    let Some(role) = slot.role.as_ref().filter(|it| it.lifecycle == Lifecycle::Running) else { return false };
    let turns = || role.instance.contests.values().map(|it| it.turn);
    let is_stuck = |it: &Role| {
        it.has_returned() || it.is_dormant() || (it.is_blocked() && it.instance.only_contests_or_receives())
    };
    let is_own = |turn| !matches!(turn, Turn::Read(reader) if reader != slot.track.role);
    turns().any(|it| it.is_some())
        && (is_urgent
            || timeout_of(role, env, calls).is_some_and(|at| at <= env.now)
            || coded_roles(slots).all(is_stuck)
            || (role.instance.only_contests() && turns().all(|it| it.is_some_and(is_own))))
}

/// The request of a role that has waited long enough, with the effects in its way.
fn due_contest(role: &Role, slots: &[Slot], env: &Env, calls: &CallLog) -> Option<(Request, Vec<LeftoverId>)> {
    let is_overdue = timeout_of(role, env, calls)? <= env.now && calls.busy_members.is_empty();
    let awaits_turn = || role.instance.contests.values().any(|it| it.turn.is_some());
    if !is_overdue && (!role.instance.only_contests() || awaits_turn()) {
        return None;
    }
    let contested = role.instance.contests.values().filter_map(|it| match calls.rule(&it.request, env) {
        Ruling::Contested(claim) => Some((&it.request, claim)),
        _ => None,
    });
    // A new effect gives up all leftovers of its role, so the claims go first.
    let rank = |claim: &Option<LeftoverId>| {
        claim.as_ref().and_then(|id| calls.state.leftover(id)?.call.place.rank).unwrap_or(u64::MAX)
    };
    let (request, claim) = contested.min_by_key(|(_, claim)| (claim.is_none(), rank(claim)))?;
    let obstacles: Vec<LeftoverId> = calls.obstacles(request, claim.as_ref()).cloned().collect();
    let owners: BTreeSet<RoleId> = obstacles.iter().chain(&claim).map(|id| id.0).collect();
    let may_claim =
        |id: &RoleId| *id != request.role && slots[id.index()].role.as_ref().is_some_and(|it| !it.has_returned());
    let has_hope = owners.iter().any(|owner| may_claim(owner) || pool_of(*owner, &env.network).iter().any(may_claim));
    (is_overdue || !has_hope).then(|| (request.clone(), obstacles))
}

/// Pauses or accepts. Without a request, the session is about to complete.
fn judge(leftovers: Vec<LeftoverId>, request: Option<&Request>, env: &Env, stores: &mut Stores) {
    let calls = &stores.calls;
    let cause = match request {
        Some(it) => format!("role `{}` now calls {}", env.network.role_name(it.role), it.call.describe()),
        None => "the session ends without repeating it".to_owned(),
    };
    let affected = calls.state.with_dependents(&leftovers);
    let unasked = affected
        .iter()
        .filter_map(|id| Some((id.0, calls.state.leftover(id).filter(|it| it.consent != Consent::Given)?)));
    // Resuming gives up all of them, so the warning about a token cannot depend on which call is shown.
    let holder = unasked.clone().map(|(_, it)| it).find(|it| holds_token(it, calls));
    let mut given_up = unasked.clone().map(|(_, it)| it);
    let objections = unasked.filter_map(|(role, it)| Some((role, it, objection(role, it, request, env, calls)?)));
    let Some((role, leftover, hint)) = objections.min_by_key(|(_, it, _)| it.call.place.rank) else {
        return accept(leftovers, &cause, env, stores);
    };
    let state = match leftover.class() {
        Class::Reversible => "on which a later effect rests",
        _ if leftover.open.is_some() => "which was interrupted",
        _ if leftover.is_in_doubt() => "which has failed but may have taken effect",
        _ if leftover.call.has_compensation() => "whose compensation could not be saved",
        _ => "which has no compensation",
    };
    let (name, call) = (env.network.role_name(role), leftover.call.describe());
    let exempted =
        if request.is_some_and(|it| it.differs_only_in_exempt_arguments(leftover)) { VARIES_NOTE } else { "" };
    let reason = format!(
        "role `{name}` was rolled back across {call}, {state}, and {cause}{exempted}\nhint: undo the first call yourself if it must not stay, and \
         resume the session, which compensates what it can and lists the rest in `orphaned_steps`; {hint}"
    );
    let choices = undone_hint(&affected, env, calls);
    let warning = match (holder, given_up.find(|it| has_used_token(it, calls))) {
        (Some(it), _) if !holds_token(leftover, calls) => {
            format!("; it also gives up {}: {TOKEN_HINT}", it.call.describe())
        }
        (None, Some(it)) => format!("; {} {USED_TOKEN_HINT}", it.call.describe()),
        _ => String::new(),
    };
    pause(reason + &warning + &choices, affected, stores);
}

/// Whether one of the leftover's callbacks is no longer a leftover itself. A checkpoint deletes the record of a claimed one.
fn has_used_token(leftover: &Displaced, calls: &CallLog) -> bool {
    leftover.call.callbacks.iter().any(|name| calls.state.leftovers().all(|(.., it)| it.call.name != *name))
}

/// Lists the calls that no compensation undoes, as `resume` takes them.
pub(crate) fn undone_hint(affected: &[LeftoverId], env: &Env, calls: &CallLog) -> String {
    let describe = |id: &LeftoverId| {
        let leftover = calls.state.leftover(id).filter(|it| it.class() == Class::Irreversible)?;
        Some(format!("{} [{}:{}]", leftover.call.describe(), env.network.role_name(id.0), id.1))
    };
    let listed: Vec<String> = affected.iter().filter_map(describe).take(limits::SUMMARY_ENTRIES).collect();
    if listed.is_empty() {
        return String::new();
    }
    format!("; resume with `--undone NAME` for each call that you undo\naffected: {}", listed.join(", "))
}

const VARIES_NOTE: &str =
    "; the calls differ in an argument that `varies` exempts only in a replay, and that still counts after a rollback";
const USED_TOKEN_HINT: &str = "has handed out the URL of a callback whose value the session may have used";
pub(crate) const TOKEN_HINT: &str = "the call has handed out the URL of a callback for which the session still waits, so make sure that its holder does not use it";

/// Why giving up a leftover needs an operator's consent, as the end of a hint.
fn objection(
    role: RoleId,
    leftover: &Displaced,
    request: Option<&Request>,
    env: &Env,
    calls: &CallLog,
) -> Option<&'static str> {
    let may_repeat = request.is_some_and(|it| it.may_repeat(role, leftover));
    let is_unsaved = leftover.call.has_compensation() && leftover.success().is_some();
    if holds_token(leftover, calls) {
        Some(TOKEN_HINT)
    } else if leftover.class() == Class::Reversible || !(env.spec.pauses_on_orphan || may_repeat || is_unsaved) {
        None
    } else if leftover.call.is_opaque() || leftover.call.arguments.is_none() {
        Some(
            "the two calls could not be compared, because they have arguments that are not declared or cannot be encoded",
        )
    } else if leftover.call.has_compensation() {
        Some(
            "to be undone, a step needs a call and a compensation that can be saved, and a way to learn an interrupted attempt's outcome",
        )
    } else {
        Some(
            "to avoid this, call `ctx.checkpoint` between choosing the call and making it, or use a step with `compensate=`",
        )
    }
}

/// Whether the leftover has handed out the token of a callback that a role has claimed, or made before the line.
pub(crate) fn holds_token(leftover: &Displaced, calls: &CallLog) -> bool {
    leftover.call.callbacks.iter().any(|name| calls.has_callback(name))
}

/// Pauses the session. Resuming it is the operator's consent to give up these leftovers.
pub(crate) fn pause(reason: String, leftovers: Vec<LeftoverId>, stores: &mut Stores) {
    stores.calls.pause = Some(reason);
    for (role, key) in leftovers {
        stores.calls.change(Change::Blocked { role, key }, &mut stores.reporter);
    }
}

fn accept(leftovers: Vec<LeftoverId>, cause: &str, env: &Env, stores: &mut Stores) {
    let affected = stores.calls.state.with_dependents(&leftovers);
    give_up(Decision::Accept(leftovers), affected, cause, env, stores);
}

/// Applies a decision that compensates or orphans these leftovers, and cancels the children among them.
pub(crate) fn give_up(decision: Decision, affected: Vec<LeftoverId>, cause: &str, env: &Env, stores: &mut Stores) {
    let withdrawn = stores.calls.withdraw_by(decision, env, &mut stores.reporter);
    losses::note_callbacks(&withdrawn, false, env, stores);
    let Stores { calls, reporter, inbox, .. } = stores;
    for id in affected {
        let Some(orphan) = calls.state.leftover(&id).filter(|it| it.standing == Standing::Orphaned) else { continue };
        let has_ended =
            orphan.child_status.is_some() || inbox.fired.iter().any(|(role, it)| (*role, &it.key) == (id.0, &id.1));
        let is_cancelled = orphan.call.is_child() && !has_ended;
        let fate = if is_cancelled { "is cancelled unless it has finished" } else { "is not undone" };
        let text = format!("{} is orphaned: it ran before a rollback and {fate}, and {cause}", orphan.call.describe());
        reporter.log(id.0, "warning", text, env);
        calls.retract_stream(id.0, orphan, env, reporter);
        if is_cancelled {
            calls.decide(Decision::Cancel { child: SessionId(orphan.call.name.clone()), leftover: id }, env, reporter);
        }
    }
    calls.is_accepting = true;
    reporter.mark_choice();
    reporter.flush();
}
