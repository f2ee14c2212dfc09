//! Services that stop, start and release at random, beside crashes, pauses and drains. Then one of them stays down: no session may wait
//! for it without needing it. When it is back, each session ends as it does with all services up, apart from its timeout.
//!
//! The simulations of orders, rollbacks and repairs have runs with outages too. `REKINDLE_SEEDS=N` runs more seeds.

mod desk;

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use rekindle_agent_core::{Effect, Engine};
use rekindle_model::command::{Action, Adoption, Command, Rebind};
use rekindle_model::directive::attachment::WorkerGrant;
use rekindle_model::directive::{Assignment, Finding, ToAgent, ToLeader};
use rekindle_model::ids::Generation;
use rekindle_model::revision::attached::Service;
use rekindle_model::revision::{RevisionId, RevisionSpec};
use rekindle_model::session::Session;
use rekindle_model::session::lifecycle::{Phase, Status};
use rekindle_protocol::mutants::{self, Mutant};
use rekindle_statemachine::StateMachine;
use rekindle_statemachine::views::successors::destination;
use rekindle_testkit::seeds;
use rekindle_wire::frames::{Frame, FromWorker};

use self::desk::{Effects, Instances, LATE, ROLES, needs_billing, receipt};
use crate::agent::{Agent, Workers, send_directives};
use crate::services::{self, Services};
use crate::worker::number;
use crate::world::{self, Cluster};

const TICKETS: [u64; 3] = [1, 2, 3];
const MAX_FAULTY_STEPS: usize = 900;
const MAX_STEPS: usize = 20_000;
/// The leading service's revisions, by version.
static REVISIONS: LazyLock<[RevisionSpec; 3]> = LazyLock::new(|| {
    let spec = RevisionSpec { max_restarts: 1_000, ..world::spec_of(desk::PROTOCOL, &[], &[]) };
    ["1", "2", "3"].map(|version| services::split(spec.clone(), version))
});

