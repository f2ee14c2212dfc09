//! Moves an instance to another process at its next checkpoint. That is not a failure, and repeats no work.

use super::context::Context;
use super::role::Lifecycle;
use super::slot::Slot;
use crate::frames::Restart;

/// A worker that does not support `stop` is moved at this checkpoint, counted from the request.
const MAX_CHECKPOINTS_BEFORE_MOVE: u8 = 8;

#[derive(Debug)]
pub(super) struct Relocation {
    restart: Restart,
    checkpoints: u8,
}

impl Relocation {
    pub(super) fn new(restart: Restart) -> Self {
        Relocation { restart, checkpoints: 0 }
    }

    pub(super) fn note_checkpoint(&mut self, stopped: bool) {
        self.checkpoints = if stopped { MAX_CHECKPOINTS_BEFORE_MOVE } else { self.checkpoints.saturating_add(1) };
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.checkpoints >= MAX_CHECKPOINTS_BEFORE_MOVE
    }
}

/// Ends an instance that has stopped, once its checkpoint is committed or cannot be.
pub(super) fn complete(slot: &mut Slot, context: &mut Context) {
    let Some(role) =
        slot.role.as_mut().filter(|role| role.lifecycle == Lifecycle::Running && role.instance.has_stopped())
    else {
        return;
    };
    let instance = &mut role.instance;
    if context.stop.is_some() {
        instance.relocation = None;
    }
    let is_saved = slot.candidate.as_ref().is_none_or(|candidate| candidate.is_stuck(context.now));
    let may_leave = is_saved && !instance.held;
    if let Some(Relocation { restart, .. }) = instance.relocation.take_if(|_| may_leave) {
        context.log(slot.track.role, "info", format!("moves to a new process: {}", restart.cause));
        role.restart = Some(restart);
        role.restart_at(context.now);
    }
}
