//! Pauses parents that wait only for children which are queued for the slots that those parents hold.

use std::collections::BTreeSet;

use rekindle_model::cluster::features::Feature;
use rekindle_model::ids::Generation;
use rekindle_model::session::SessionHead;
use rekindle_model::session::lifecycle::{Pause, Phase};
use rekindle_model::values::payload::truncated;
use rekindle_state::tables::slots::Slots;

use crate::rules::context::ApplyContext;

/// Begins the reason of the pause.
const DEADLOCK: &str = "deadlock: a child session";

/// Called when a session may have begun to wait.
pub(crate) fn detect(context: &mut ApplyContext<'_>, generation: Generation) {
    let Some((stuck, reason)) = find(context, generation) else { return };
    for generation in stuck {
        if context.state.session(generation).is_some_and(|session| session.lifecycle.phase == Phase::Waiting) {
            drop(context.change_head(generation, |session, _, _| {
                session.lifecycle.pause = Some(Box::new(Pause { reason: reason.clone(), retry: None }));
                session.lifecycle.phase = Phase::Paused;
            }));
        }
    }
}

/// Everything that the session waits for, directly or not, if none of it can continue.
fn find(context: &ApplyContext<'_>, generation: Generation) -> Option<(BTreeSet<Generation>, String)> {
    let first = context.state.session(generation).filter(|session| session.lifecycle.phase == Phase::Waiting)?;
    if !context.level.has(Feature::SlotDeadlocks)
        || context.index.queues().next().is_none()
        || !is_passive(context, first)
    {
        return None;
    }
    let mut reached = BTreeSet::from([generation]);
    let mut unexplored = vec![first];
    let mut full = BTreeSet::new();
    let mut reason = None;
    while let Some(session) = unexplored.pop() {
        let mut reach = |next: Generation| {
            if reached.insert(next) {
                unexplored.push(context.state.session(next).filter(|next| is_passive(context, next))?);
            }
            Some(())
        };
        if session.lifecycle.phase == Phase::Queued {
            let slots = Slots::awaited_by(session, context.state, context.index)?;
            if full.insert(slots) {
                reason.get_or_insert_with(|| explain(slots));
                slots.holders(context.index).try_for_each(reach)?;
            }
        } else {
            let mut awaited = session.children.unfinished.iter().filter(|child| child.request.on_finish.is_some());
            awaited.try_for_each(|child| reach(child.generation.filter(|_| child.request.timeout_ms.is_none())?))?;
        }
    }
    Some((reached, reason?))
}

/// Whether only a free slot or the end of a child lets the session continue.
fn is_passive(context: &ApplyContext<'_>, session: &SessionHead) -> bool {
    let is_deadlocked = session.lifecycle.pause.as_ref().is_some_and(|pause| pause.reason.starts_with(DEADLOCK));
    let only_awaits_children = || {
        session.children.unfinished.iter().any(|child| child.request.on_finish.is_some())
            && session.children.unfinished.iter().all(|child| child.generation.is_some())
            && session.timers.iter().next().is_none()
            && session.flow.permits().is_empty()
            && session.placement.awaited.is_none()
            && context.state.spec_of(session).external_roles().is_empty()
    };
    session.lifecycle.phase == Phase::Queued
        || ((is_deadlocked || session.lifecycle.phase == Phase::Waiting) && only_awaits_children())
}

fn explain(slots: Slots<'_>) -> String {
    let hint = match slots {
        Slots::Key { .. } => "cancel the session, and give the child another key or a workflow of its own",
        Slots::Workflow { .. } | Slots::App { .. } => {
            "deploy a higher limit, or one that covers only the parents' workflow, and resume the sessions"
        }
    };
    truncated(format!(
        "{DEADLOCK} is queued for {slots}, and all its slots are held by parents that wait for their children\nhint: {hint}"
    ))
}
