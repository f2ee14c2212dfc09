//! Inputs from the processes of roles: their start, their lines and their exit.

use std::time::Instant;

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::command::{AgentReport, FailureCause, Hold, Version, Warning};
use rekindle_statemachine::ids::Incarnation;
use rekindle_statemachine::printable;
use rekindle_statemachine::saved::{Blob, BlobName, SaveError};
use rekindle_wire::json_lines::WorkerLine;

use super::Session;
use super::effects::{Effect, Launch, ReplyHandling};
use super::rules::messages::Event;
use super::rules::{Halt, Scope, checkpoints, departure, lines, reports, steps};
use crate::role::{Exit, Stage, StdoutState, Wait};

/// Failed starts after which a transient obstacle is reported.
const START_ATTEMPTS: u32 = 3;

impl Session {
    /// The process of a role runs, and its `start` line is on its way.
    pub fn started(&mut self, id: RoleId, incarnation: Incarnation, now: Instant) {
        let Some(mut scope) = self.starting(id, incarnation) else { return };
        let role = &mut *scope.role;
        (role.stage, role.idle_since, role.reached) = (Stage::Alive, now, role.replay.is_none());
        scope.release(|hold| matches!(hold, Hold::CannotStart { .. }));
        if scope.role.reached {
            reports::acknowledge(&mut scope);
        }
        self.wake(id, now);
    }

    /// A process could not be started. The obstacle either `lasts` until an operator removes it, or is transient. Returns whether
    /// to try again.
    pub fn cannot_start(&mut self, launch: &Launch, obstacle: &str, lasts: bool) -> bool {
        let Some(mut scope) = self.starting(launch.role, launch.incarnation) else { return false };
        if lasts || launch.failures >= START_ATTEMPTS {
            // Reported each time, because the cluster may have another agent by now.
            scope.set_hold(Some(Hold::CannotStart { message: printable::printable(obstacle).into_owned() }));
        }
        true
    }

    /// A process was not started, because it would have to replay what other code did.
    pub fn code_changed(&mut self, launch: &Launch, now: Instant) {
        if self.current(launch.role, launch.incarnation).is_some() {
            self.fail(launch.role, FailureCause::CodeChanged { position: launch.start.base }, now);
        }
    }

    /// The checkpoint that a process was to resume from is lost.
    pub fn checkpoint_lost(&mut self, launch: &Launch, message: String, now: Instant) {
        if self.starting(launch.role, launch.incarnation).is_some() {
            self.fail(launch.role, FailureCause::CheckpointLost { position: launch.start.base, message }, now);
        }
    }

    /// The process of a role runs other code than the one before, or the first that is known.
    pub fn runs_version(&mut self, id: RoleId, incarnation: Incarnation, version: Version) {
        let Some(mut scope) = self.current(id, incarnation) else { return };
        scope.report(ReplyHandling::Never, |session, generation, role, incarnation| AgentReport::ReportVersion {
            session,
            generation,
            role,
            incarnation,
            version,
        });
    }

    /// The host cannot enforce these limits on the process of a role.
    pub fn unlimited(&mut self, id: RoleId, incarnation: Incarnation, limits: &[String]) {
        if let Some(mut scope) = self.current(id, incarnation).filter(|_| !limits.is_empty()) {
            scope.report_warning(Warning::Unlimited { message: limits.join("; ") });
        }
    }

    /// An earlier process of a role was killed and does not end.
    pub fn hangs(&mut self, id: RoleId, pid: u32) {
        if let Some(mut scope) = self.scope(id) {
            scope.hold(Hold::Unkillable { pid });
        }
    }

    /// The process of a role has closed its standard output, and all its lines have arrived.
    pub fn closed(&mut self, id: RoleId, incarnation: Incarnation, now: Instant) {
        let Some(scope) = self.current(id, incarnation) else { return };
        scope.role.stdout = StdoutState::Closed;
        self.wake(id, now);
    }

    /// The process of a role has made a request and closed its standard input, so no answer can reach it.
    pub fn stdin_closed(&mut self, id: RoleId, incarnation: Incarnation, now: Instant) {
        let Some(scope) = self.current(id, incarnation) else { return };
        let cause = scope.role.monitor.violation("end of input");
        self.fail(id, cause, now);
        self.settle(now);
    }

    /// The process of a role has written lines, each with its length.
    pub fn lines(&mut self, id: RoleId, incarnation: Incarnation, lines: Vec<(WorkerLine, usize)>, now: Instant) {
        if self.processes.finishing(id) == Some(incarnation) {
            return self.processes.last_lines(&mut self.effects, id, lines);
        }
        let Some(Scope { role, .. }) = self.current(id, incarnation) else { return };
        if role.stdout == StdoutState::Empty {
            role.stdout = StdoutState::Open;
        }
        if matches!(role.stage, Stage::Starting | Stage::Alive) {
            role.lines.extend(lines);
            self.wake(id, now);
        }
    }

    /// The process of a role has read lines.
    pub fn written(&mut self, id: RoleId, incarnation: Incarnation, lines: usize, now: Instant) {
        let Some(mut scope) = self.current(id, incarnation) else { return };
        scope.role.unwritten = scope.role.unwritten.saturating_sub(lines);
        checkpoints::notify_stored(&mut scope, None);
        if scope.role.wait == Some(Wait::Reader) {
            self.wake(id, now);
        }
    }

    /// The blob store has stored or rejected a checkpoint.
    pub fn saved(&mut self, id: RoleId, name: BlobName, outcome: Result<Blob, SaveError>, now: Instant) {
        let Some(mut scope) = self.current(id, name.incarnation) else { return };
        checkpoints::saved(&mut scope, name, outcome);
        self.wake(id, now);
    }

