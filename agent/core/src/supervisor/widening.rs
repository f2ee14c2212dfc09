//! Widens a recovery beyond the recovery line (the *recursive restart*): takes the roles that the protocol's recovery table lists for the
//! failed role, or all roles, back to the stable line.
//!
//! No recovery passes that line, so it withdraws no released output, and cuts off only steps that the ledger has recorded. A role whose work
//! is all stable keeps its journal, and replays it in a new instance.

use rekindle_model::recovery::plan::Bound;
use rekindle_model::revision::widening::Scope;
use rekindle_model::rollback::Reason;
use rekindle_protocol::image::RoleId;
use rekindle_wire::frames::{Restart, RestartKind};

use super::checkpoints::stable_line;
use super::{Lifecycle, Slot, Stores, rollback};
use crate::journal::Env;

/// Restarts the roles of the scope that have nothing to undo, and returns the bounds to which the others have to roll back.
pub(super) fn restart(
    slots: &mut [Slot],
    env: &Env,
    stores: &mut Stores,
    (scope, failed): (Scope, &[RoleId]),
    cause: &str,
) -> Vec<Bound> {
    if stores.checkpointer.has_stable_line {
        stable_line::commit(slots, env, stores, true);
    }
    let trace = rollback::trace(slots, &env.network, &stores.channels);
    let included = trace.roles_in(scope, &env.spec, failed);
    let line = stable_line::line(slots, env, &stores.channels);
    let reason = Reason::Widened(scope);
    let why = reason.describe(|id| env.network.role_name(id).to_owned());

    let mut bounds = Vec::new();
    for id in included {
        let Slot { track, role: Some(role), .. } = &mut slots[id.index()] else { continue };
        if track.progress.down || track.is_retired() {
            continue;
        }
        let position = line[id.index()];
        if position < track.end() || (track.is_nondeterministic() && stores.calls.has_unsaved_calls(id, position)) {
            if track.is_nondeterministic() && position < track.resume_position() && failed.contains(&id) {
                role.discarded = role.discarded.max(Some(track.resume_position()));
            }
            bounds.push(Bound { role: id, position, reason: reason.clone() });
        } else if role.lifecycle == Lifecycle::Running && role.compensation.is_none() && !role.has_returned() {
            stores.reporter.log(id, "info", format!("restarts: {why}"), env);
            role.restart = Some(Restart::new(RestartKind::Rollback, cause));
            role.restart_at(env.now);
        }
    }
    bounds
}
