//! Counts the step slots that a role needs in a worker with `max_steps`, and decides whether it can leave a full
//! worker.

use rekindle_model::ids::EntryTime;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;

use crate::supervisor::{Lifecycle, Role, Slot, coded_roles};

/// The places that one instance needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Demand {
    /// For steps that wait.
    pub(crate) wanted: usize,
    /// For granted steps whose `run` frames have not left the agent.
    pub(crate) taken: usize,
}

/// Ends the last offer.
pub(super) fn demand(role: &mut Role) -> Demand {
    let places = &mut role.instance.places;
    let has_declined = std::mem::take(&mut places.offered) > 0;
    if has_declined || role.lifecycle != Lifecycle::Running {
        places.wanted = 0;
    }
    Demand { wanted: places.wanted, taken: role.instance.outbox.withheld_runs() }
}

/// The number of events that another worker would replay; `None` if a move would lose or disturb anything.
pub(super) fn cost_of_move(slots: &[Slot], id: RoleId) -> Option<usize> {
    let Slot { track, role: Some(role), .. } = &slots[id.index()] else { return None };
    let instance = &role.instance;
    let can_replay = !track.is_nondeterministic() || Mutant::NondeterministicRoleMoves.is_injected();
    let is_undisturbed = role.lifecycle == Lifecycle::Running
        && instance.only_awaits_places()
        && instance.actions.is_empty()
        && instance.contests.is_empty()
        && instance.relocation.is_none();
    let is_provider = || coded_roles(slots).any(|other| other.providers.contains(&id));
    (can_replay && is_undisturbed && !is_provider()).then(|| track.len())
}

/// Replaces the instance. As after an eviction, the role sees no recovery of its own.
pub(super) fn leave(role: &mut Role, now: EntryTime) {
    role.restart = role.instance.places.recovery.take().map(|restart| *restart);
    role.repeats_logs = true;
    role.restart_at(now);
}
