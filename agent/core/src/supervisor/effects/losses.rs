//! Lists for an operator two things that a rollback can discard after they were acknowledged: a callback that a client has delivered, and
//! the cleanup code of a role that was being cancelled.

use std::collections::BTreeSet;

use rekindle_model::interactions::ledger::Withdrawn;
use rekindle_model::journal::Verdict;
use rekindle_model::rollback::Cut;
use rekindle_protocol::image::RoleId;

use crate::interactions::CallLog;
use crate::journal::{Env, Track};
use crate::supervisor::{Role, Slot, Stores};

/// Logs the withdrawn callbacks that were delivered. The state machine lists them, because it knows of the latest deliveries.
pub(crate) fn note_callbacks(withdrawn: &[Withdrawn], may_pause: bool, env: &Env, stores: &mut Stores) {
    let lost = withdrawn.iter().filter(|it| it.leftover.call.is_delivered(&stores.inbox.signals));
    for Withdrawn { role, leftover, .. } in lost {
        let text = format!(
            "role `{}` was rolled back across a callback that had been delivered, and does not get its value again",
            env.network.role_name(*role)
        );
        if may_pause && env.spec.pauses_on_orphan && env.stop.is_none() && !leftover.is_discarded {
            stores.calls.pause = Some(format!(
                "{text}\nhint: resume the session, which makes a new URL, and have the sender deliver to that; to avoid this, \
                 hand out the URL in a step without a compensation"
            ));
        }
        stores.reporter.log(*role, "warning", text, env);
    }
}

/// The roles among these that have returned, or have finished their own cleanup. Call it before their journals are cut.
pub(crate) fn ended_roles(slots: &[Slot], cuts: &[Cut], calls: &CallLog) -> Vec<RoleId> {
    let has_ended = |id: &RoleId| {
        let mut own = calls.state.effects_of(*id).into_iter().flat_map(|it| it.calls.values());
        let is_done = |role: &Role| role.had_ended || role.has_returned() || role.compensation_order().is_some();
        slots[id.index()].role.as_ref().is_some_and(is_done) || own.any(|call| call.compensates().is_some())
    };
    cuts.iter().map(|cut| cut.role).filter(has_ended).collect()
}

/// The keys of the successful steps and the children that the role has yet to replay.
pub(crate) fn unreplayed_effects(track: &Track, calls: &CallLog) -> Vec<String> {
    let position = track.progress.position;
    let outcomes = track.numbered_from(position).filter_map(|(_, event)| event.outcome());
    let successes: BTreeSet<&str> =
        outcomes.filter(|it| it.verdict == Verdict::Ok).map(|it| it.attempt.step()).collect();
    let own = calls.state.calls_of(track.role);
    own.filter(|(key, call)| {
        if call.is_child() { call.position >= position } else { call.is_effect() && successes.contains(key.as_str()) }
    })
    .map(|(key, _)| key.clone())
    .collect()
}
