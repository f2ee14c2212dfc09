//! Accepts the rollbacks that an operator asks for: `session rewind`, `session repair` and `session fork`.
//!
//! The session holds the request until its agent performs it, so a rewind takes the same path as the rollback after a failure. A fork
//! starts from a copy that the leader has already cut. At level 6 it starts from a whole copy, with such a request.

use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;

use super::plan::Bound;
use super::trace::{Timeline, Trace};
use crate::apps::model::{
    AppSession, Event, Reason, Recovery, Rewind, RewindRequest, Rollbacks, Saved, SessionHead, Target,
};
use crate::apps::rules::context::{ApplyContext, unfinished};
use crate::apps::rules::flow::remnants;
use crate::apps::rules::lifecycle::scheduling::lift_pause;
use crate::apps::rules::lifecycle::{holds, reshaping};
use crate::apps::rules::placement::bindings;
use crate::apps::rules::timeline::{note_refusal, note_rollback};
use crate::ids::Generation;
use crate::reply::{AppReply, Refusal};

impl Rewind {
    /// The positions to which roles must roll back. `is_open` returns whether a role has begun the step with this key.
    pub fn bounds(
        &self,
        trace: &Trace<'_>,
        ledger: &Rollbacks,
        is_open: impl Fn(RoleId, &str) -> bool,
    ) -> Result<Vec<Bound>, String> {
        let stopped = trace.network.role_ids().zip(&trace.timelines).filter_map(|(role, timeline)| {
            let (position, _) = timeline.numbered().find(|(_, event)| event.is_stop())?;
            Some(Bound { role, position, reason: Reason::Stopped })
        });
        let mut bounds: Vec<Bound> = stopped.collect();
        let further = self.repair().into_iter().flat_map(|it| &it.further_targets);
        for Target { role, step } in self.target.iter().chain(further) {
            let timeline = trace.timelines.get(role.index()).ok_or("the protocol no longer has the role")?;
            let position = if let Some(key) = step {
                let child = ledger.effects_of(*role).and_then(|it| it.call(key)).filter(|it| it.is_child());
                let ended = child.map(|it| it.position).or_else(|| first_attempt(timeline, key));
                ended.or(is_open(*role, key).then(|| timeline.end()))
            } else {
                let start = self.options.as_ref().and_then(|it| it.round_start).unwrap_or(0);
                Some(start.min(timeline.end()).max(timeline.base.position))
            };
            let name = trace.network.role_name(*role);
            if timeline.base.down {
                return Err(format!("role `{name}` has crashed or was removed, and cannot run again"));
            }
            let position = position.ok_or_else(|| format!("role `{name}` has saved a checkpoint after the step"))?;
            let reason = match step.clone() {
                Some(step) if self.repair().is_some() => Reason::Repaired { step },
                step => Reason::Requested { step },
            };
            bounds.push(Bound { role: *role, position: position.min(timeline.end()), reason });
        }
        let withdrawn = self.repair().map_or(&[][..], |it| &it.withdrawn_urls);
        for role in trace.network.role_ids() {
            let urls = ledger.calls_of(role).filter(|(_, call)| withdrawn.contains(&call.name));
            bounds.extend(urls.map(|(key, call)| Bound {
                role,
                position: call.position,
                reason: Reason::Repaired { step: key.clone() },
            }));
        }
        Ok(bounds)
    }
}

impl Saved {
    /// Gives this copy the request of a fork, and makes its steps the original's.
    pub fn fork(&mut self, rewind: Rewind) {
        let (request, inherited, history, held) = (Some(rewind), self.steps, Vec::new(), Vec::new());
        let rollbacks =
            Rollbacks { request, inherited, held, replies: Vec::new(), history, refusal: None, ..self.rollbacks() };
        self.rollbacks = Some(Box::new(rollbacks));
        self.keeps_blobs = false;
    }

    pub(crate) fn rollbacks(&self) -> Rollbacks {
        let unrecorded = || Rollbacks { unrecorded: self.steps, ..Rollbacks::default() };
        self.rollbacks.as_deref().cloned().unwrap_or_else(unrecorded)
    }
}

