//! Rolls roles back to a recovery line: after the loss of a nondeterministic role, a replay that diverges, or a rewind.
//!
//! The line is computed and applied at once, so no role consumes an orphan in the meantime, and unaffected roles never stop. Its record is
//! ordered with the events, so a later agent finds the journals either before the cut or after it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::image::{Direction, RoleId};
use rekindle_protocol::mutants::Mutant;
use rekindle_protocol::network::Network;
use rekindle_statemachine::apps::journal::{Attempt, Event, Record};
use rekindle_statemachine::apps::revision::RevisionSpec;
use rekindle_statemachine::apps::rollback::plan::Bound;
use rekindle_statemachine::apps::rollback::rewind::Rewind;
use rekindle_statemachine::apps::rollback::{
    Change, Cut, Origin, Policy, Reason, Rollback, Rollbacks, Timeline, Trace, repeat_signals, withdraw_answers,
};
use rekindle_statemachine::ids::Generation;
use rekindle_wire::frames::{Restart, RestartKind};

use super::branches;
use super::channels::Channels;
use super::context::Context;
use super::role::{Lifecycle, NEVER, Role};
use super::slot::Slot;
use super::stability::{self, Schedule};

/// A session's state for rollbacks on its agent.
#[derive(Debug)]
pub(super) struct Scope {
    /// The state that the state machine will have once the queued records are applied, apart from outputs and checkpoints.
    pub(super) state: Rollbacks,
    generation: Generation,
    /// Whether some role can roll others back, so that checkpoints must wait for the stable line.
    pub(super) has_stable_line: bool,
    pub(super) schedule: Schedule,
    /// The session is released once every nondeterministic role is at a checkpoint.
    pub(super) is_leaving: bool,
    /// Why the session has to pause.
    pub(super) pause: Option<String>,
    /// The number of the last rewind that was requested.
    last_request: u64,
}

/// Why a role has to roll back although it may have lost no work.
#[derive(Clone, Debug)]
pub(super) enum Setback {
    /// Its replay differs at this position, for this reason.
    Diverged(u64, String),
    StaysDown,
}

impl Scope {
    pub(super) fn new(state: Rollbacks, generation: Generation, spec: &RevisionSpec) -> Self {
        Scope {
            generation,
            has_stable_line: !spec.extension.policies.is_empty(),
            schedule: Schedule::new(state.held_outputs().collect()),
            is_leaving: false,
            pause: None,
            last_request: state.request.as_ref().map_or(0, |rewind| rewind.number),
            state,
        }
    }

    /// Takes the pending rewind from a repeated assignment.
    pub(super) fn request(&mut self, rewind: Rewind) {
        if rewind.number > self.last_request {
            (self.last_request, self.state.request) = (rewind.number, Some(rewind));
        }
    }

    /// Whether the session has to move to another revision before its rewind.
    pub(super) fn awaits_upgrade(&self) -> bool {
        self.state.request.as_ref().is_some_and(|rewind| rewind.upgrade.is_some())
    }

    /// The number of withdrawn questions. An external role's question number is this plus the number of messages that it has received.
    pub(super) fn withdrawn_questions(&self, role: RoleId) -> u64 {
        self.state.effects_of(role).map_or(0, |effects| effects.withdrawn_questions)
    }
}

impl Context {
    /// Applies a change, and queues its record.
    pub(super) fn change(&mut self, change: Change) {
        self.rollback.state.apply(&change);
        self.reporter.push(Record::Rollback(Box::new(change)));
    }
}

/// The roles that a failure can roll back: the union of the recovery table's rows for the roles that do not simply replay, at the session's
/// family sizes. A row has the roles that the failed role's messages reach, directly or through others.
pub(super) fn exposed_roles(spec: &RevisionSpec, network: &Network) -> BTreeSet<RoleId> {
    let mut open: Vec<RoleId> =
        network.role_ids().filter(|id| spec.policy(network.role_name(*id)) != Policy::Replay).collect();
    let mut exposed: BTreeSet<RoleId> = open.iter().copied().collect();
    while let Some(role) = open.pop() {
        let actions = network.roles[role.index()].nodes.iter().flat_map(|node| &node.edges).map(|edge| &edge.action);
        let receivers = actions.filter(|action| action.direction == Direction::Send).map(|action| action.peer);
        open.extend(receivers.filter(|peer| exposed.insert(*peer)));
    }
    exposed
}

