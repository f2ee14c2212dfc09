//! Sessions whose recovery ignores the protocol, so that roles can deadlock. Checks that such deadlocks are detected,
//! and never reported for a role that can continue.

use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::{Mode, Retention};
use rekindle_statemachine::command::{Command, ResumeFrom};
use rekindle_statemachine::ids::Generation;
use rekindle_statemachine::reasons::StopReason;
use rekindle_statemachine::session::Session;
use rekindle_statemachine::spec::Strategy;

use super::faults::{Fault, PlannedFault};
use super::invariants::{Violation, broken, watched};
use super::setting::{Scenario, agent_name};
use super::trace::Trace;
use super::world::{World, session_id};
use crate::schedule::SeededRng;

/// The number of steps within which a session must end, or pause with a reason.
const MAX_STEPS: usize = 60_000;
/// Steps within which messages in flight arrive.
const DELIVERY_STEPS: usize = 1_000;

/// The outcome of a session whose recovery ignores the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionOutcome {
    /// The session ended without a deadlock.
    Ended,
    /// A deadlock was detected.
    Deadlock,
    /// A role received an unexpected message, or failed too often.
    Paused,
}

/// Runs a session in which a failed role restarts from the beginning, either alone (`OneForOne`) or together with the
/// roles declared after it (`RestForOne`).
pub fn without_protocol(seed: u64) -> Result<SessionOutcome, Violation> {
    let mut dice = SeededRng::new(seed);
    let mut setting = Scenario::draw(&mut dice);
    setting.spec.strategy = [Strategy::OneForOne, Strategy::RestForOne][dice.below(2)];
    // These strategies restart roles without any state.
    let agents = setting.agents;
    for (number, (role, character)) in setting.spec.roles.iter_mut().zip(&mut setting.characters).enumerate() {
        role.agent = Some(agent_name(number % agents));
        (role.mode, role.fresh_at_borders, role.stall_timeout_ms) = (Mode::Restart, false, None);
        (character.mode, character.fresh) = (Mode::Restart, false);
    }
    setting.spec.retention = [Retention::Volatile, Retention::Retained][dice.below(2)];
    (setting.blobs, setting.pinned) = (false, true);
    (setting.spec.budget.max_restarts, setting.spec.budget.window_ms) = (5, 3_600_000);
    // Inject crashes, and faults that delay messages and reports.
    let kinds = [Fault::KillWorker, Fault::Freeze, Fault::CutOff, Fault::Reconnect, Fault::Slow, Fault::NewLeader];
    let faults = (0..=dice.below(5)).map(|number| PlannedFault {
        number,
        step: dice.below(300) as u64,
        fault: if number == 0 { Fault::KillWorker } else { kinds[dice.below(kinds.len())] },
        draw: dice.roll(),
        lasts_ms: [50, 2_900, 6_000][dice.below(3)],
    });
    let mut faults: Vec<PlannedFault> = faults.collect();
    faults.sort_by_key(|planned| planned.step);
    let mut fate = SessionOutcome::Ended;
    watched(|| {
        let mut world = World::new(seed, setting, faults, Trace::default());
        world.until_somebody_decides();
        if let Some(stuck) = world.stuck_roles() {
            fate = SessionOutcome::Deadlock;
            world.check_stuck(&stuck);
        } else if !world.has_ended() {
            fate = SessionOutcome::Paused;
        }
    })?;
    Ok(fate)
}

/// Whether the session is paused because of a deadlock.
pub(super) fn is_deadlocked(session: &Session) -> bool {
    session.paused.as_ref().is_some_and(|pause| matches!(pause.reason, StopReason::Deadlock { .. }))
}

impl World {
    fn until_somebody_decides(&mut self) {
        for _ in 0..MAX_STEPS {
            if self.has_ended() || self.session().paused.is_some() {
                return;
            }
            if !self.next_step() {
                break;
            }
        }
        broken("deadlock", format!("the session is blocked, and no reason is reported: {}", self.stuck()));
    }

    /// The roles that are named in a deadlock.
    fn stuck_roles(&self) -> Option<Vec<RoleId>> {
        let StopReason::Deadlock { waits, .. } = &self.session().paused.as_ref()?.reason else { return None };
        let words: Vec<&str> = waits.split('`').collect();
        Some(self.roles().filter(|role| words.contains(&self.role_name(*role).as_str())).collect())
    }

    /// Checks that a reported deadlock is real: after delivering everything in flight and resuming the session, no
    /// stuck role may advance.
    fn check_stuck(&mut self, stuck: &[RoleId]) {
        let at = |world: &World| -> Vec<u64> {
            let cut = world.cut();
            stuck.iter().map(|role| cut[role.index()]).collect()
        };
        self.faults.clear();
        let before = at(self);
        self.steps(DELIVERY_STEPS);
        let (session, generation) = (session_id(), Generation::UNNAMED);
        self.apply(None, Command::ResumeSession { session, generation, from: ResumeFrom::Line });
        self.until_somebody_decides();
        let after = at(self);
        if stuck.is_empty() || before != after {
            broken(
                "deadlock",
                format!(
                    "{stuck:?} were reported as blocked at {before:?}, but advanced to {after:?}: {}",
                    self.stuck()
                ),
            );
        }
    }
}
