//! Pauses the descendants of a session that a client pauses, and the children that a repair may discard.
//!
//! A held session buffers signals like any paused one. Only heads change, so offloaded descendants stay on disk.
//!
//! Invariants
//! * a child past the line of a repair is held from the request until an equal call claims it, or until it is cancelled;
//! * a stopping session has no hold, because its cleanup has to run.

use std::collections::BTreeSet;

use rekindle_model::cluster::features::Feature;
use rekindle_model::effect::Effect;
use rekindle_model::ids::{EntryTime, Generation, SessionId};
use rekindle_model::interactions::effects::Call;
use rekindle_model::reply::Refusal;
use rekindle_model::session::holds::{Hold, HoldCause};
use rekindle_model::session::lifecycle::{Pause, Phase};
use rekindle_model::session::{Session, SessionHead};
use rekindle_state::tables::Apps;

use crate::rules::context::ApplyContext;
use crate::rules::placement::dismiss_survivors;

/// Lets a pause or a hold take effect: at once, or else when the session's agent has released it.
pub(super) fn halt(session: &mut SessionHead, effects: &mut Vec<Effect>) {
    if session.host().is_none() && !session.placement.has_held_grants() {
        session.lifecycle.phase = Phase::Paused;
        dismiss_survivors(session, effects);
    }
    session.notify(effects);
}

/// Pauses an unfinished session and its attached descendants. An earlier pause keeps its reason.
pub(crate) fn pause(context: &mut ApplyContext<'_>, generation: Generation, reason: String) -> Result<(), Refusal> {
    context.change_head(generation, |session, _, effects| {
        session.lifecycle.pause.get_or_insert(Box::new(Pause { reason, retry: None }));
        halt(session, effects);
    })?;
    follow_pause(context, generation);
    Ok(())
}

/// The session and its attached descendants, without the subtrees that `is_included` rejects.
fn subtree(apps: &Apps, root: Generation, is_included: impl Fn(&SessionHead) -> bool) -> Vec<Generation> {
    let (mut found, mut next) = (Vec::new(), vec![root]);
    while let Some(generation) = next.pop() {
        if let Some(session) = apps.session(generation).filter(|it| is_included(it)) {
            found.push(generation);
            next.extend(session.children.unfinished.iter().filter_map(|child| child.generation));
        }
    }
    found
}

fn place(context: &mut ApplyContext<'_>, root: Generation, hold: &Hold) {
    for generation in subtree(context.state, root, |it| !it.lifecycle.is_stopping()) {
        if context.state.session(generation).is_some_and(|it| !it.lifecycle.holds().contains(hold)) {
            drop(context.change_head(generation, |session, _, effects| {
                session.lifecycle.change_holds(|holds| holds.placed.push(hold.clone()));
                // A session with a pause of its own has been halted already.
                if session.lifecycle.pause.is_none() {
                    halt(session, effects);
                }
            }));
        }
    }
}

/// Takes these holds from a subtree. `before` sees each session that has one of them.
fn lift(context: &mut ApplyContext<'_>, root: Generation, lifted: &[Hold], before: impl Fn(&mut SessionHead)) {
    if lifted.is_empty() {
        return;
    }
    let has_one = |session: &SessionHead| session.lifecycle.holds().iter().any(|hold| lifted.contains(hold));
    for generation in subtree(context.state, root, has_one) {
        drop(context.change_head(generation, |session, _, effects| {
            before(session);
            session.lifecycle.change_holds(|holds| holds.placed.retain(|hold| !lifted.contains(hold)));
            if !session.lifecycle.is_halted() {
                session.lifecycle.resume();
                session.notify(effects);
            }
        }));
    }
}

fn holds_of(context: &ApplyContext<'_>, generation: Generation) -> Vec<Hold> {
    context.state.session(generation).map_or_default(|it| it.lifecycle.holds().to_vec())
}

/// Extends a client's pause to the session's attached descendants.
pub(super) fn follow_pause(context: &mut ApplyContext<'_>, generation: Generation) {
    let Some(session) = context.state.session(generation).filter(|_| context.level.has(Feature::Holds)) else { return };
    let hold = Hold { cause: HoldCause::Pause, by: generation, id: session.id.clone() };
    place(context, generation, &hold);
}

