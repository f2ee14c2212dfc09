//! Finds how far `session repair` has to go back. For a dry run, it prepares a trial replay of the session and interprets the result.

use std::borrow::Cow;

use rekindle_model::cluster::features::{Feature, Level};
use rekindle_model::ids::EntryTime;
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::recovery::preview::unannounced_attempts;
use rekindle_model::recovery::trace::Trace;
use rekindle_model::reply::Refusal;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::rollback::rewind::{RepairOptions, Rewind, Target};
use rekindle_model::rollback::{Change, Rollback};
use rekindle_model::session::Session;
use rekindle_model::session::saved::Saved;
use rekindle_protocol::image::RoleId;

use super::repair_targets::selected_roles;
use super::rewinds::attempts;
use crate::rules::lifecycle::scheduling::lift_pause;
use crate::rules::supervision::cuts;
use crate::rules::supervision::late_answers::open_urls;
use crate::views::repair_targets::{child_call, child_target};
use crate::views::rewinds::{bounds_of, find_target, recovery_line};

/// Instead of a step, a repair may name this: the roles then replay from the checkpoint before their last one.
const CHECKPOINT: &str = "checkpoint";
pub const KEPT_JOURNALS_HINT: &str = "hint: a repair passes each role's last checkpoint if the journals are small, more with \
                                      `keep_checkpoints`, and none from before a change of the protocol or a resize";

/// Resolves the roles and steps that a repair names, and completes its options. Returns the session with the kept journals that it
/// needs, and the first target. A repair without one only replays.
pub fn aim_repair<'a>(
    current: &'a Session,
    spec: &RevisionSpec,
    level: Level,
    named: &[(Option<&str>, &str)],
    options: &mut RepairOptions,
) -> Result<(Cow<'a, Session>, Option<Target>), Refusal> {
    let (network, mut session, mut targets) = (current.network(spec), Cow::Borrowed(current), Vec::<Target>::new());
    for (role, step) in named {
        let roles = role.map(|name| selected_roles(network, name)).transpose()?;
        let roles = roles.map_or_else(|| vec![None], |roles| roles.into_iter().map(Some).collect());
        let (mut refusal, mut is_found) = (None, false);
        for only in roles {
            let found = aim_at(&session, spec, level, only, step).map(|(reopened, target)| match reopened {
                Cow::Owned(reopened) => (Some(reopened), target),
                Cow::Borrowed(_) => (None, target),
            });
            match found {
                Ok((reopened, target)) => {
                    session = reopened.map_or(session, Cow::Owned);
                    targets.extend(target.filter(|it| !targets.contains(it)));
                    is_found = true;
                }
                Err(why) if has_past_step(current, only, step) => return Err(why),
                // Other members of the family may have run the step.
                Err(why) => refusal = refusal.or(Some(why)),
            }
        }
        refusal.filter(|_| !is_found).map_or(Ok(()), Err)?;
    }
    let mut targets = targets.into_iter();
    let first = targets.next();
    options.further_targets.extend(targets);
    options.checkpoints = checkpoints_for(current, spec, &session);
    if level.has(Feature::GuardedRepairs) {
        options.open_urls = Some(open_urls(current));
    } else if !options.further_targets.is_empty() {
        return Err(Refusal::Invalid(format!(
            "several roles have run the step, and below feature level {} a repair takes one\nhint: name each in `--role`",
            Feature::GuardedRepairs.since()
        )));
    }
    Ok((session, first))
}

/// Resolves one step or child, and returns the session with the kept journals that it needs. [`CHECKPOINT`] has no target.
fn aim_at<'a>(
    current: &'a Session,
    spec: &RevisionSpec,
    level: Level,
    only: Option<RoleId>,
    step: &str,
) -> Result<(Cow<'a, Session>, Option<Target>), Refusal> {
    let network = current.network(spec);
    let role = only.map(|id| network.role_name(id));
    let name_in = |session: &Session| {
        let roles = network.role_ids().zip(&session.past.roles).filter(|(id, _)| only.is_none_or(|only| only == *id));
        let mut all = roles.flat_map(|(_, role)| attempts(&role.journal));
        all.find(|(it, ..)| it.step() == step || it.name == step).map(|(it, ..)| it.name.clone())
    };
    if step == CHECKPOINT && name_in(current).is_none() && !has_past_step(current, None, step) {
        return Ok((before_checkpoint(current, spec, level, only)?, None));
    }
    let is_enough = |session: &Session| {
        let saved = name_in(session).map(|_| Saved::copy(session, spec));
        saved.is_some_and(|it| find_target(&it, role, Some(step)).map_or(true, |target| reaches(&it, spec, target)))
    };
    let session = current.reopened_until(spec, level, is_enough);
    let name = name_in(&session);
    if name.is_none()
        && !has_past_step(current, only, step)
        && level.has(Feature::GuardedRepairs)
        && let Some(target) = child_target(&Saved::copy(&session, spec), only, step)?
    {
        let is_enough = |it: &Session| {
            let saved = Saved::copy(it, spec);
            child_call(&saved, &target).is_some() && reaches(&saved, spec, Some(target.clone()))
        };
        return Ok((current.reopened_until(spec, level, is_enough), Some(target)));
    }
    let target = match find_target(&Saved::copy(&session, spec), role, Some(step)) {
        Err(why) if name.is_none() && current.checkpoint_positions().iter().any(|position| *position > 0) => {
            return Err(Refusal::Invalid(format!("{why}\n{KEPT_JOURNALS_HINT}")));
        }
        target => target?,
    };
    // Which role is meant must not depend on the order of their checkpoints.
    let mut namesakes = session.past.activity.past_steps.iter().filter(|it| Some(&it.name) == name.as_ref());
    if only.is_none() && namesakes.any(|it| target.as_ref().is_some_and(|target| target.role != it.role)) {
        let step = excerpt(step, limits::NAME_BYTES);
        return Err(Refusal::Invalid(format!("several roles have a step `{step}`: name a role")));
    }
    Ok((session, target))
}

