//! Starts and stops the processes of roles.
//!
//! A healthy process that is rolled back because another role failed is not killed while it runs steps: their outcome would be
//! unknown. It gets time to report their results. Its role is restored meanwhile, and the next process waits.
//!
//! Invariant: no line of such a process is an event.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::command::{Reply, Step};
use rekindle_statemachine::ids::Incarnation;
use rekindle_wire::json_lines::{AgentLine, StepState, WorkerLine};

use super::config::Config;
use super::effects::{Effect, Effects, Launch};
use super::rules::{Roles, Scope, steps};
use crate::role::Stage;
use crate::role::steps::{ClusterRequest, Guarded};

/// How long a recovery waits for a step, unless the role's `stall_timeout` is less.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// A process that is stopped as soon as its running steps have finished.
#[derive(Debug)]
struct FinishingProcess {
    incarnation: Incarnation,
    /// The steps that it is running.
    steps: Guarded,
    /// The step whose question the cluster has not answered yet, with its thread.
    asking: Option<(String, Option<u64>)>,
    /// Events that it did before.
    position: u64,
    /// When it is killed all the same.
    until: Instant,
    gently: bool,
    /// What comes after it.
    next: Option<Box<Launch>>,
}

impl FinishingProcess {
    /// A thread has asked something that will not be answered, so its steps cannot finish.
    fn block(&mut self, blocked: Option<u64>) {
        self.steps.retain(|_, thread| *thread != blocked);
    }

    fn is_over(&self) -> bool {
        self.steps.is_empty() && self.asking.is_none()
    }
}

#[derive(Debug, Default)]
pub(super) struct Processes {
    finishing: BTreeMap<RoleId, FinishingProcess>,
}

impl Processes {
    /// The incarnation of the role that only finishes its steps.
    pub(super) fn finishing(&self, id: RoleId) -> Option<Incarnation> {
        self.finishing.get(&id).map(|finishing| finishing.incarnation)
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.finishing.values().map(|finishing| finishing.until).min()
    }

    pub(super) fn restart_timeouts(&mut self, now: Instant) {
        self.finishing.values_mut().for_each(|finishing| finishing.until = now + STEP_TIMEOUT);
    }

    /// Starts a process once the one before has [retired](Self::retire).
    pub(super) fn launch(&mut self, effects: &mut Effects, launch: Box<Launch>) {
        match self.finishing.get_mut(&launch.role) {
            Some(finishing) => finishing.next = Some(launch),
            None => effects.push(Effect::Start(launch)),
        }
    }

    /// Stops the process of a role, even in a step.
    pub(super) fn stop(&mut self, effects: &mut Effects, id: RoleId, gently: bool) {
        self.finishing.remove(&id);
        effects.push(Effect::Stop { role: id, gently });
    }

    /// Stops the role's process, and ignores its further lines.
    pub(super) fn end(&mut self, scope: &mut Scope) {
        scope.role.stage = Stage::Over;
        scope.role.lines.clear();
        scope.role.wait = None;
        self.stop(scope.effects, scope.id, false);
    }

    /// Stops the process of a role, now or after its steps.
    pub(super) fn retire(
        &mut self,
        effects: &mut Effects,
        config: &Config,
        roles: &mut Roles,
        id: RoleId,
        gently: bool,
        now: Instant,
    ) {
        if let Some(finishing) = self.finishing.get_mut(&id) {
            finishing.next = None;
            return;
        }
        let until = now + config.stall_timeout(id).map_or(STEP_TIMEOUT, |timeout| timeout.min(STEP_TIMEOUT));
        let Some(role) = roles.get_mut(&id).filter(|role| role.stage == Stage::Alive) else {
            return self.stop(effects, id, gently);
        };
        let mut lines = std::mem::take(&mut role.lines);
        let request = std::mem::take(&mut role.steps.request);
        let mut asking = None;
        // The cluster may have recorded that this step has begun.
        if let (
            Some((WorkerLine::Step { key, idempotent: false, thread }, _)),
            ClusterRequest::Asked | ClusterRequest::Answered(_),
        ) = (lines.front(), &request)
        {
            asking = Some((key.clone(), *thread));
            lines.pop_front();
        }
        let steps = std::mem::take(&mut role.steps.guarded);
        if steps.is_empty() && asking.is_none() {
            return self.stop(effects, id, gently);
        }
        let (incarnation, position) = (role.incarnation, role.done());
        self.finishing.insert(id, FinishingProcess { incarnation, steps, asking, position, until, gently, next: None });
        if let ClusterRequest::Answered(reply) = request {
            self.last_answer(effects, id, &reply);
        }
        self.last_lines(effects, id, lines);
    }

