//! Finds the steps that an agent may have started just before it was lost, and whose calls had not reached the Raft log, so that a session
//! which is cancelled or fails can list them for an operator.
//!
//! A session that continues runs them again. One that stops has to list them, so its roles first repeat their messages, up to their next
//! requests. Every other answer on the way to such a step was durable.
//!
//! Only an idempotent step without a compensation starts so early, and only with `on_change="report"`. The roles get up
//! to 10 s, and their steps are listed whether or not they had started. A termination or a rewind runs no code, and so
//! misses such a step.

use rekindle_model::ids::EntryTime;

use crate::interactions::Cancel;
use crate::journal::Env;
use crate::supervisor::{Lifecycle, Slot, Stores};

/// How long the roles get after their replays. Some never block.
const SEARCH_MS: u64 = 10_000;

pub(crate) fn deadline(now: EntryTime) -> EntryTime {
    EntryTime(now.0 + SEARCH_MS)
}

/// Ends the search once no role gets any further. Returns whether the roles can now be cancelled.
pub(crate) fn conclude(slots: &[Slot], env: &mut Env, stores: &mut Stores) -> bool {
    let Some(until) = env.seeks_unrecorded else { return false };
    let roles = || slots.iter().filter(|it| !it.track.is_exposed).filter_map(|it| Some((&it.track, it.role.as_ref()?)));
    let busy = || roles().filter(|(_, role)| !role.is_blocked() && !role.instance.runs_a_step());
    if !env.cuts_replay && busy().next().is_some() {
        if busy().any(|(track, role)| role.lifecycle == Lifecycle::Running && track.recorded().is_some()) {
            env.seeks_unrecorded = Some(deadline(env.now));
            return false;
        }
        if env.now < until {
            return false;
        }
    }
    env.seeks_unrecorded = None;
    for (track, role) in roles().filter(|(track, _)| env.stop.is_some() && track.recorded().is_none()) {
        if role.instance.cancel == Cancel::NotSent && !role.instance.stop.is_sent() && !track.was_ended() {
            stores.calls.note_unrecorded((track, &role.instance), env, &mut stores.reporter);
        }
    }
    env.stop.is_some()
}