/// Lifts the pauses that a resumed session shares with its descendants, and restarts its timeout after a restore.
pub(crate) fn follow_resume(context: &mut ApplyContext<'_>, generation: Generation) {
    let mut pauses = holds_of(context, generation);
    pauses.retain(|hold| hold.cause == HoldCause::Pause);
    lift(context, generation, &pauses, |_| {});
    let now = context.now;
    if let Some(left_ms) = context.state.session(generation).and_then(|it| it.lifecycle.holds.as_ref()?.timeout_ms) {
        drop(context.change_head(generation, |session, _, _| {
            session.lifecycle.deadline = Some(EntryTime(now.0.saturating_add(left_ms)));
            session.lifecycle.change_holds(|holds| holds.timeout_ms = None);
        }));
    }
}

/// Lifts the holds of a session that begins to stop. The answers that a repair has held back were for a call that no longer exists.
pub(crate) fn follow_stop(context: &mut ApplyContext<'_>, generation: Generation) {
    let holds = holds_of(context, generation);
    lift(context, generation, &holds, |session| {
        if session.lifecycle.repair_hold().is_some() && session.host().is_none() {
            session.signals.buffered.clear();
        }
    });
}

/// Gives an attached child that has just started the holds of its parent.
pub(crate) fn inherit(context: &mut ApplyContext<'_>, parent: Generation, child: Generation) {
    for hold in holds_of(context, parent) {
        place(context, child, &hold);
    }
}

/// Refuses to continue a session that only the end of an ancestor's repair can release.
pub(crate) fn check_released(session: &SessionHead) -> Result<(), Refusal> {
    let Some(hold) = session.lifecycle.repair_hold() else { return Ok(()) };
    let (id, reason) = (&session.id, hold.reason());
    Err(Refusal::Invalid(format!("session `{id}` is {reason}\nhint: finish that repair first")))
}

/// Holds the children that are past the line of the session's repair, and releases those that no longer are.
pub(crate) fn follow_repair(context: &mut ApplyContext<'_>, generation: Generation) {
    let Some(session) = context.state.loaded(generation).filter(|_| context.level.has(Feature::Holds)) else { return };
    let current = session.lifecycle.holds.as_ref().map_or_default(|it| it.children.clone());
    let wanted = children_past_line(context.state, session, &current);
    if wanted == current {
        return;
    }
    let repair = Hold { cause: HoldCause::Repair, by: generation, id: session.id.clone() };
    for child in wanted.difference(&current) {
        place(context, *child, &repair);
    }
    for child in current.difference(&wanted) {
        lift(context, *child, std::slice::from_ref(&repair), |_| {});
    }
    drop(context.change_head(generation, |session, _, _| session.lifecycle.change_holds(|it| it.children = wanted)));
}

/// The parent does not list a detached child, so children are found by their ids.
fn children_past_line(apps: &Apps, session: &Session, held: &BTreeSet<Generation>) -> BTreeSet<Generation> {
    let Some(ledger) = session.past.ledger() else { return BTreeSet::new() };
    let find = |call: &Call| {
        let child = apps.find(&SessionId(call.is_child().then(|| call.listed_name().to_owned())?))?;
        child.children.parent.is_some_and(|it| it.generation == session.generation).then_some(child.generation)
    };
    let line = ledger.request.as_ref().and_then(|it| it.repair()).map_or(&[][..], |it| &it.line[..]);
    let requested = line.iter().flat_map(|(role, to)| ledger.calls_of(*role).filter(move |(_, it)| it.position >= *to));
    // The cancellation of an unclaimed child may be in a later report than the repair's conclusion.
    let displaced = ledger
        .leftovers()
        .filter(|(.., it)| !it.is_discarded)
        .filter_map(|(.., it)| find(&it.call).filter(|child| it.open_repair().is_some() || held.contains(child)));
    requested.filter_map(|(_, call)| find(call)).chain(displaced).collect()
}
