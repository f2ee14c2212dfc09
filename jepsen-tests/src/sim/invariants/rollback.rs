//! No failure rolls a role back by more checkpoints than the deployment allows, unless the role was warned.
//!
//! With `checkpoint_every` above 1, a checkpoint at a border only counts if the role has passed a multiple of that
//! value since its previous checkpoint.

use rekindle_protocol::image::{Image, Machine};
use rekindle_statemachine::command::Warning;
use rekindle_statemachine::events::SessionEventKind;
use rekindle_statemachine::ids::RecoveryNumber;
use rekindle_statemachine::session::{Role, Session};

use super::broken;

#[derive(Debug, Default)]
pub(crate) struct Rollback {
    checked: Option<RecoveryNumber>,
    /// Per role, the positions of the checkpoints that do not count towards the limit, as of the previous log entry.
    between: Vec<Vec<u64>>,
}

impl Rollback {
    /// Called after each entry.
    pub(crate) fn check(&mut self, session: &Session, image: &Image) {
        if let Some(most) = session.spec.max_rollback.filter(|_| !session.has_ended()) {
            self.check_decision(session, most.get().into());
            if let every @ 2.. = session.spec.checkpoint_every {
                let roles = session.roles.iter().zip(&image.machines).zip(session.saved_roles());
                self.between =
                    roles.map(|((role, machine), stable)| between(role, machine, stable.base.border, every)).collect();
            }
        }
    }

    fn check_decision(&mut self, session: &Session, most: u64) {
        let decided = session.recoveries().next_back().and_then(|last| Some((last.opening.number, last.decision?)));
        let Some((number, decision)) = decided else { return };
        if self.checked.replace(number) == Some(number) {
            return;
        }
        let is_warned = |id: usize| {
            session.events.iter().any(|event| {
                matches!(&event.kind, SessionEventKind::Warned { role, warning: Warning::FarAhead { .. } } if role.index() == id)
            })
        };
        for (role, (undone, line)) in decision.undone.iter().zip(&decision.line.roles).enumerate() {
            let between = self.between.get(role).into_iter().flatten().filter(|at| Some(**at) > line.position).count();
            let taken = undone.checkpoints.saturating_sub(between as u64);
            if taken > most && !is_warned(role) {
                broken(
                    "rollback",
                    format!("a recovery discards {taken} checkpoints of role {role}; the limit is {most}"),
                );
            }
        }
    }
}

/// The positions of a role's checkpoints that do not count towards the limit. `before` is the last border that the role
/// passed before the stable line.
fn between(role: &Role, machine: &Machine, mut before: u64, every: u64) -> Vec<u64> {
    let mut positions = Vec::new();
    role.progress.visit_checkpoints(machine, |place| {
        let at_border = machine.state(place.state.unwrap_or(machine.initial)).is_some_and(|state| state.border);
        if at_border && place.border / every == before / every {
            positions.push(place.position);
        }
        before = place.border;
    });
    positions
}
