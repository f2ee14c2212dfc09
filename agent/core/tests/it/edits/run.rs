//! Runs a session on the real state machine and engine, and replaces its code at a crash. An operator accepts each pause.

use std::collections::BTreeMap;
use std::sync::Arc;

use rekindle_agent_core::ProcessId;
use rekindle_model::command::{Action, Command};
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::revision::RevisionSpec;
use rekindle_model::session::lifecycle::Phase;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker};

use super::program::Release;
use super::worker::{Instance, Outside};
use crate::agent::{Agent, Workers, send_directives};
use crate::world::{self, Cluster};

pub(super) const SLEEP_MS: u64 = 600_000;
const SESSION: &str = "order";
const MAX_MOVES: usize = 1_000;
/// Under "report", a request is stored within this time, and nothing is promised if the agent is lost earlier. So steps take that long.
const STORE_MS: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Crash {
    Worker,
    Agent,
}

/// What the outside world and the operator have seen.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    pub(super) outside: Outside,
    pub(super) pauses: Vec<String>,
    pub(super) acted_wrongly_before_pause: bool,
    /// The names in `orphaned_steps`.
    pub(super) listed: Vec<String>,
    pub(super) elapsed_ms: u64,
    /// The moves before which a crash meets another state than before.
    pub(super) crash_points: Vec<(usize, Crash)>,
}

#[derive(Default)]
struct Seats {
    instances: BTreeMap<InstanceId, (ProcessId, Instance)>,
    unread: Vec<Frame<ToWorker>>,
}

impl Workers for Seats {
    fn write(&mut self, process: ProcessId, frame: Frame<ToWorker>) {
        self.instances.entry(frame.instance).or_insert_with(|| (process, Instance::default()));
        self.unread.push(frame);
    }

    fn kill(&mut self, process: ProcessId) -> bool {
        self.instances.retain(|_, (its, _)| *its != process);
        true
    }
}

struct Run<'a> {
    release: &'a Release,
    cluster: Cluster,
    session: Generation,
    agent: Agent<Seats>,
    evidence: Evidence,
    /// When the running steps have their effects.
    steps_due: EntryTime,
}

pub(super) fn run(
    spec: &Arc<RevisionSpec>,
    release: &Release,
    crash: Option<(usize, Crash)>,
) -> Result<Evidence, &'static str> {
    let mut cluster = Cluster::new();
    cluster.apply(Command::Deploy(Arc::clone(spec))).expect("a valid revision");
    let agent = Agent::new(cluster.register("east", 1));
    cluster.start(world::start(SESSION)).expect("started");
    let (session, began) = (Generation(cluster.entries), cluster.now);
    let mut run = Run { release, cluster, session, agent, evidence: Evidence::default(), steps_due: began };
    for at in 0..MAX_MOVES {
        if run.cluster.machine.state().apps().loaded(session).is_none() {
            let (_, details) = run.cluster.get(SESSION).expect("in the history");
            let listed = details.orphaned.into_iter().map(|it| it.name).collect();
            run.evidence.crash_points.retain(|(point, _)| *point < at);
            return Ok(Evidence { listed, elapsed_ms: run.cluster.now.0 - began.0, ..run.evidence });
        }
        if let Some((_, crash)) = crash.filter(|(point, _)| *point == at) {
            run.crash(crash);
        } else {
            let crashes = run.advance()?;
            run.evidence.crash_points.extend(crashes.iter().map(|crash| (at + 1, *crash)));
        }
        run.deliver();
    }
    Err("the session never ends")
}

impl Run<'_> {
    fn crash(&mut self, crash: Crash) {
        self.evidence.outside.has_new_code = true;
        if crash == Crash::Agent {
            return self.agent.restart(&mut self.cluster);
        }
        while let Some(process) = self.agent.workers.instances.values().next().map(|it| it.0) {
            self.agent.kill(process, &self.cluster);
        }
    }

    fn deliver(&mut self) {
        send_directives(&mut self.cluster, std::slice::from_mut(&mut self.agent));
        while !self.agent.from_leader.is_empty() {
            self.agent.handle_directive(&self.cluster);
        }
        self.agent.poll(&self.cluster);
        let (Seats { instances, unread }, outside) = (&mut self.agent.workers, &mut self.evidence.outside);
        for Frame { instance, header, body } in unread.drain(..) {
            outside.has_woken |= matches!(header, ToWorker::Fired { .. }) && !outside.has_new_code;
            if matches!(header, ToWorker::Run { .. }) && !self.release.pauses {
                self.steps_due = EntryTime(self.cluster.now.0 + STORE_MS + 1);
            }
            if let Some((_, instance)) = instances.get_mut(&instance) {
                instance.take(header, &body, self.release, outside);
            }
        }
    }

    /// Makes the first possible move. Returns the crashes to which that makes a difference.
    fn advance(&mut self) -> Result<&'static [Crash], &'static str> {
        let (now, mut has_steps) = (self.cluster.now, false);
        for (id, (process, instance)) in &mut self.agent.workers.instances {
            if let Some((header, body)) = instance.out.pop_front() {
                let counts =
                    matches!(header, FromWorker::Step { .. } | FromWorker::Complete { .. } | FromWorker::Sleep { .. });
                self.agent.engine.accept(*process, Frame { instance: *id, header, body }, now);
                return Ok(if counts { &[Crash::Worker] } else { &[] });
            }
            has_steps |= !instance.running.is_empty();
            if !instance.running.is_empty() && self.steps_due <= now {
                instance.perform(&mut self.evidence.outside);
                return Ok(&[Crash::Worker, Crash::Agent]);
            }
        }
        if !self.agent.to_leader.is_empty() {
            self.agent.report(&mut self.cluster);
            return Ok(&[Crash::Agent]);
        }
        let due = self.cluster.machine.index().next_due();
        let phase =
            self.cluster.machine.state().apps().loaded(self.session).expect("unfinished").lifecycle.phase.clone();
        let is_placed = phase == Phase::Waiting || phase == Phase::Running(self.agent.host.clone());
        if phase == Phase::Paused {
            let Evidence { pauses, outside, acted_wrongly_before_pause, .. } = &mut self.evidence;
            *acted_wrongly_before_pause |= pauses.is_empty() && outside.has_acted_wrongly;
            pauses.push(self.cluster.get(SESSION).expect("it exists").0.reason);
            self.cluster.control(SESSION, Action::ResumeWithChanges).expect("a paused session");
        } else if !is_placed || due.is_some_and(|at| at <= now) {
            let wake = Command::Wake { session: self.session, host: Some(self.agent.host.clone()) };
            self.cluster.apply(wake).expect("an unfinished session");
        } else {
            let next = self.agent.deadline.into_iter().chain(due).chain(has_steps.then_some(self.steps_due)).min();
            self.cluster.now = next.ok_or("the session hangs")?.max(now);
        }
        Ok(&[])
    }
}