pub(super) fn trace<'a>(slots: &'a [Slot], network: &'a Network, channels: &'a Channels) -> Trace<'a> {
    let timelines = slots.iter().map(|Slot { track, role, .. }| Timeline {
        base: Cow::Borrowed(track.base()),
        events: track.events(),
        is_external: role.is_none(),
    });
    let label = |from, to, index| Some(channels.get(from, to)?.message(index)?.0.label.as_str());
    Trace::new(network, timelines.collect(), label)
}

/// Performs the rollbacks that are due.
pub(super) fn advance(slots: &mut [Slot], context: &mut Context) {
    if context.rollback.state.request.is_some() && !context.rollback.awaits_upgrade() {
        rewind(slots, context);
    }
    for at in 0..slots.len() {
        match slots[at].role.as_mut().and_then(|role| role.setback.take()) {
            Some(Setback::Diverged(position, cause)) => diverge(slots, context, at, (position, cause)),
            Some(Setback::StaysDown) => stay_down(slots, context, at),
            None => {}
        }
    }
    let lost = if context.rollback.has_stable_line { take_lost(slots, context) } else { Vec::new() };
    if let Some(first) = lost.first() {
        let restart = slots[first.role.index()].role.as_ref().and_then(|role| role.restart.as_ref());
        let cause = restart.map_or("the session has left its agent", |restart| &restart.cause).to_owned();
        // Only a rewind or a divergence can require an unreachable line, so this cannot fail.
        drop(roll_back(slots, context, &lost, (Origin::Failure, cause)));
    }
}

/// The rollback bounds of the nondeterministic roles that have lost work since their last checkpoint.
fn take_lost(slots: &mut [Slot], context: &Context) -> Vec<Bound> {
    let mut lost = Vec::new();
    for Slot { track, role, .. } in slots.iter_mut().filter(|slot| slot.track.is_nondeterministic()) {
        let is_due = |role: &&mut Role| role.has_run && matches!(role.lifecycle, Lifecycle::Absent(at) if at != NEVER);
        let Some(role) = role.as_mut().filter(is_due).filter(|_| !track.base().down) else { continue };
        (role.has_run, role.retracts_stream) = (false, true);
        if has_unsaved_calls(track.role, track.resume_position(), context) || track.resume_position() < track.end() {
            lost.push(Bound { role: track.role, position: track.end(), reason: Reason::Lost });
        }
    }
    lost
}

/// Whether the role has requested a step or a child since this position.
pub(super) fn has_unsaved_calls(role: RoleId, since: u64, context: &Context) -> bool {
    context.rollback.state.effects_of(role).is_some_and(|it| it.calls.values().any(|call| call.position >= since))
}

fn rewind(slots: &mut [Slot], context: &mut Context) {
    let Some(request) = context.rollback.state.request.clone() else { return };
    let is_open = |role: RoleId, key: &str| slots[role.index()].role.as_ref().is_some_and(|role| role.has_begun(key));
    let bounds = match context.stop {
        Some(_) => Err("the session is stopping".to_owned()),
        None => request.bounds(&trace(slots, &context.network, &context.channels), is_open),
    };
    let outcome = bounds.and_then(|mut bounds| {
        bounds.extend(take_lost(slots, context));
        roll_back(slots, context, &bounds, request.describe())
    });
    if let Err(why) = outcome {
        // The roles that `take_lost` has found still have to roll back.
        let roles = slots.iter_mut().filter_map(|slot| slot.role.as_mut());
        roles.filter(|role| role.start_time().is_some()).for_each(|role| role.has_run = true);
        context.change(Change::Refused);
        context.rollback.pause = request.is_fork.then(|| format!("the fork could not go back: {why}"));
        context.log(request.target.map_or(RoleId(0), |it| it.role), "error", format!("the rewind was dropped: {why}"));
    }
}

fn diverge(slots: &mut [Slot], context: &mut Context, at: usize, (position, cause): (u64, String)) {
    let role = slots[at].track.role;
    let bound = Bound { role, position: position.min(slots[at].track.end()), reason: Reason::Diverged };
    if let Err(why) = roll_back(slots, context, &[bound], (Origin::Divergence, cause.clone()))
        && let Some(own) = &mut slots[at].role
    {
        own.failures.is_violation = true;
        context.reporter.push(Record::Failed { role, failures: own.failures, retried: Vec::new() });
        context.rollback.pause = Some(format!("{cause}; no rollback is possible: {why}"));
    }
}

