//! Decides whether a role's instance that has outlived the session's previous agent can continue, and adopts or restarts it. It also
//! records the journal positions that such a [handover](crate::handover) compares.

use rekindle_model::ids::EntryTime;
use rekindle_wire::frames::{Restart, RestartKind};

use super::Output;
use crate::interactions::matching::shown_values::Shown;
use crate::interactions::{CallLog, Expected};
use crate::journal::{Env, Marks, Reporter, Stamp, Track};
use crate::supervisor::effects::compensation;
use crate::supervisor::{Lifecycle, Role, Slot, Stores};

pub(super) fn send_marks(role: &mut Role, track: &Track, reporter: &Reporter, out: &mut Vec<Output>) {
    if let Some(marks) = &mut role.instance.marks {
        out.extend(marks.take(track, reporter).into_iter().map(|mark| Output::Mark(track.role, mark)));
    }
}

/// Whether this stamp matches the role's checkpoint in the session's current journal, so that an instance can continue from it.
pub(super) fn continues_from(slot: &Slot, env: &Env, calls: &CallLog, stamp: Stamp) -> bool {
    let (track, rollbacks) = (&slot.track, &calls.state);
    let later = rollbacks.count.checked_sub(stamp.rollbacks).and_then(|count| usize::try_from(count).ok());
    let first = later.and_then(|count| rollbacks.history.len().checked_sub(count));
    let is_uncut = first.is_some_and(|at| {
        rollbacks.history[at..].iter().flat_map(|rollback| &rollback.cuts).all(|cut| cut.role != track.role)
    });
    is_uncut
        && (stamp.position, stamp.branches) == (track.base().position, track.branches_taken())
        && slot.role.as_ref().is_some_and(|role| matches!(role.lifecycle, Lifecycle::Absent(_)))
        && !track.progress.down
        && env.stop.is_none()
        // The instance started after a compensation whose record was lost. It would be given the outcome of the compensated step.
        && !compensation::is_pending_for(track.role, calls)
}

/// Adopts an inherited instance for the role, at the instance's checkpoint with this number.
pub(super) fn inherit(slot: &mut Slot, env: &Env, stores: &mut Stores, saved: u64) {
    let Slot { track, role: Some(role), .. } = slot else { return };
    role.replace_instance();
    (role.lifecycle, role.restart) = (Lifecycle::Running, None);
    role.instance.marks = Some(Box::new(Marks::new(track, saved)));
    role.instance.matcher = role.matcher(track, env, &stores.calls);
    role.instance.shown = Shown::new(track, &stores.calls);
    stores.reporter.log(track.role, "info", "its worker has outlived the session's previous agent".to_owned(), env);
}

/// Replaces an inherited instance, which is no failure of its role. Returns whether it was running.
pub(super) fn disinherit(role: &mut Role, now: EntryTime) -> bool {
    let is_running = role.lifecycle == Lifecycle::Running;
    if is_running {
        role.restart = Some(Restart::new(RestartKind::Agent, "it depends on work that was lost with an agent"));
        role.instance.expects = None;
        role.restart_at(now);
    }
    is_running
}

/// Replaces one inherited instance that waits for a repeated answer, which cannot come because every role is blocked. Returns whether there
/// was one.
pub(super) fn end_vain_wait(slots: &mut [Slot], env: &Env) -> bool {
    let expects = |at: usize| slots[at].role.as_ref().and_then(|role| role.instance.expects.as_ref());
    let awaits_survivor = |at: &usize| match expects(*at) {
        Some(Expected::Message { from, .. }) => env.network.role(from).is_some_and(|it| expects(it.index()).is_some()),
        _ => false,
    };
    let is_waiting = |at: &usize| slots[*at].role.as_ref().is_some_and(Role::awaits_repetition);
    let chosen = (0..slots.len()).filter(is_waiting).min_by_key(awaits_survivor);
    chosen.and_then(|at| slots[at].role.as_mut()).is_some_and(|role| disinherit(role, env.now))
}