/// Whether a step of this name has run before a checkpoint.
fn has_past_step(session: &Session, only: Option<RoleId>, name: &str) -> bool {
    session.past.activity.past_steps.iter().any(|it| it.name == name && only.is_none_or(|only| only == it.role))
}

/// The checkpoints to which a repair returns, if it was planned with the journals of `reopened`. None if it needs no kept journal.
fn checkpoints_for(session: &Session, spec: &RevisionSpec, reopened: &Session) -> Vec<u64> {
    // The session may save another checkpoint before it goes back. Leaving its agent would cost a nondeterministic role its state.
    let keeps_copies = spec.kept_checkpoints > 0 || !session.past.earlier.is_empty();
    let may_move_on = keeps_copies && !spec.has_nondeterministic_role();
    Some(reopened.checkpoint_positions())
        .filter(|positions| may_move_on || *positions != session.checkpoint_positions())
        .unwrap_or_default()
}

/// The session from before the last checkpoint of this role, or else of those that have failed, or else of any.
fn before_checkpoint<'a>(
    current: &'a Session,
    spec: &RevisionSpec,
    level: Level,
    only: Option<RoleId>,
) -> Result<Cow<'a, Session>, Refusal> {
    let failures = current.past.roles.iter().map(|role| role.journal.failures).enumerate();
    let failed = failures.filter(|(_, it)| it.count > 0 || it.is_violation).map(|(at, _)| at);
    let meant: Vec<usize> = only.map_or_else(|| failed.collect(), |role| vec![role.index()]);
    let last = current.checkpoint_positions();
    let is_enough = |session: &Session| {
        let earlier = session.checkpoint_positions();
        earlier != last && meant.iter().all(|at| earlier[*at] < last[*at])
    };
    let session = current.reopened_until(spec, level, is_enough);
    if is_enough(&session) {
        return Ok(session);
    }
    Err(Refusal::Invalid(format!("the session has no earlier checkpoint\n{KEPT_JOURNALS_HINT}")))
}

/// A copy for the trial of a dry run, just after the cut of this repair. `None` if no call past the line can be kept.
pub fn rehearse(session: &Session, spec: &RevisionSpec, plan: &Rollback) -> Option<Session> {
    let mut copy = session.clone();
    copy.placement.level = Feature::Repairs.since();
    copy.rollbacks_mut().withdraw_questions();
    lift_pause(&mut copy);
    for cut in &plan.cuts {
        let journal = &session.past.roles.get(cut.role.index())?.journal;
        let (past, begun) = (&journal.events[journal.index_of(cut.to)..], journal.begun.iter().cloned());
        for attempt in unannounced_attempts(copy.rollbacks_mut(), cut, past, &begun.collect::<Vec<_>>()) {
            copy.past.roles[cut.role.index()].journal.begun.push(attempt);
        }
        let changes = copy.rollbacks_mut().release_callbacks(cut, journal.start(), &journal.events);
        for change in &changes {
            cuts::apply(&mut copy, spec, change, &mut Vec::new());
        }
    }
    let execution = format!("{}.{}", session.generation, copy.rollbacks_mut().count + 1);
    cuts::apply(&mut copy, spec, &Change::Cut { rollback: plan.clone(), execution }, &mut Vec::new());
    copy.rollbacks_mut().is_rehearsal = true;
    copy.rollbacks_mut().is_repairing().then_some(copy)
}

/// Whether no checkpoint stands in the way of a repair of this target.
fn reaches(saved: &Saved, spec: &RevisionSpec, target: Option<Target>) -> bool {
    let (rewind, journals) = (Rewind { target, ..Rewind::default() }, saved.journals().collect::<Vec<_>>());
    let trace = Trace::of(spec, &saved.network, &journals);
    let Ok(bounds) = bounds_of(saved, spec, &trace, &rewind, false) else { return true };
    recovery_line(saved, spec, &trace, &bounds, (&rewind, EntryTime::default())).is_ok()
}
