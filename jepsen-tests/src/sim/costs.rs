//! Measures the real cost of crashes, to compare it with the prediction of `protocol analyze`.
//!
//! In each run, one role crashes at a random moment, and the redone work follows from the state machine's decision. The
//! baseline is the same as in the prediction: rolling every role back to the current stable line.

use std::collections::VecDeque;
use std::sync::Arc;

use rekindle_deployment_core::Exit;
use rekindle_protocol::history::History;
use rekindle_protocol::image::{Edge, Image, RoleId};
use rekindle_protocol::recovery::analysis::{Deployment, RoleDeployment};
use rekindle_protocol::recovery::line::{Lost, RoleRun, Run};
use rekindle_protocol::recovery::policy::Mode;
use rekindle_protocol::recovery::stable::stable_line;
use rekindle_statemachine::recovery::{Record, Stage};

use super::agent::Agent;
use super::invariants::{Violation, broken, watched};
use super::program::{CheckpointPolicy, RoleBehaviour};
use super::protocols::Protocol;
use super::setting::Scenario;
use super::trace::Trace;
use super::truth::RoleEvent;
use super::world::World;
use crate::schedule::SeededRng;

/// The average number of rounds before a loop is left, as in the prediction.
const ROUNDS: usize = 64;
/// Steps allowed for one event or one recovery.
const MAX_STEPS: usize = 40_000;

/// The number of events redone after crashes, and the baseline for comparison.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Redone {
    /// The events actually redone.
    pub events: u64,
    /// The events that restarting all roles would have redone.
    pub all: u64,
}

/// Runs a session of a deployment in which one role crashes within the first `longest` events. `None` if the role had
/// already finished.
pub fn crash_of(
    role: RoleId,
    image: &Arc<Image>,
    deployment: &Deployment,
    longest: u64,
    seed: u64,
) -> Result<Option<Redone>, Violation> {
    let mut dice = SeededRng::new(seed);
    let setting = setting(image, deployment, &mut dice);
    let moment = dice.roll() % longest.max(1);
    let mut redone = None;
    watched(|| {
        let mut world = World::new(seed, setting, Vec::new(), Trace::default());
        world.until(|world| world.events() >= moment);
        redone = world.crash(role, deployment);
    })?;
    Ok(redone)
}

fn setting(image: &Arc<Image>, deployment: &Deployment, dice: &mut SeededRng) -> Scenario {
    let protocol = Protocol::of(image.clone());
    let mut rounds = 1;
    while dice.below(ROUNDS) != 0 {
        rounds += 1;
    }
    let character = |(id, role): (RoleId, &RoleDeployment)| RoleBehaviour {
        mode: role.mode,
        fresh: role.fresh_at_borders,
        saves: if role.mode == Mode::Checkpoint { CheckpointPolicy::AtBorders } else { CheckpointPolicy::Never },
        enough: rounds * round(image, id),
        acts_outside: false,
    };
    let characters = image.role_ids().zip(&deployment.roles).map(character).collect();
    let mut setting = Scenario::of(protocol, deployment.retention, 2, characters);
    setting.spec.checkpoint_every = deployment.checkpoint_every;
    setting
}

/// The length of a role's shortest cycle through its initial state; 1 if there is none.
fn round(image: &Image, role: RoleId) -> usize {
    let machine = &image.machines[role.index()];
    let mut far = vec![None; machine.states.len()];
    let mut next = VecDeque::from([(machine.initial, 0)]);
    while let Some((state, before)) = next.pop_front() {
        for edge in &machine.states[state.index()].edges {
            if edge.to == machine.initial {
                return before + 1;
            }
            if far[edge.to.index()].is_none() {
                far[edge.to.index()] = Some(before + 1);
                next.push_back((edge.to, before + 1));
            }
        }
    }
    1
}

impl World {
    /// The total number of surviving events.
    fn events(&self) -> u64 {
        self.roles().map(|role| self.truth.deeds(role).len() as u64).sum()
    }

    /// Runs until the condition holds, or the session has ended.
    fn until(&mut self, holds: impl Fn(&World) -> bool) {
        for _ in 0..MAX_STEPS {
            if self.has_ended() || holds(self) {
                return;
            }
            self.next_step();
        }
        broken("completion", format!("no progress: {}", self.stuck()));
    }

    /// Kills a role's worker, unless it has finished.
    fn crash(&mut self, role: RoleId, deployment: &Deployment) -> Option<Redone> {
        let image = self.setting.protocol.image.clone();
        let lives = |agent: &Agent| agent.programs.get(&role).is_some_and(|program| !program.has_ended(&image));
        let at = self.agents.iter().position(lives)?;
        let all = self.past_the_stable_line(&image, deployment);
        let before = self.last_recovery();
        self.end_process(at, role, Exit::Signal(9));
        self.until(|world| world.last_recovery() > before);
        let decision = self.session().recoveries().next_back()?.decision?;
        let restarted = decision.line.roles.iter().zip(&decision.undone).filter(|(line, _)| line.restarted);
        let events =
            restarted.map(|(line, undone)| line.position.unwrap_or_default() + undone.events - line.base).sum();
        Some(Redone { events, all })
    }

    /// The number of the last recovery, if it has finished.
    fn last_recovery(&self) -> Option<u32> {
        let is_over = |last: &Record<'_>| last.stage == Stage::Resumed;
        self.session().recoveries().next_back().filter(is_over).map(|last| last.opening.number.0)
    }

    /// Events that all roles together have done since the stable line.
    fn past_the_stable_line(&self, image: &Image, deployment: &Deployment) -> u64 {
        let known = self.session().numbered_roles().zip(&deployment.roles);
        let roles = known.map(|((id, role), deployed)| {
            Some(RoleRun {
                history: self.history(image, id),
                mode: deployed.mode,
                checkpoints: role.progress.checkpoints().map(|(position, _)| position).collect(),
                fresh_at_borders: deployed.fresh_at_borders,
                failed: None,
                lost: Lost::default(),
            })
        });
        let run = Run { image, retention: deployment.retention, roles: roles.collect() };
        match stable_line(run) {
            Ok(line) => self.events() - line.iter().sum::<u64>(),
            Err(error) => broken("reachable", error.to_string()),
        }
    }

    fn history(&self, image: &Image, role: RoleId) -> History {
        let machine = &image.machines[role.index()];
        let mut state = machine.initial;
        let step = |deed: &RoleEvent| {
            let edges = &machine.states[state.index()].edges;
            state = deed.after;
            let taken = |edge: &Edge| {
                (edge.action.direction, edge.action.peer, edge.to) == (deed.direction, deed.peer, deed.after)
            };
            edges.iter().position(taken).and_then(|edge| u16::try_from(edge).ok()).unwrap_or_default()
        };
        History::of(self.truth.deeds(role).iter().map(step).collect())
    }
}