    /// The process of a role has exited, and all its lines have arrived.
    pub fn exited(&mut self, id: RoleId, incarnation: Incarnation, exit: Exit, stderr_tail: &str, now: Instant) {
        if let Some(mut scope) = self.scope(id) {
            scope.release(|hold| matches!(hold, Hold::Unkillable { .. }));
        }
        if self.processes.finishing(id) == Some(incarnation) {
            return self.processes.finished(&mut self.effects, id);
        }
        let Some(Scope { role, config, .. }) = self.current(id, incarnation) else { return };
        stderr_tail.clone_into(&mut role.stderr_tail);
        match &role.stage {
            Stage::Starting | Stage::Alive => {
                role.stage = Stage::Exited(exit);
                // If the status does not matter, its remaining lines may complete the role.
                if role.has_crashed() && !role.may_act() && config.must_exit_with_0(id) {
                    role.keep_effects();
                }
                self.ready.insert(id);
            }
            Stage::Dying(cause) => {
                let cause = cause.clone();
                self.fail(id, cause, now);
            }
            Stage::Exited(_) | Stage::Over => {}
        }
        self.settle(now);
    }

    /// Runs every ready role until none can continue.
    pub(super) fn settle(&mut self, now: Instant) {
        while let Some(id) = self.ready.pop_first() {
            while self.next_line(id, now) {}
        }
    }

    fn starting(&mut self, id: RoleId, incarnation: Incarnation) -> Option<Scope<'_>> {
        self.current(id, incarnation).filter(|scope| scope.role.stage == Stage::Starting)
    }

    /// Processes one line of a role; `false` if none can be processed now.
    fn next_line(&mut self, id: RoleId, now: Instant) -> bool {
        let is_to_leave = self.migrations.is_to_leave(id);
        let Some(mut scope) = Scope::of(id, &mut self.roles, &self.config, &mut self.effects) else { return false };
        // A process that has exited gets no answer, and the lines behind its request depend on one.
        if let Stage::Exited(exit) = scope.role.stage
            && let None | Some((WorkerLine::Receive { .. } | WorkerLine::Border | WorkerLine::Step { .. }, _)) =
                scope.role.lines.front()
        {
            self.conclude(id, exit, now);
            return false;
        }
        if departure::leaves(&mut scope, is_to_leave, now) || !(scope.role.may_act() || scope.role.reports_effect()) {
            return false;
        }
        let Some((line, bytes)) = scope.role.lines.pop_front() else {
            let role = scope.role;
            role.wait = None;
            if role.stdout == StdoutState::Closed && role.stage == Stage::Alive && !role.has_finished_events() {
                let cause = role.monitor.violation_of(role.state(), role.next(), "end of output");
                self.fail(id, cause, now);
            }
            return false;
        };
        let (pending, mut later) = (lines::begin(&mut scope, &line, bytes), None);
        match lines::process(&mut scope, &mut self.disk, line, is_to_leave, now) {
            Ok(None) => {}
            Ok(Some(event)) => self.did_event(id, event, now),
            Err(Halt::Fail(cause)) => self.fail(id, cause, now),
            Err(Halt::Later(wait, line)) => later = Some((wait, line)),
        }
        self.scope(id).is_some_and(|mut scope| lines::end(&mut scope, &pending, later, now))
    }

    fn did_event(&mut self, id: RoleId, event: Event, now: Instant) {
        let Some(role) = self.roles.get_mut(&id) else { return };
        (role.idle_since, role.rested) = (now, false);
        let events = role.monitor.position();
        if role.stage == Stage::Alive && self.faults.fires(self.config.image.role_name(id), events) {
            // The process may have run ahead, and may end by itself before the signal arrives.
            role.stage = Stage::Dying(Exit::Signal(9).cause());
            role.lines.clear();
            self.effects.push(Effect::Crash { role: id, incarnation: role.incarnation, events });
        }
        match event {
            Event::Sent(to) => self.router().sent(id, to),
            Event::Received(from) => self.router().received(from, id),
        }
    }

    /// The process has exited and its lines are processed. Its status matters only before its last event, or if it has no events.
    fn conclude(&mut self, id: RoleId, exit: Exit, now: Instant) {
        let Some(mut scope) = self.scope(id) else { return };
        steps::salvage_results(&mut scope);
        let role = &mut *scope.role;
        let ended_well = exit.success() || (!scope.config.must_exit_with_0(id) && role.monitor.position() > 0);
        if !ended_well || !role.has_finished_events() {
            let next = role.next();
            let early = exit.success() && !next.is_empty();
            self.fail(id, if early { FailureCause::EndedEarly { next } } else { exit.cause() }, now);
        } else if !role.held && !scope.config.transferring && role.all_held() {
            // The log takes a finished role's events as proven, so none of its messages may be lost with this agent.
            role.stage = Stage::Over;
            reports::finish(&mut scope, (!exit.success()).then(|| exit.cause()));
        } else if role.wait.is_none() {
            (role.wait, role.waits_since) = (Some(Wait::Capacity), now);
        }
    }

    /// Stops the process of a role if it still runs, and reports its failure once.
    fn fail(&mut self, id: RoleId, cause: FailureCause, now: Instant) {
        let scope = Scope::of(id, &mut self.roles, &self.config, &mut self.effects);
        if let Some(mut scope) = scope.filter(|scope| scope.role.stage != Stage::Over) {
            self.processes.end(&mut scope);
            reports::worker_failed(&mut scope, cause, now);
        }
    }
}
