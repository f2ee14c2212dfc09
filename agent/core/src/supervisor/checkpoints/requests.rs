//! Serves an operator's request for a coordinated checkpoint: asks the roles to checkpoint until no failure can undo their work so far.
//!
//! Each role's checkpoint is due at once, and no role stops. The request is fulfilled when the stable line has passed the positions that the
//! roles had, and their new checkpoints are stored. A role that waits, or that may have no checkpoints, gets only a short time for the
//! latter: if the stable line has passed it, it loses nothing in a failure anyway.

use std::collections::BTreeSet;

use rekindle_model::report::Record;
use rekindle_model::revision::Policy;
use rekindle_protocol::image::RoleId;

use super::checkpointer::{CheckpointDemand, Request, saves};
use super::stable_line;
use crate::journal::Env;
use crate::supervisor::{Slot, Stores};

/// Asks the roles for the checkpoints that are missing, and reports which roles hold the request back.
pub(crate) fn advance(slots: &[Slot], env: &Env, stores: &mut Stores) {
    let is_overdue = stores.checkpointer.request_deadline().is_some_and(|at| at <= env.now);
    let Some(mut request) = stores.checkpointer.request.take().filter(|_| env.stop.is_none()) else { return };
    if request.since.is_none() {
        begin(&mut request, slots, env);
    }
    // A rollback may have undone the work in question.
    for (role, position) in &mut request.positions {
        *position = slots[role.index()].track.end().min(*position);
    }

    let is_missing = |(role, position): &(&RoleId, &u64)| {
        let slot = &slots[role.index()];
        let is_stored = !request.unsaved.contains(role) && slot.track.base().position >= **position;
        let is_excused = is_overdue && (slot.is_blocked() || !saves(&slot.track, env));
        can_checkpoint(slot) && !is_stored && !is_excused
    };
    let missing: BTreeSet<RoleId> = request.positions.iter().filter(is_missing).map(|(role, _)| *role).collect();
    let unstable = unstable_roles(&mut request, slots, env, stores);
    let late: BTreeSet<RoleId> = missing.union(&unstable).copied().collect();

    // Checkpoints that depend on each other's messages become stable only together, so the roles that can roll others back save again.
    let awaits_others = !unstable.is_empty() || !missing.is_subset(&request.unsaved);
    let anchors = slots.iter().map(|slot| &slot.track).filter(|track| awaits_others && track.policy != Policy::Replay);
    let due = request.unsaved.iter().copied().chain(anchors.map(|track| track.role));
    stores.checkpointer.needs.extend(due.map(|role| (role, CheckpointDemand::Awaited)));

    let silent: BTreeSet<RoleId> = late.intersection(&request.unsaved).copied().collect();
    let waits_for = if silent.is_empty() { late } else { silent };
    if waits_for.is_empty() || waits_for != request.waits_for {
        let names = waits_for.iter().map(|role| env.network.role_name(*role).to_owned()).collect();
        stores.reporter.push_now(Record::Checkpointing { number: request.number, waits_for: names });
    }
    request.waits_for = waits_for;
    stores.checkpointer.request = Some(request).filter(|request| !request.waits_for.is_empty());
}

/// A request for one role includes the roles whose failure can roll it back.
fn begin(request: &mut Request, slots: &[Slot], env: &Env) {
    let named = request.role.as_deref().and_then(|name| env.network.role(name));
    let table = env.spec.recovery_table_for(&env.network);
    let is_included = |slot: &&Slot| named.is_none_or(|role| table.affected([(slot.track.role, None)]).contains(&role));
    for Slot { track, .. } in slots.iter().filter(is_included) {
        request.positions.insert(track.role, track.end());
        if track.len() > 0 || track.is_nondeterministic() {
            request.unsaved.insert(track.role);
        }
    }
    request.since = Some(env.now);
}

fn can_checkpoint(Slot { track, role, .. }: &Slot) -> bool {
    role.as_ref().is_some_and(|role| !role.has_returned() && !role.is_dormant()) && !track.is_retired()
}

/// If the stable line has not passed the request, the nondeterministic roles that keep it from doing so.
fn unstable_roles(request: &mut Request, slots: &[Slot], env: &Env, stores: &Stores) -> BTreeSet<RoleId> {
    if !env.spec.has_nondeterministic_role() {
        return BTreeSet::new();
    }
    let tracks = || slots.iter().map(|slot| &slot.track);
    let bases = tracks().map(|track| track.base().position).sum();
    let version = (bases, stores.calls.state.count, tracks().filter(|track| track.is_retired()).count());
    request.line.take_if(|(known, _)| *known != version);
    let (_, line) = request.line.get_or_insert_with(|| (version, stable_line::line(slots, env, &stores.channels)));
    if request.positions.iter().all(|(role, position)| line[role.index()] >= *position) {
        return BTreeSet::new();
    }
    let holders = tracks().filter(|track| track.is_nondeterministic() && line[track.role.index()] < track.end());
    holders.map(|track| track.role).collect()
}