struct World {
    random: StdRng,
    cluster: Cluster,
    agents: Vec<Agent<Instances>>,
    services: Services,
    effects: Effects,
    /// The tickets and roles whose return an agent has seen.
    returned: BTreeSet<(u64, String)>,
    /// The index of each service's version.
    versions: [usize; 3],
    loses_agents: bool,
    /// The tickets that were on an agent when that was lost, so that their messages and returns may be unknown.
    displaced: BTreeSet<u64>,
    /// The moves that have passed their trials while a service was down.
    moves_in_outages: usize,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut cluster = Cluster::with(REVISIONS[0].clone());
        let services = Services::start(&mut cluster);
        let agents = ["east", "west"].map(|name| Agent::new(cluster.register(name, 1))).into();
        World {
            random: StdRng::seed_from_u64(seed),
            cluster,
            agents,
            services,
            effects: Effects::new(),
            returned: BTreeSet::new(),
            versions: [0; 3],
            loses_agents: seed.is_multiple_of(3),
            displaced: BTreeSet::new(),
            moves_in_outages: 0,
        }
    }

    fn step(&mut self, is_faulty: bool) {
        let at = self.random.random_range(0..self.agents.len());
        match self.random.random_range(0..100) {
            0..40 => self.work(at),
            40..55 => drop(self.agents[at].report(&mut self.cluster)),
            55..80 => self.agents[at].handle_directive(&self.cluster),
            80..86 => self.cluster.now.0 += self.random.random_range(1..100),
            86..97 => self.lead(at),
            _ if is_faulty => self.fault(at),
            _ => {}
        }
        self.services.supply(&self.cluster, &mut self.agents[at]);
        send_directives(&mut self.cluster, &mut self.agents);
        self.agents[at].poll(&self.cluster);
    }

    /// An instance reads its frames, or the agent gets some of those that it has written.
    fn work(&mut self, at: usize) {
        let agent = &mut self.agents[at];
        let busy = agent.workers.0.iter().filter(|(_, it)| !it.inbox.is_empty() || !it.out.is_empty());
        let Some(key @ (process, instance)) = busy.map(|(key, _)| *key).choose(&mut self.random) else { return };
        for _ in 0..self.random.random_range(1..5) {
            let Some(model) = agent.workers.0.get_mut(&key) else { return };
            let Some((header, body)) = model.out.pop_front() else {
                model.read(&mut self.effects);
                continue;
            };
            if matches!(header, FromWorker::Done { .. }) && !model.is_aborted {
                self.returned.insert((model.ticket, model.role.clone()));
            }
            agent.engine.accept(process, Frame { instance, header, body }, self.cluster.now);
            agent.poll(&self.cluster);
        }
    }

    fn lead(&mut self, at: usize) {
        let ticket = TICKETS.choose(&mut self.random).expect("tickets").to_string();
        let Some(session) = self.cluster.machine.state().apps().find(&world::id(&ticket)) else {
            if self.cluster.machine.state().apps().history().in_state(&world::id(&ticket)).is_none() {
                self.cluster.start(world::start(&ticket)).expect("started");
            }
            return;
        };
        let generation = session.generation;
        if session.lifecycle.phase == Phase::Paused
            && self.cluster.get(&ticket).is_some_and(|it| it.0.reason == "paused by a client")
        {
            self.cluster.control(&ticket, Action::Resume).expect("a paused session");
        }
        self.follow_release(generation);
        self.services.wake(&mut self.cluster, generation, &self.agents[at].host);
    }

    /// Moves a session whose version has no workers, if its trial passes.
    fn follow_release(&mut self, generation: Generation) -> Option<()> {
        let apps = self.cluster.machine.state().apps();
        let session = apps.loaded(generation).filter(|it| it.host().is_none())?;
        let workers = (&self.services.present()[..], &self.services.outages);
        let (revision, to) = destination(apps, session, workers, self.cluster.now)?;
        let epoch = session.placement.epoch;
        match self.trial(&session.with_binding(to.clone()), revision) {
            // The model's steps have no signatures.
            Finding::Compatible | Finding::Unverified(_) => {
                self.moves_in_outages += usize::from(!self.services.are_all_up());
            }
            Finding::Unchecked(why) if why.contains("which has no worker") => return None,
            finding => panic!("the trial of the same code has found {finding:?}"),
        }
        let rebind = Rebind { session: generation, from: session.binding.clone(), to, tried_at: Some(epoch) };
        let network = apps.spec_of(session).network.clone();
        let adoption = Adoption { session: generation, tried_at: (epoch, session.revision), revision, network };
        self.cluster.apply(Command::Rebind(Box::new(rebind))).expect("a session without an agent");
        if adoption.tried_at.1 != revision {
            self.cluster.apply(Command::Adopt(Box::new(adoption))).expect("the same protocol");
        }
        Some(())
    }

    fn trial(&self, session: &Session, revision: RevisionId) -> Finding {
        let mut engine = Engine::default();
        for service in self.services.present() {
            engine.attach_worker(WorkerGrant { service: Service::clone(&service), lease_ms: 0 });
        }
        let spec = Arc::clone(&self.cluster.machine.state().apps().revision(revision).expect("a revision").spec);
        let copy = Assignment { revision, ..Assignment::at_level(session, self.cluster.machine.state().level()) };
        let mut now = self.cluster.now;
        engine.handle_directive(ToAgent::Outages(self.services.outages.clone()), now);
        engine.handle_directive(ToAgent::TrialCode(revision, spec), now);
        engine.handle_directive(ToAgent::Trial(Box::new(copy)), now);
        let mut instances = Instances::default();
        loop {
            let (effects, deadline) = engine.poll(now);
            if effects.is_empty() {
                now = deadline.expect("a trial ends");
            }
            for effect in effects {
                match effect {
                    Effect::Write(process, frame) => instances.write(process, frame),
                    Effect::SendToLeader(ToLeader::Finding { finding: Some(finding), .. }) => return finding,
                    _ => {}
                }
            }
            for (&(process, instance), model) in &mut instances.0 {
                while !model.inbox.is_empty() {
                    model.read(&mut Effects::new());
                }
                for (header, body) in model.out.drain(..) {
                    engine.accept(process, Frame { instance, header, body }, now);
                }
            }
        }
    }

    fn fault(&mut self, at: usize) {
        let agent = &mut self.agents[at];
        let ticket = TICKETS.choose(&mut self.random).expect("tickets").to_string();
        match self.random.random_range(0..20) {
            0..7 => self.services.toggle(&mut self.cluster, &mut self.random),
            7..9 => self.services.start_all_but(&mut self.cluster, None),
            9..11 => {
                if let Some((process, _)) = agent.workers.0.keys().copied().choose(&mut self.random) {
                    agent.kill(process, &self.cluster);
                }
            }
            11..13 if self.loses_agents => {
                let hosted = self.cluster.machine.state().apps().sessions().filter(|it| it.host() == Some(&agent.host));
                self.displaced.extend(hosted.map(|session| session.id.0.parse::<u64>().expect("a ticket")));
                agent.restart(&mut self.cluster);
            }
            13 => agent.reconnect(&self.cluster),
            14 => drop(self.cluster.control(&ticket, Action::Pause)),
            15 => agent.engine.set_draining(true),
            16 => agent.engine.set_draining(false),
            17 | 18 => self.release(),
            19 => {
                assert_eq!(
                    StateMachine::restore(&self.cluster.machine.state().snapshot()).as_ref(),
                    Ok(&self.cluster.machine)
                );
            }
            _ => {}
        }
    }

    fn release(&mut self) {
        let at = self.random.random_range(0..ROLES.len());
        let Some(spec) = REVISIONS.get(self.versions[at] + 1) else { return };
        self.versions[at] += 1;
        if at == 0 {
            self.cluster.deploy(spec.clone()).expect("a valid revision");
            self.cluster.apply(Command::Promote(RevisionId(self.cluster.entries))).expect("the new revision");
        }
        self.services.release(&mut self.cluster, ROLES[at], &(self.versions[at] + 1).to_string());
    }

    /// Runs without faults until every ticket has finished, or only waits for a role that is down.
    fn settle(&mut self, down: Option<&str>) -> Result<(), String> {
        self.services.start_all_but(&mut self.cluster, down);
        self.agents.iter_mut().for_each(|agent| agent.engine.set_draining(false));
        for _ in 0..MAX_STEPS {
            self.step(false);
            let (apps, index) = (self.cluster.machine.state().apps(), self.cluster.machine.index());
            let is_settled = |ticket: &u64| {
                let id = world::id(&ticket.to_string());
                let Some(session) = apps.find(&id) else { return apps.history().in_state(&id).is_some() };
                match session.lifecycle.phase {
                    Phase::Waiting => down.is_some() && session.placement.awaited_roles().map(String::as_str).eq(down),
                    // Its trial needs the messages that were lost with its agent.
                    Phase::Ready => {
                        down.is_some()
                            && self.displaced.contains(ticket)
                            && self.services.plan(&self.cluster, session.generation, &self.agents[0].host).is_none()
                    }
                    _ => false,
                }
            };
            if index.next_due().is_none() && TICKETS.iter().all(is_settled) {
                return Ok(());
            }
        }
        let sessions: Vec<_> = self.cluster.machine.state().apps().loaded_sessions().collect();
        Err(format!("with {down:?} down, these hang: {sessions:#?}"))
    }

    /// Checks that each unfinished ticket needs the role that is down, and that the other roles have done what they can.
    fn judge_waits(&self, down: &str) -> Result<(), String> {
        for ticket in TICKETS.into_iter().filter(|ticket| !self.displaced.contains(ticket)) {
            let (summary, details) = self.cluster.get(&ticket.to_string()).expect("started");
            let has_returned = |role: &str| self.returned.contains(&(ticket, role.to_owned()));
            let has_paid = self.effects.contains(&(ticket, "pay", receipt(ticket)));
            // Billing's deadline ends the wait, unless it has answered and has yet to return.
            let is_needed = !has_returned(down) && (down != "billing" || (has_paid && details.branches.is_empty()));
            if summary.finished.is_none() && !is_needed {
                return Err(format!("ticket {ticket} waits for `{down}`, which it does not need"));
            }
            if down != "triage" && !has_returned("triage") {
                return Err(format!("triage has not finished ticket {ticket} while `{down}` is down"));
            }
        }
        Ok(())
    }

    /// Returns the number of timeouts.
    fn judge_ends(&self) -> Result<usize, String> {
        let mut timeouts = 0;
        for ticket in TICKETS {
            let (summary, details) = self.cluster.get(&ticket.to_string()).expect("started");
            let is_late = !details.branches.is_empty();
            let expected = match (needs_billing(ticket), is_late) {
                (false, _) => ticket,
                (true, false) => receipt(ticket),
                (true, true) => LATE,
            };
            let mut steps: Effects = self.effects.iter().filter(|(its, ..)| *its == ticket).copied().collect();
            let has_paid = steps.remove(&(ticket, "pay", receipt(ticket)));
            let result = details.result.map(|result| number(&result.data));
            if (summary.status, result) != (Status::Completed, Some(expected))
                || steps != Effects::from([(ticket, "read", ticket), (ticket, "mail", expected)])
                || (has_paid != needs_billing(ticket) && !is_late)
            {
                return Err(format!("ticket {ticket} is {:?} with {result:?} and {:?}", summary.status, self.effects));
            }
            timeouts += usize::from(is_late);
        }
        Ok(timeouts)
    }
}

/// Returns the numbers of timeouts, and of moves during outages.
fn simulate(seed: u64) -> Result<(usize, usize), String> {
    let mut world = World::new(seed);
    for _ in 0..world.random.random_range(0..MAX_FAULTY_STEPS) {
        world.step(true);
    }
    let down = *ROLES.choose(&mut world.random).expect("roles");
    world.settle(Some(down))?;
    world.judge_waits(down)?;
    world.settle(None)?;
    Ok((world.judge_ends()?, world.moves_in_outages))
}

#[test]
fn a_session_waits_only_for_the_roles_that_it_needs() {
    let run = |seed| simulate(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    let (timeouts, moves): (Vec<_>, Vec<_>) = seeds(15, 500).map(run).unzip();
    assert!(timeouts.len() == 1 || (timeouts.iter().any(|it| *it > 0) && moves.iter().any(|it| *it > 0)));
}

#[test]
fn every_mutant_is_caught() {
    for mutant in [Mutant::AbsentRoleNotAwaited, Mutant::ReleasedWithoutMessages] {
        assert!(mutants::with(mutant, || (0..100).any(|seed| simulate(seed).is_err())), "{mutant:?} was not caught");
    }
}