/// Shows the rollback with which a fork starts among its recoveries, and in its timeline and log.
pub(crate) fn note_fork(session: &mut AppSession, network: &Network) {
    let Some(rollback) = session.past.rollbacks.as_ref().and_then(|it| it.history.last()).cloned() else { return };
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

/// Whether the session is a fork that has never run. Any cleanup would concern its original.
pub(crate) fn is_unstarted_fork(session: &SessionHead) -> bool {
    // Such a fork is not offloaded.
    let Some(past) = session.past.loaded() else { return false };
    let has_only_borrowed = |rollbacks: &Rollbacks| {
        // A move may have added roles.
        let is_at = |line: &[u64]| {
            let line = line.iter().copied().chain(std::iter::repeat(0));
            past.roles.iter().zip(line).all(|(role, position)| role.journal.end() == position)
        };
        rollbacks.inherited == session.steps
            && rollbacks.leftovers().next().is_none()
            && rollbacks.originals.last().is_some_and(|original| is_at(&original.line))
    };
    session.placement.epoch.0 == 1
        && past.rollbacks.as_deref().is_some_and(has_only_borrowed)
        && past.roles.iter().all(|role| role.journal.begun.is_empty())
}

fn first_attempt(timeline: &Timeline<'_>, key: &str) -> Option<u64> {
    let is_its = |event: &Event| event.outcome().is_some_and(|outcome| outcome.attempt.step() == key);
    timeline.numbered().find(|(_, event)| is_its(event)).map(|(position, _)| position)
}

pub(crate) fn request(context: &mut ApplyContext<'_>, request: &RewindRequest) -> Result<AppReply, Refusal> {
    let (session, id) = (unfinished(context, &request.id)?, &request.id);
    if session.lifecycle.stop.is_some() {
        return Err(Refusal::Invalid(format!("session `{id}` is stopping\nhint: fork it when it has finished")));
    }
    if session.past.rollbacks.as_ref().is_some_and(|it| it.request.is_some()) || session.reshape.is_some() {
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
    Ok(AppReply::Done)
}

/// Does the part of a pending rewind that needs a session without an agent.
pub(crate) fn prepare(context: &mut ApplyContext<'_>, generation: Generation) {
    reopen(context, generation);
    upgrade(context, generation);
}

/// Returns an unassigned session to the checkpoints that its pending repair names.
fn reopen(context: &mut ApplyContext<'_>, generation: Generation) {
    let session = context.loaded(generation).filter(|session| session.host().is_none());
    let pending = session.and_then(|session| session.past.rollbacks.as_ref()?.request.as_ref()?.repair());
    let Some(positions) = pending.map(|it| it.checkpoints.clone()).filter(|it| !it.is_empty()) else { return };
    let is_enough = |it: &AppSession| it.checkpoint_positions().iter().zip(&positions).all(|(own, its)| own <= its);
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
            session.log_line(RoleId(0), "error", text.to_owned(), now);
            note_refusal(session);
            session.rollbacks_mut().request = None;
        }
    }));
}

/// Moves an unassigned session to the revision that its pending rewind names.
fn upgrade(context: &mut ApplyContext<'_>, generation: Generation) {
    let session = context.loaded(generation).filter(|session| session.host().is_none());
    let pending = session.and_then(|session| session.past.rollbacks.as_ref()?.request.as_ref()?.upgrade.clone());
    let Some((revision, network)) = pending else { return };
    let is_repair =
        session.and_then(|it| it.past.rollbacks.as_ref()?.request.as_ref()).is_some_and(Rewind::uses_guarded_repairs);
    let mut outcome = reshaping::request(context, generation, revision, &network);
    if is_repair && outcome.is_ok() {
        // The fix may be in another service than the leading one.
        outcome = bindings::release_versions(context, generation);
    }
    let now = context.now;
    // The session exists: it was found above.
    drop(context.change(generation, |session, _, _| match outcome {
        Ok(_) => session.rollbacks_mut().request.iter_mut().for_each(|rewind| rewind.upgrade = None),
        Err(refusal) => {
            session.log_line(
                RoleId(0),
                "error",
                format!("the rewind was dropped, because its upgrade failed: {refusal}"),
                now,
            );
            note_refusal(session);
            session.rollbacks_mut().request = None;
        }
    }));
}
