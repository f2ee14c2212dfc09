//! A session's part in a [handover](crate::handover): it marks its instances' journal positions, and continues with inherited instances.

use std::collections::VecDeque;

use rekindle_statemachine::apps::journal::Event;
use rekindle_statemachine::ids::EntryTime;
use rekindle_wire::frames::{Restart, RestartKind};

use super::context::Context;
use super::instance::Instance;
use super::reporter::{Reporter, Ticket};
use super::role::{Lifecycle, Role};
use super::slot::Slot;
use super::track::Track;
use super::{Output, compensation};
use crate::handover::{Expected, Mark, Stamp};

/// The marks of one instance.
#[derive(Debug, Default)]
pub(super) struct Marks {
    /// The number of checkpoints that the instance has taken.
    saved: u64,
    /// The number of branches that the runtime has taken for the role. It is constant, because such a branch ends the instance.
    branches: u64,
    /// The number and position of each checkpoint that is not committed.
    uncommitted: VecDeque<(u64, u64)>,
    /// The number of a committed checkpoint, which is durable with this ticket.
    committed: Option<(u64, Ticket)>,
    due: Vec<Mark>,
}

impl Marks {
    pub(super) fn start(track: &Track, context: &Context, only_compensates: bool) -> Self {
        let mut marks = Marks { branches: branches(track), ..Marks::default() };
        let stamp = (!only_compensates).then(|| marks.stamp(track, context));
        marks.due.push(Mark::Started { role: track.role, stamp });
        marks
    }

    fn stamp(&self, track: &Track, context: &Context) -> Stamp {
        Stamp { position: track.progress.position, rollbacks: context.rollback.state.count, branches: self.branches }
    }

    pub(super) fn note_checkpoint(&mut self, track: &Track, context: &Context) {
        self.saved += 1;
        let stamp = self.stamp(track, context);
        self.uncommitted.pop_back_if(|(_, position)| *position == stamp.position);
        self.uncommitted.push_back((self.saved, stamp.position));
        self.due.push(Mark::Saved { number: self.saved, stamp });
    }

    fn take(&mut self, track: &Track, reporter: &Reporter) -> Vec<Mark> {
        let durable = self.committed.take_if(|(_, ticket)| reporter.is_durable(*ticket));
        self.due.extend(durable.map(|(number, _)| Mark::Stable { number }));
        let base = track.base().position;
        while self.committed.is_none()
            && let Some((number, position)) = self.uncommitted.pop_front_if(|(_, position)| *position <= base)
        {
            self.committed = (position == base).then(|| (number, reporter.last()));
        }
        std::mem::take(&mut self.due)
    }
}

pub(super) fn send_marks(role: &mut Role, track: &Track, context: &Context, out: &mut Vec<Output>) {
    if let Some(marks) = &mut role.instance.marks {
        out.extend(marks.take(track, &context.reporter).into_iter().map(|mark| Output::Mark(track.role, mark)));
    }
}

fn branches(track: &Track) -> u64 {
    track.base().taken + track.events().iter().filter(|event| matches!(event, Event::Taken(_))).count() as u64
}

/// Whether this stamp matches the role's checkpoint in the session's current journal, so that an instance can continue from it.
pub(super) fn continues_from(slot: &Slot, context: &Context, stamp: Stamp) -> bool {
    let (track, rollbacks) = (&slot.track, &context.rollback.state);
    let later = rollbacks.count.checked_sub(stamp.rollbacks).and_then(|count| usize::try_from(count).ok());
    let first = later.and_then(|count| rollbacks.history.len().checked_sub(count));
    let is_uncut = first.is_some_and(|at| {
        rollbacks.history[at..].iter().flat_map(|rollback| &rollback.cuts).all(|cut| cut.role != track.role)
    });
    is_uncut
        && (stamp.position, stamp.branches) == (track.base().position, branches(track))
        && slot.role.as_ref().is_some_and(|role| matches!(role.lifecycle, Lifecycle::Absent(_)))
        && !track.progress.down
        && context.stop.is_none()
        // The instance started after a compensation whose record was lost. It would be given the outcome of the compensated step.
        && !compensation::is_pending_for(track.role, context)
}

/// Adopts an inherited instance for the role, at the instance's checkpoint with this number.
pub(super) fn inherit(slot: &mut Slot, context: &mut Context, saved: u64) {
    let Slot { track, role: Some(role), .. } = slot else { return };
    let marks = Box::new(Marks { saved, branches: branches(track), ..Marks::default() });
    (role.lifecycle, role.instance, role.restart) = (Lifecycle::Running, Instance::default(), None);
    role.instance.marks = Some(marks);
    context.log(track.role, "info", "its worker has outlived the session's previous agent".to_owned());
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
pub(super) fn end_vain_wait(slots: &mut [Slot], context: &Context) -> bool {
    let expects = |at: usize| slots[at].role.as_ref().and_then(|role| role.instance.expects.as_ref());
    let awaits_survivor = |at: &usize| match expects(*at) {
        Some(Expected::Message { from, .. }) => {
            context.network.role(from).is_some_and(|it| expects(it.index()).is_some())
        }
        _ => false,
    };
    let is_waiting = |at: &usize| slots[*at].role.as_ref().is_some_and(Role::awaits_repetition);
    let chosen = (0..slots.len()).filter(is_waiting).min_by_key(awaits_survivor);
    chosen.and_then(|at| slots[at].role.as_mut()).is_some_and(|role| disinherit(role, context.now))
}