/// Stops a role permanently. A role that is down cannot be rolled back later, so it first rolls back to the stable line.
fn stay_down(slots: &mut [Slot], context: &mut Context, at: usize) {
    stability::commit(slots, context, true);
    let (role, position) = (slots[at].track.role, stability::line(slots, context)[at]);
    let cause = format!("role `{}` stays down", context.network.role_name(role));
    let bound = Bound { role, position, reason: Reason::StaysDown };
    let cuts = roll_back(slots, context, &[bound], (Origin::Failure, cause)).unwrap_or_default();
    let slot = &mut slots[at];
    if let Some(cut) = cuts.into_iter().find(|cut| cut.role == role) {
        (slot.track.progress.position, slot.track.progress.sent) = (cut.to, cut.sent);
    }
    slot.role.iter_mut().for_each(|role| role.restart_at(NEVER));
    branches::stop_permanently(slot, context);
}

fn roll_back(
    slots: &mut [Slot],
    context: &mut Context,
    bounds: &[Bound],
    (origin, cause): (Origin, String),
) -> Result<Vec<Cut>, String> {
    let checkpoints = |role: RoleId| {
        let track = &slots[role.index()].track;
        track
            .is_nondeterministic()
            .then(|| track.recovery_points(track.tentative().iter().filter(|it| !it.progress.down)))
    };
    let planned =
        trace(slots, &context.network, &context.channels).plan(bounds, checkpoints, (origin, cause, context.now));
    let rollback = planned.map_err(|why| why.to_string())?;
    let execution = format!("{}.{}", context.rollback.generation, context.rollback.state.count + 1);
    let (mut removed, mut unstarted) = (BTreeMap::new(), Vec::new());
    for cut in &rollback.cuts {
        let (events, open) = cut_role(&mut slots[cut.role.index()], context, cut, &rollback);
        let never_ran = open.iter().filter(|(attempt, may_have_run)| attempt.number == 1 && !may_have_run);
        unstarted
            .extend(never_ran.map(|(attempt, _)| Change::Forget { role: cut.role, key: attempt.step().to_owned() }));
        removed.insert(cut.role, (events, open.into_iter().map(|(attempt, _)| attempt).collect()));
    }
    let mut applied = rollback.clone();
    context.rollback.state.cut(&mut applied, &execution, |cut| removed.remove(&cut.role).unwrap_or_default());
    context.reporter.push_now(Record::Rollback(Box::new(Change::Cut { rollback, execution })));
    context.reporter.mark_choice();
    for change in unstarted {
        context.change(change);
    }
    Ok(applied.cuts)
}

/// Returns the removed events, and the attempts without an outcome, each with whether it may have run.
fn cut_role(
    slot: &mut Slot,
    context: &mut Context,
    cut: &Cut,
    rollback: &Rollback,
) -> (Vec<Event>, Vec<(Attempt, bool)>) {
    let Slot { track, candidate, role, .. } = slot;
    *candidate = None;
    let removed = track.cut(cut.to);
    if !Mutant::OrphanSurvives.is_injected() {
        context.channels.take_back(cut.role, &cut.sent);
    }
    context.rollback.schedule.cut(cut);
    withdraw_answers(&mut context.signals, cut);
    repeat_signals(&mut context.signals, cut, &removed, rollback.origin);
    context.requested.retain(|(its, _)| *its != cut.role);
    if rollback.origin.is_manual() {
        removed.iter().filter_map(Event::outcome).for_each(|it| context.stream(cut.role, &it.attempt.key, 0, None));
    }
    let Some(role) = role else { return (removed, Vec::new()) };
    let network = context.network.clone();
    let why = cut.reason.describe(|id| network.role_name(id).to_owned());
    context.log(cut.role, "info", format!("goes back from event {} to event {}: {why}", cut.from, cut.to));
    role.restart.get_or_insert_with(|| Restart::new(RestartKind::Rollback, &why));
    let open = role.roll_back(track.base().down, context.now);
    (removed, open)
}
