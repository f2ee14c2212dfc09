//! Accepts the rollbacks that an operator asks for: `session rewind`, `session repair` and `session fork`.
//!
//! The session holds the request until its agent performs it, so a rewind takes the same path as the rollback after a failure. A fork
//! starts from a copy that the leader has already cut. At level 6 it starts from a whole copy, with such a request.

use rekindle_model::command::RewindRequest;
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::journal::Recovery;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::rollback::rewind::Rewind;
use rekindle_model::session::Session;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;

use crate::rules::context::{ApplyContext, unfinished};
use crate::rules::flow::remnants;
use crate::rules::lifecycle::scheduling::lift_pause;
use crate::rules::lifecycle::{holds, reshaping};
use crate::rules::placement::bindings;
use crate::rules::timeline::note_rollback;

/// Shows the rollback with which a fork starts among its recoveries, and in its timeline and log.
pub(crate) fn note_fork(session: &mut Session, network: &Network) {
    let Some(rollback) = session.past.ledger().and_then(|it| it.history.last()).cloned() else { return };
    let Some(first) = rollback.cuts.first() else { return };
    let cause = rollback.cause.clone();
    session.past.activity.note_recovery(Recovery {
        time: rollback.time,
        cause,
        role: Some(first.role),
        stays_down: false,
        death: None,
    });
    note_rollback(session, &rollback);
    let name = |role: RoleId| network.roles.get(role.index()).map_or_default(|it| it.name.clone());
    for cut in rollback.cuts.iter().filter(|cut| !cut.is_external) {
        let text = format!("goes back from event {} to event {}: {}", cut.from, cut.to, cut.reason.describe(name));
        session.log_line(cut.role, "info", text, rollback.time);
    }
}

pub(crate) fn request(context: &mut ApplyContext<'_>, request: &RewindRequest) -> Result<Reply, Refusal> {
    let (session, id) = (unfinished(context, &request.id)?, &request.id);
    if session.lifecycle.stop.is_some() {
        return Err(Refusal::Invalid(format!("session `{id}` is stopping\nhint: fork it when it has finished")));
    }
    if session.past.ledger().is_some_and(|it| it.request.is_some()) || session.reshape.is_some() {
        return Err(Refusal::QueueFull(format!("session `{id}` has a rewind, resize or upgrade pending")));
    }
    // The agent of an older assignment may not know these options, and would run the step.
    let has_options = request.rewind.options.as_ref().is_some_and(|it| it.result.is_some() || !it.undone.is_empty());
    let (rules, is_repair) = (session.placement.rules(), request.rewind.repair().is_some());
    let has_choices = request.rewind.answers().is_some_and(|it| !it.is_empty());
    let is_unknown = (has_options && !rules.safe_rewinds)
        || (is_repair && !rules.repairs)
        || (has_choices && !rules.explicit_choices);
    if session.host().is_some() && is_unknown {
        return Err(Refusal::Invalid(format!(
            "session `{id}` has been running since before the cluster's upgrade\nhint: pause it, and repeat the command"
        )));
    }
    remnants::check_vacated(context, session)?;
    holds::check_released(session)?;
    let (generation, number) = (session.generation, context.entry);
    context.change(generation, |session, _, effects| {
        session.rollbacks_mut().request = Some(Rewind { number, is_fork: false, ..request.rewind.clone() });
        if is_repair {
            session.rollbacks_mut().withdraw_questions();
        }
        lift_pause(session);
        session.lifecycle.resume();
        session.notify(effects);
    })?;
    holds::follow_resume(context, generation);
    prepare(context, generation);
    holds::follow_repair(context, generation);
    Ok(Reply::Done)
}

/// Does the part of a pending rewind that needs a session without an agent.
pub(crate) fn prepare(context: &mut ApplyContext<'_>, generation: Generation) {
    reopen(context, generation);
    upgrade(context, generation);
}

/// Returns an unassigned session to the checkpoints that its pending repair names.
fn reopen(context: &mut ApplyContext<'_>, generation: Generation) {
    let session = context.loaded(generation).filter(|session| session.host().is_none());
    let pending = session.and_then(|session| session.past.ledger()?.request.as_ref()?.repair());
    let Some(positions) = pending.map(|it| it.checkpoints.clone()).filter(|it| !it.is_empty()) else { return };
    let is_enough = |it: &Session| it.checkpoint_positions().iter().zip(&positions).all(|(own, its)| own <= its);
    let (now, level) = (context.now, context.level);
    // The session exists: it was found above.
    drop(context.change(generation, |session, spec, _| {
        let reopened = session.reopened_until(spec, level, is_enough).into_owned();
        if is_enough(&reopened) {
            *session = reopened;
            let options = session.rollbacks_mut().request.as_mut().and_then(|it| it.options.as_mut());
            if let Some(repair) = options.and_then(|it| it.repair.as_mut()) {
                repair.checkpoints.clear();
            }
        } else {
            let text = "the repair was dropped, because a later checkpoint has replaced a journal that it needs";
            refuse(session, text.to_owned(), now);
        }
    }));
}

/// Moves an unassigned session to the revision that its pending rewind names.
fn upgrade(context: &mut ApplyContext<'_>, generation: Generation) {
    let session = context.loaded(generation).filter(|session| session.host().is_none());
    let pending = session.and_then(|session| session.past.ledger()?.request.as_ref()?.upgrade.clone());
    let Some((revision, network)) = pending else { return };
    let is_repair = session.and_then(|it| it.past.ledger()?.request.as_ref()).is_some_and(Rewind::uses_guarded_repairs);
    let mut outcome = reshaping::request(context, generation, revision, &network);
    if is_repair && outcome.is_ok() {
        // The fix may be in another service than the leading one.
        outcome = bindings::release_versions(context, generation);
    }
    let now = context.now;
    // The session exists: it was found above.
    drop(context.change(generation, |session, _, _| match outcome {
        Ok(_) => session.rollbacks_mut().request.iter_mut().for_each(|rewind| rewind.upgrade = None),
        Err(refusal) => refuse(session, format!("the rewind was dropped, because its upgrade failed: {refusal}"), now),
    }));
}

/// Drops the pending rewind, with a line in the session's log.
fn refuse(session: &mut Session, reason: String, now: EntryTime) {
    session.log_line(RoleId(0), "error", reason.clone(), now);
    session.rollbacks_mut().refuse_request(reason);
}
