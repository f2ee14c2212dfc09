//! An agent's simulated host: carries out the core's effects, runs processes, and syncs the disk.

use std::time::{Duration, Instant};

use rekindle_deployment_core::{Effect, Exit, Launch, Report, Session};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::Mode;
use rekindle_statemachine::command::Version;
use rekindle_statemachine::ids::Incarnation;

use super::agent::Agent;
use super::invariants::{broken, incarnations, messages};
use super::program::{IncomingLine, Program};
use super::truth::Payload;
use super::world::{World, session_id};

/// Delay before retrying a process that could not be started.
const SPAWN_RETRY_DELAY: Duration = Duration::from_millis(200);

impl World {
    /// Gives an input to an agent's core, and carries out the resulting effects.
    pub(super) fn with<T>(&mut self, at: usize, act: impl FnOnce(&mut Session, Instant) -> T) -> Option<T> {
        let now = self.instant();
        let given = act(self.agents[at].session.as_mut()?, now);
        self.carry_out(at, now);
        Some(given)
    }

    fn carry_out(&mut self, at: usize, now: Instant) {
        loop {
            let Agent { session, streams, .. } = &mut self.agents[at];
            let Some(session) = session else { return };
            session.pump(streams, now);
            let mut read = Vec::new();
            for effect in session.take_effects() {
                self.perform(at, effect, &mut read);
            }
            let Some(session) = &mut self.agents[at].session else { return };
            if read.is_empty() {
                break;
            }
            for (role, incarnation) in read {
                session.written(role, incarnation, 1, now);
            }
        }
        self.say_farewell(at);
        self.release(at);
    }

    /// Sends the release confirmations of roles whose processes are gone.
    fn say_farewell(&mut self, at: usize) {
        let mut farewells = std::mem::take(&mut self.agents[at].farewells);
        for report in farewells.extract_if(.., |report| !self.agents[at].has_process(report.role)).collect::<Vec<_>>() {
            self.report(at, report);
        }
        self.agents[at].farewells = farewells;
    }

    fn perform(&mut self, at: usize, effect: Effect, read: &mut Vec<(RoleId, Incarnation)>) {
        let now = self.now;
        let agent = &mut self.agents[at];
        match effect {
            Effect::Start(launch) => drop(agent.launches.insert(launch.role, (now + launch.delay, *launch))),
            Effect::Stop { role, .. } => {
                agent.launches.remove(&role);
                self.end_process(at, role, Exit::Signal(9));
            }
            Effect::Write { role, incarnation, line } => {
                self.write(at, role, incarnation, &line);
                read.push((role, incarnation));
            }
            Effect::Report(report) => self.report(at, *report),
            Effect::ReportOnceGone(report) => agent.farewells.push(*report),
            Effect::Keep { changes, last } => agent.disk.write(changes, last),
            Effect::Save { role, name, source } => agent.blobs.to_write.push_back((role, name, source)),
            Effect::BlobCleanup { role, blob_cleanup } => agent.blobs.to_tidy.push_back((role, blob_cleanup)),
            Effect::Warn { role, text } => {
                let role = self.role_name(role);
                self.tell(at, || format!("{role} {text}"));
            }
            Effect::Fault { role, text } => broken("core", format!("{role:?} {text}")),
            Effect::End => {
                self.tell(at, || "the session has ended on this agent".to_owned());
                agent_forgets(&mut self.agents[at]);
            }
            Effect::Consumed { .. } | Effect::Log { .. } | Effect::Crash { .. } => {}
        }
    }

    pub(super) fn tell(&mut self, at: usize, what: impl FnOnce() -> String) {
        self.trace.tell(self.now, &self.agents[at].name.0, what);
    }

