//! The recursive restart and the coordinated checkpoint, with the roles, faults and checks of the other rollback simulations.

use std::collections::BTreeSet;

use rand::RngExt;
use rekindle_model::cluster::features::Level;
use rekindle_model::command::{Action, Command};
use rekindle_model::directive::Assignment;
use rekindle_model::interactions::effects::Fate;
use rekindle_model::journal::Journal;
use rekindle_model::revision::widening::Scope;
use rekindle_model::revision::{Policy, RevisionSpec};
use rekindle_model::rollback::{Reason, Rollback};
use rekindle_model::session::lifecycle::Status;
use rekindle_statemachine::rules::supervision::checkpoint_requests::{Checkpointing, checkpointing};
use rekindle_testkit::seeds;

use super::{FAULTY_STEPS, Faults, Process, SESSION, STEPS, World, specs};
use crate::world;

/// The end of the reason for which a session pauses at its restart budget.
const EXHAUSTED: &str = "at the same place)";

fn scopes(rollbacks: &[Rollback]) -> BTreeSet<Scope> {
    let cuts = rollbacks.iter().flat_map(|rollback| &rollback.cuts);
    cuts.filter_map(|cut| if let Reason::Widened(scope) = cut.reason { Some(scope) } else { None }).collect()
}

impl World {
    /// The stored journals, until the session finishes.
    fn journals(&self) -> Option<Vec<Journal>> {
        Some(Assignment::from(self.cluster.machine.state().apps().find_loaded(&world::id(SESSION))?).journals)
    }

    /// Kills the worker of a role whenever it has received `count` messages. Returns the reason once the session pauses.
    fn poison(&mut self, name: &str, count: usize) -> String {
        let role = self.spec.network.role(name);
        let is_poisoned =
            |process: &Process| process.instances.values().any(|it| it.role() == role && it.received() >= count);
        for _ in 0..STEPS {
            self.step(None);
            for agent in &mut self.agents {
                if let Some((&process, _)) = agent.workers.0.iter().find(|(_, process)| is_poisoned(process)) {
                    agent.kill(process, &self.cluster);
                }
            }
            if let Some(reason) = self.outside.complaints.pop() {
                return reason;
            }
        }
        format!("the session did not pause: {:?}", self.cluster.get(SESSION).map(|it| it.0))
    }

    fn resume(&mut self) {
        self.cluster.control(SESSION, Action::Resume).expect("a paused session");
    }
}

#[test]
fn restarting_all_roles_keeps_outputs_and_effects_right() {
    let specs = specs().map(|spec| RevisionSpec { restarts_all: true, ..spec });
    let mut rollbacks = Vec::new();
    for seed in seeds(100, 1_000) {
        let mut world = World::mixed_at(Level::HIGHEST, seed, &specs);
        rollbacks.extend(world.run(Faults::All).unwrap_or_else(|error| panic!("seed {seed}: {error}")));
    }
    assert_eq!(scopes(&rollbacks), [Scope::All].into());
    let steps = || rollbacks.iter().filter(|it| it.is_widened()).flat_map(|it| &it.steps);
    for fate in [Fate::Compensated, Fate::Kept] {
        assert!(steps().any(|step| step.fate == fate), "no step was {fate:?}");
    }
}

#[test]
fn deterministic_roles_restart_together_and_keep_their_journals() {
    let [_, ring, ..] = specs();
    let spec = RevisionSpec { restarts_all: true, evict_after_ms: None, ..ring };
    let bystander = spec.network.role("c").expect("a role");
    let mut restarts = 0;
    for seed in seeds(10, 100) {
        let mut world = World::new(seed, spec.clone());
        assert_eq!(world.run(Faults::Of("b")), Ok(Vec::new()), "seed {seed}");
        restarts += world.outside.starts[&bystander] - 1;
    }
    assert!(restarts > 0);
}