    /// The cluster's answer to the process's last question. The step runs only if the cluster has recorded this process as its owner.
    pub(super) fn last_answer(&mut self, effects: &mut Effects, id: RoleId, reply: &Reply) {
        let Some(finishing) = self.finishing.get_mut(&id) else { return };
        let Some((key, thread)) = finishing.asking.take() else { return };
        if *reply == Reply::Step(Step::New) {
            let line = AgentLine::Step { key: &key, state: StepState::New, result: None }.to_bytes();
            effects.push(Effect::Write { role: id, incarnation: finishing.incarnation, line });
            finishing.steps.insert(key, thread);
        } else {
            finishing.block(thread);
        }
        if finishing.is_over() {
            self.finished(effects, id);
        }
    }

    /// Handles the lines of a process that only finishes its steps.
    pub(super) fn last_lines(
        &mut self,
        effects: &mut Effects,
        role: RoleId,
        lines: impl IntoIterator<Item = (WorkerLine, usize)>,
    ) {
        for (line, bytes) in lines {
            let Some(finishing) = self.finishing.get_mut(&role) else { return };
            let (incarnation, position) = (finishing.incarnation, finishing.position);
            effects.push(Effect::Consumed { role, incarnation, bytes });
            match line {
                WorkerLine::Log { text } => effects.push(Effect::Log { role, incarnation, text }),
                WorkerLine::Alive | WorkerLine::Publish { .. } | WorkerLine::Output { .. } => {}
                WorkerLine::Result { key, data } => {
                    finishing.steps.remove(&key);
                    finishing.asking.take_if(|(asked, _)| *asked == key);
                    if !finishing.is_over() {
                        let line = AgentLine::Remembered { key: &key }.to_bytes();
                        effects.push(Effect::Write { role, incarnation, line });
                    }
                    steps::report_result(effects, role, incarnation, position, &key, &data);
                }
                WorkerLine::Abandon { key } => drop(finishing.steps.remove(&key)),
                WorkerLine::Step { thread, .. } => finishing.block(thread),
                WorkerLine::Send { .. }
                | WorkerLine::Receive { .. }
                | WorkerLine::Border
                | WorkerLine::Checkpoint { .. } => finishing.block(None),
                WorkerLine::InvalidLine(_) | WorkerLine::TooLong { .. } => self.finished(effects, role),
            }
            if self.finishing.get(&role).is_some_and(FinishingProcess::is_over) {
                self.finished(effects, role);
            }
        }
    }

    /// Kills the processes whose steps take too long.
    pub(super) fn cut_steps_short(&mut self, effects: &mut Effects, now: Instant) {
        let late = self.finishing.iter().filter(|(_, finishing)| finishing.until <= now);
        let key = |finishing: &FinishingProcess| {
            finishing
                .steps
                .keys()
                .chain(finishing.asking.as_ref().map(|(key, _)| key))
                .next()
                .cloned()
                .unwrap_or_default()
        };
        for (id, key) in late.map(|(id, finishing)| (*id, key(finishing))).collect::<Vec<_>>() {
            effects.warn(id, format!("was killed in step {key:?}, because a recovery timed out waiting for it"));
            self.finished(effects, id);
        }
    }

    /// There is nothing more to wait for.
    pub(super) fn finished(&mut self, effects: &mut Effects, id: RoleId) {
        if let Some(FinishingProcess { gently, next, .. }) = self.finishing.remove(&id) {
            self.stop(effects, id, gently);
            if let Some(launch) = next {
                effects.push(Effect::Start(launch));
            }
        }
    }
}
