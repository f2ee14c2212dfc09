//! What workers do to the world outside: before each step the cluster is asked whether it was done, and then it is told what came
//! of it. The worker's next lines wait for both answers, so that nothing that follows from a result is known before the result.

use std::time::Instant;

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::command::{Command, Rejection, Reply, Step};
use rekindle_statemachine::ids::Incarnation;
use rekindle_statemachine::limits::{STEP_KEY_BYTES, STEP_RESULT_BYTES};
use serde_json::value::RawValue;

use super::events::Later;
use super::{Session, Wanted};
use crate::role::Wait;
use crate::role::steps::Inquiry;
use crate::worker_api::{StepState, SupervisorLine, WorkerLine};

impl Session {
    /// A worker is about to do something outside.
    pub(super) fn begin_step(
        &mut self,
        id: RoleId,
        key: &str,
        idempotent: bool,
        thread: Option<u64>,
        now: Instant,
    ) -> Result<(), Later> {
        if key.len() > STEP_KEY_BYTES {
            let length = key.len();
            self.violate(id, &format!("a step whose key has {length} bytes; at most {STEP_KEY_BYTES} are taken"), now);
            return Ok(());
        }
        let (session, generation) = self.name();
        let unread = self.setup.limits.unread_lines;
        let Some(role) = self.role(id) else { return Ok(()) };
        let (incarnation, position) = (role.incarnation, role.done());
        let number = role.steps.questions + 1;
        let answer = if role.unwritten >= unread {
            Err(Wait::Reader)
        } else {
            let key = key.to_owned();
            let command = || Command::BeginStep { session, generation, role: id, incarnation, number, key, position };
            self.consult(id, incarnation, command)
        };
        let reply = answer.map_err(|wait| Later(wait, WorkerLine::Step { key: key.to_owned(), idempotent, thread }))?;
        let (state, result) = match reply {
            Reply::Step(Step::Done(result)) => (StepState::Done, serde_json::from_slice::<Box<RawValue>>(&result).ok()),
            Reply::Step(Step::Unknown) if !idempotent => (StepState::Unknown, None),
            _ => (StepState::New, None),
        };
        let Some(role) = self.role(id) else { return Ok(()) };
        role.steps.count(position);
        role.steps.count_result(result.as_ref().map_or(0, |result| result.get().len()));
        if state != StepState::Done {
            role.steps.open.insert(key.to_owned(), position);
            role.steps.acts = true;
            if !idempotent {
                role.steps.guarded.insert(key.to_owned(), thread);
            }
        }
        self.write(id, SupervisorLine::Step { key, state, result: result.as_deref() }.to_bytes());
        Ok(())
    }

    /// A worker has done something outside.
    pub(super) fn end_step(&mut self, id: RoleId, key: String, data: Box<RawValue>, now: Instant) -> Result<(), Later> {
        let Some(role) = self.role(id) else { return Ok(()) };
        let (incarnation, position, length) = (role.incarnation, role.done(), data.get().len());
        role.steps.guarded.remove(&key);
        if !role.steps.open.contains_key(&key) {
            self.violate(id, "the result of a step that it has not begun", now);
            return Ok(());
        }
        if length > STEP_RESULT_BYTES {
            let what = format!(
                "the result of a step with {length} bytes; at most {STEP_RESULT_BYTES} are remembered: keep larger ones \
                 elsewhere, and give their names"
            );
            self.violate(id, &what, now);
            return Ok(());
        }
        let (session, generation) = self.name();
        let command = {
            let (key, result) = (key.clone(), data.get().as_bytes().to_vec());
            || Command::EndStep { session, generation, role: id, incarnation, key, result, position }
        };
        if let Err(wait) = self.consult(id, incarnation, command) {
            return Err(Later(wait, WorkerLine::Result { key, data }));
        }
        if let Some(role) = self.role(id) {
            role.steps.close(&key);
            role.steps.count_result(length);
        }
        self.write(id, SupervisorLine::Remembered { key: &key }.to_bytes());
        Ok(())
    }

    /// Discards the lines of a process that has exited, but reports the results that its other threads wrote behind a question.
    pub(super) fn salvage_results(&mut self, id: RoleId) {
        let Some(role) = self.role(id) else { return };
        let (incarnation, position) = (role.incarnation, role.done());
        let is_open =
            |line: &WorkerLine| matches!(line, WorkerLine::Result { key, .. } if role.steps.open.contains_key(key));
        let results: Vec<WorkerLine> = role.lines.drain(..).map(|(line, _)| line).filter(is_open).collect();
        for line in results {
            if let WorkerLine::Result { key, data } = line {
                self.report_result(id, incarnation, position, key, &data);
            }
        }
    }

    /// Reports a result of a process that is being replaced. Reports keep their order, so the next process asks after it.
    pub(super) fn report_result(
        &mut self,
        role: RoleId,
        incarnation: Incarnation,
        position: u64,
        key: String,
        data: &RawValue,
    ) {
        if data.get().len() <= STEP_RESULT_BYTES {
            let ((session, generation), result) = (self.name(), data.get().as_bytes().to_vec());
            let command = Command::EndStep { session, generation, role, incarnation, key, result, position };
            self.report(role, incarnation, command, Wanted::Never);
        }
    }

    /// The cluster's answer to the line that is processed. The first time it is asked.
    pub(super) fn consult(
        &mut self,
        id: RoleId,
        incarnation: Incarnation,
        command: impl FnOnce() -> Command,
    ) -> Result<Reply, Wait> {
        let Some(role) = self.role(id) else { return Err(Wait::Cluster) };
        match std::mem::take(&mut role.steps.inquiry) {
            Inquiry::None => {}
            Inquiry::Answered(reply) => return Ok(reply),
            Inquiry::Asked => {
                role.steps.inquiry = Inquiry::Asked;
                return Err(Wait::Cluster);
            }
            Inquiry::Full => {
                role.steps.inquiry = Inquiry::Full;
                return Err(Wait::Outside);
            }
        }
        role.steps.inquiry = Inquiry::Asked;
        role.steps.questions += 1;
        self.report(id, incarnation, command(), Wanted::Step);
        Err(Wait::Cluster)
    }

    /// The cluster's answer to what a process has asked or said about a step.
    pub fn stepped(&mut self, id: RoleId, incarnation: Incarnation, reply: Reply, now: Instant) {
        if self.finishes(id, incarnation) {
            return self.last_answer(id, &reply);
        }
        let Some(role) = self.current(id, incarnation) else { return };
        role.steps.inquiry = match reply {
            // It is about to be replaced.
            Reply::Rejected(rejection) if rejection.is_stale() => return,
            Reply::Rejected(Rejection::Limit { .. }) => Inquiry::Full,
            Reply::Rejected(rejection) => return self.refused(id, incarnation, &rejection, now),
            reply => Inquiry::Answered(reply),
        };
        self.ready.insert(id);
        self.settle(now);
    }
}