#[test]
fn a_role_that_always_fails_gets_two_wider_recoveries_and_then_pauses() {
    let [_, ring, ..] = specs();
    let mut seen = BTreeSet::new();
    for seed in seeds(60, 600) {
        let widens = seed % 4 != 0;
        let spec = RevisionSpec { widens, max_restarts: 2, ..ring.clone() };
        let mut world = World::mixed_at(Level::HIGHEST, seed * 3, &[spec]);
        let reason = world.poison("b", 3);
        let failures = if widens { 5 } else { 3 };
        assert!(reason.contains(&format!("(failure {failures} {EXHAUSTED}")), "seed {seed}: {reason}");
        let scopes = scopes(&world.cluster.get(SESSION).expect("a session").1.rollbacks);
        assert!(widens || scopes.is_empty(), "seed {seed}: {scopes:?}");
        seen.extend(scopes);

        world.resume();
        world.run(Faults::Planned).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
    assert_eq!(seen, [Scope::Row, Scope::All].into());
}

/// A wider recovery discards the tentative checkpoints of the failing role, which then takes them again.
#[test]
fn repeating_discarded_checkpoints_is_no_progress() {
    let [_, ring, ..] = specs();
    let policies = ["a", "b", "c"].map(|name| (name.to_owned(), Policy::Checkpoint)).into();
    let spec = RevisionSpec { restarts_all: true, max_restarts: 2, policies, ..ring };
    for seed in seeds(20, 200) {
        let reason = World::new(seed, spec.clone()).poison("b", 3);
        assert!(reason.contains(EXHAUSTED), "seed {seed}: {reason}");
    }
}

/// A request, with what the nodes had stored when it was made.
struct Asked {
    role: Option<usize>,
    ends: Vec<u64>,
    rollbacks: usize,
}

/// Asks for checkpoints throughout a run. Returns the number of requests that an agent has fulfilled, and the roles that held any back.
fn request_checkpoints(world: &mut World, faults: Faults) -> Result<(usize, BTreeSet<String>), String> {
    let (mut fulfilled, mut holders) = (0, BTreeSet::new());
    let (mut asked, mut promised) = (None::<Asked>, Vec::new());
    for _ in 0..FAULTY_STEPS {
        world.step(Some(faults));
        let Some(journals) = world.journals() else { break };
        let ends: Vec<u64> = journals.iter().map(Journal::end).collect();
        if ends.iter().zip(&promised).any(|(end, promised)| end < promised) {
            return Err(format!("the journals end at {ends:?}, but {promised:?} was stable"));
        }
        let (summary, details) = world.cluster.get(SESSION).expect("a session");
        let name = |role: Option<usize>| role.map(|at| world.spec.network.roles[at].name.clone());
        let Some(request) = &asked else {
            let role = world.random.random_bool(0.3).then(|| world.random.random_range(0..ends.len()));
            if summary.status != Status::Paused && world.random.random_bool(0.05) {
                let command = Command::Checkpoint { id: world::id(SESSION), role: name(role) };
                world.cluster.apply(command).map_err(|refusal| refusal.to_string())?;
                asked = Some(Asked { role, ends, rollbacks: details.rollbacks.len() });
            }
            continue;
        };
        let session = world.cluster.machine.state().apps().find_loaded(&world::id(SESSION)).expect("a session");
        match checkpointing(session, &world.spec, name(request.role).as_deref()) {
            Checkpointing::Stable(line) => {
                let is_meant = |at: &usize| request.role.is_none_or(|role| role == *at);
                let is_behind = (0..line.len()).filter(is_meant).any(|at| line[at] < request.ends[at]);
                if is_behind && details.rollbacks.len() == request.rollbacks {
                    return Err(format!("the stable line {line:?} has not passed {:?}", request.ends));
                }
                fulfilled += usize::from(session.host().is_some());
                (asked, promised) = (None, line);
            }
            Checkpointing::WaitsFor(roles) => holders.extend(roles),
            Checkpointing::Unsaved(_) => {}
        }
    }
    world.run(faults).map(|_| (fulfilled, holders))
}

#[test]
fn a_fulfilled_checkpoint_request_is_never_undone() {
    let specs = specs();
    let (mut fulfilled, mut holders) = (0, BTreeSet::new());
    for seed in seeds(60, 600) {
        let mut world = match seed % 4 {
            0 => World::new(seed, specs[usize::try_from(seed / 4 % 5).expect("small")].clone()),
            _ => World::mixed_at(Level::HIGHEST, seed, &specs),
        };
        let faults = if seed % 8 < 4 { Faults::All } else { Faults::Planned };
        let outcome = request_checkpoints(&mut world, faults).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        fulfilled += outcome.0;
        holders.extend(outcome.1);
    }
    assert!(fulfilled > 0 && !holders.is_empty(), "{fulfilled} requests were fulfilled, and {holders:?} held any back");
}