    pub(super) fn report(&mut self, at: usize, report: Report) {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&self.next_number().to_be_bytes());
        self.agents[at].link.pending.push_back((rekindle_statemachine::ids::RequestId(id), report));
    }

    /// Delivers a line to a process. The event counts even if the process has just died.
    fn write(&mut self, at: usize, role: RoleId, incarnation: Incarnation, line: &[u8]) {
        let heard: IncomingLine<'_> = match serde_json::from_slice(line) {
            Ok(heard) => heard,
            Err(error) => broken("core", format!("a worker receives {:?}: {error}", String::from_utf8_lossy(line))),
        };
        let Agent { programs, dead, .. } = &mut self.agents[at];
        let mut all = programs.values_mut().chain(dead.iter_mut().map(|(program, _)| program));
        let Some(program) = all.find(|it| it.role == role && it.incarnation == incarnation.0) else { return };
        // A process that the cluster has already replaced may receive anything until its agent learns of that.
        let known = self.machine.session(&session_id()).and_then(|session| session.role(role));
        let stands = known.is_some_and(|known| known.incarnation == incarnation);
        let image = &self.setting.protocol.image;
        match heard.kind {
            "message" => {
                let (edge, payload) = program.take(image, &heard);
                let from = edge.action.peer;
                if stands && self.setting.follows_protocol() && self.truth.newest(role) == incarnation.0 {
                    messages::check(&self.truth, from, role, program.received(from), payload);
                }
                program.does(image, &mut self.truth, &edge, payload);
                let Payload { index, .. } = payload;
                self.tell(at, || format!("role {} receives {index} of role {}", role.0, from.0));
            }
            "border" => program.told(&heard),
            "step" | "remembered" => program.hear_of_step(&heard, &mut self.outside),
            "stored" => self.check_stored(role, incarnation, heard.position),
            _ => {}
        }
    }

    /// Checks that a checkpoint confirmed to a worker is in the log, if its process is still the current one.
    fn check_stored(&self, role: RoleId, incarnation: Incarnation, position: Option<u64>) {
        let known = self.session().role(role).filter(|known| known.incarnation == incarnation);
        if known.is_some_and(|known| position > Some(known.progress.known())) && !self.has_ended() {
            broken("answers", format!("{role:?} is notified that its checkpoint at {position:?} is stored"));
        }
    }

    pub(super) fn end_process(&mut self, at: usize, role: RoleId, exit: Exit) {
        let agent = &mut self.agents[at];
        if let Some(program) = agent.programs.remove(&role) {
            agent.dead.push_back((program, exit));
            self.tell(at, || format!("a process of role {} exits: {exit:?}", role.0));
        }
    }

    /// Starts a process that is due.
    pub(super) fn start_process(&mut self, at: usize) -> bool {
        let now = self.now;
        let agent = &mut self.agents[at];
        let due = agent.launches.iter().find(|(role, (due, _))| *due <= now && !agent.has_process(**role));
        let Some(role) = due.map(|(role, _)| *role) else { return false };
        let Some((_, mut launch)) = agent.launches.remove(&role) else { return false };
        if agent.until.unfit > now {
            launch.failures += 1;
            let again = self.with(at, |session, _| session.cannot_start(&launch, "the program is missing", true));
            // Keep an existing launch: a later directive may already have placed the role on this agent again.
            if again == Some(true) {
                self.agents[at].launches.entry(role).or_insert((now + SPAWN_RETRY_DELAY, launch));
            }
            return true;
        }
        let mut saved = launch.start.checkpoint.as_ref().map(|data| data.get().to_owned());
        if let Some(blob) = &launch.saved {
            saved = self.blobs.read(role, blob);
            if saved.is_none() {
                self.with(at, |session, now| session.checkpoint_lost(&launch, "it is not there".to_owned(), now));
                return true;
            }
        }
        let (start, digest) = (&launch.start, self.checks.versions.now(role));
        if start.mode == Mode::Replay {
            let version = Version { digest, since: start.base };
            match launch.version {
                Some(known) if start.base < start.position && !known.repeats(digest, start.base) => {
                    self.with(at, |session, now| session.code_changed(&launch, now));
                    return true;
                }
                Some(known) if known.digest == digest => {}
                _ => {
                    self.with(at, |session, _| session.runs_version(role, launch.incarnation, version));
                }
            }
            self.checks.versions.begin(&launch);
        }
        self.begin_process(at, &launch, saved.as_deref());
        self.with(at, |session, now| session.started(role, launch.incarnation, now));
        true
    }

    fn begin_process(&mut self, at: usize, launch: &Launch, saved: Option<&str>) {
        let (role, incarnation) = (launch.role, launch.incarnation.0);
        let running = self.agents.iter().enumerate().filter(|(other, _)| self.keeps_running(*other));
        let running = running.filter_map(|(other, agent)| Some((other, agent.programs.get(&role)?.incarnation)));
        incarnations::check(role, incarnation, self.truth.newest(role), running);
        let small = |position: u64| usize::try_from(position).unwrap_or(usize::MAX);
        let (base, position) = (small(launch.start.base), small(launch.start.position));
        if !self.truth.begin(role, incarnation, position) {
            let done = self.truth.deeds(role).len();
            broken("reachable", format!("{role:?} resumes after {position} events, but has completed {done}"));
        }
        let character = self.setting.characters[role.index()];
        if character.knows_nothing() {
            self.checks.outputs.starts_without_state(role, base);
        }
        let fits = match saved {
            // A role without state saves `null`.
            Some(saved) => saved == base.to_string() || (saved == "null" && character.fresh),
            None => base == 0 || character.fresh || launch.start.mode == Mode::Stateless,
        };
        if !fits {
            broken("reachable", format!("{role:?} starts after {base} events with the state {saved:?}"));
        }
        let image = &self.setting.protocol.image;
        let program = Program::new(image, role, incarnation, character, &self.truth, base);
        let state = &image.machines[role.index()].states[program.state().index()];
        if state.name != launch.start.state {
            broken(
                "reachable",
                format!("{role:?} starts in state {}, but is in state {}", launch.start.state, state.name),
            );
        }
        self.agents[at].programs.insert(role, program);
        self.tell(at, || {
            format!("process {incarnation} of role {} starts at {base}, is at position {position}", role.0)
        });
    }

    /// Lets one process take a step.
    pub(super) fn work(&mut self, at: usize) -> bool {
        let standing = !self.working;
        let count = self.agents[at].programs.len();
        let first = self.dice.below(count.max(1));
        for number in 0..count {
            let Some(program) = self.agents[at].programs.values_mut().nth((first + number) % count) else {
                return false;
            };
            let role = program.role;
            if program.has_ended(&self.setting.protocol.image) && program.output.is_empty() && !standing {
                self.end_process(at, role, Exit::Status(0));
                return true;
            }
            if self.setting.spec.roles[role.index()].is_external()
                && program.next_send(&self.setting.protocol).is_some()
            {
                if program.can_act() && self.speak(at, role) {
                    return true;
                }
                continue;
            }
            if program.can_act() && program.act(&self.setting.protocol, &mut self.truth, &mut self.outside, standing) {
                if self.dice.below(2) == 0 {
                    self.read_output(at);
                }
                return true;
            }
        }
        false
    }

    /// The agent reads what a process has written.
    pub(super) fn read_output(&mut self, at: usize) -> bool {
        let agent = &mut self.agents[at];
        let Some(program) = agent.programs.values_mut().find(|program| !program.output.is_empty()) else {
            return false;
        };
        let (role, incarnation) = (program.role, Incarnation(program.incarnation));
        let lines = program.output.drain(..).map(|line| (line, 1)).collect();
        self.with(at, |session, now| session.lines(role, incarnation, lines, now));
        true
    }

    /// The agent reads an exited process's remaining output, and then sees its exit.
    pub(super) fn bury(&mut self, at: usize) -> bool {
        let Some((program, _)) = self.agents[at].dead.front_mut() else { return false };
        let (role, incarnation) = (program.role, Incarnation(program.incarnation));
        let lines: Vec<_> = program.output.drain(..).map(|line| (line, 1)).collect();
        self.with(at, |session, now| session.lines(role, incarnation, lines, now));
        // Remove the process only now, because the core may have just replied to its last request.
        let Some((_, exit)) = self.agents[at].dead.pop_front() else { return false };
        self.with(at, |session, now| session.exited(role, incarnation, exit, "", now));
        true
    }

    /// Syncs an agent's next pending writes.
    pub(super) fn sync(&mut self, at: usize) -> bool {
        let Some(last) = self.agents[at].disk.sync() else { return false };
        self.with(at, |session, now| session.sync(last, now));
        true
    }

    /// Performs one blob operation of an agent: a write, its notification to the core, or a cleanup.
    pub(super) fn work_on_blobs(&mut self, at: usize) -> bool {
        let hand = &mut self.agents[at].blobs;
        if let Some((role, name, source)) = hand.to_write.pop_front() {
            hand.to_tell.push_back((role, name, self.blobs.write(role, name, &source)));
            return true;
        }
        if let Some((role, name, outcome)) = hand.to_tell.pop_front() {
            self.with(at, |session, now| session.saved(role, name, outcome, now));
            return true;
        }
        let Some((role, blob_cleanup)) = hand.to_tidy.pop_front() else { return false };
        self.blobs.blob_cleanup(role, &blob_cleanup);
        true
    }

    /// Checks both ends of all channels, once the session is over.
    pub(super) fn check_messages(&self) {
        messages::check_all(&self.truth, &self.roles());
    }

    /// Checks the outputs, once the session has completed.
    pub(super) fn check_outputs(&self) {
        let characters = &self.setting.characters;
        let acts = |role: RoleId| characters[role.index()].acts_outside;
        self.checks.outputs.check_all(self.session(), &self.truth, acts);
    }
}

fn agent_forgets(agent: &mut Agent) {
    agent.drop_session();
    agent.disk.forget();
}
