//! Carries out the restarts and moves that operators ask for.

use rekindle_statemachine::apps::relocation::Relocations;
use rekindle_statemachine::ids::{EntryTime, Epoch, Generation};

use super::Engine;

impl Engine {
    /// Applies restart and move requests. It is idempotent, because the leader repeats them for as long as the assignment lasts.
    pub(super) fn follow_relocations(
        &mut self,
        (session, epoch): (Generation, Epoch),
        relocations: &Relocations,
        now: EntryTime,
    ) {
        let Some(hosted) = self.sessions.get_mut(&session).filter(|hosted| hosted.epoch == epoch) else { return };
        for (&role, &request) in &relocations.restarts {
            if let Some(placement) = hosted.roles.get_mut(role.index()).filter(|it| it.last_restart < request) {
                (placement.last_restart, placement.needs_new_process) = (request, true);
                hosted.session.restart(role, now);
            }
        }
        if !relocations.destinations.is_empty() {
            hosted.session.depart();
        }
        self.dirty.insert(session);
    }
}
