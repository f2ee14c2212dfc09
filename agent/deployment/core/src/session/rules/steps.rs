//! Side effects. Before a step the agent asks the cluster whether it has run, and afterwards it reports the result. The worker's
//! next lines wait for both answers, so that no consequence of a result is known before the result.

use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_statemachine::command::{AgentReport, Reply, Step};
use rekindle_statemachine::features::Feature;
use rekindle_statemachine::ids::{Generation, Incarnation, SessionId};
use rekindle_statemachine::limits::{STEP_KEY_BYTES, STEP_RESULT_BYTES};
use rekindle_wire::json_lines::{AgentLine, StepState, WorkerLine};
use serde_json::value::RawValue;

use super::{Halt, Scope};
use crate::channel::message::Message;
use crate::role::Wait;
use crate::role::steps::ClusterRequest;
use crate::session::effects::{Effects, ReplyHandling};

pub(super) fn begin(scope: &mut Scope, key: &str, idempotent: bool, thread: Option<u64>) -> Result<(), Halt> {
    if key.len() > STEP_KEY_BYTES {
        let length = key.len();
        return Err(scope.violation(&format!("a step whose key has {length} bytes; the limit is {STEP_KEY_BYTES}")));
    }
    let (position, number) = (scope.role.done(), scope.role.steps.questions + 1);
    let command = |session, generation, role, incarnation| AgentReport::BeginStep {
        session,
        generation,
        role,
        incarnation,
        number,
        key: key.to_owned(),
        position,
    };
    let answer = if scope.reads() { request_reply(scope, command) } else { Err(Wait::Reader) };
    let reply =
        answer.map_err(|wait| Halt::Later(wait, WorkerLine::Step { key: key.to_owned(), idempotent, thread }))?;
    let (state, result) = match reply {
        Reply::Step(Step::Done(result)) => (StepState::Done, serde_json::from_slice::<Box<RawValue>>(&result).ok()),
        Reply::Step(Step::Unknown) if !idempotent => (StepState::Unknown, None),
        _ => (StepState::New, None),
    };
    let steps = &mut scope.role.steps;
    steps.count(position);
    steps.count_result(result.as_ref().map_or(0, |result| result.get().len()));
    if state != StepState::Done {
        steps.open.insert(key.to_owned(), position);
        steps.acts = true;
        if !idempotent {
            steps.guarded.insert(key.to_owned(), thread);
        }
    }
    scope.write(AgentLine::Step { key, state, result: result.as_deref() }.to_bytes());
    Ok(())
}

pub(super) fn end(scope: &mut Scope, key: String, data: Box<RawValue>) -> Result<(), Halt> {
    let (position, length) = (scope.role.done(), data.get().len());
    scope.role.steps.guarded.remove(&key);
    if !scope.role.steps.open.contains_key(&key) {
        return Err(scope.violation("the result of a step that it has not begun"));
    }
    if length > STEP_RESULT_BYTES {
        return Err(scope.violation(&format!(
            "the result of a step with {length} bytes; the limit is {STEP_RESULT_BYTES}: store larger results \
             elsewhere, and return a reference"
        )));
    }
    if let Err(wait) = request_reply(scope, end_step(position, &key, &data)) {
        return Err(Halt::Later(wait, WorkerLine::Result { key, data }));
    }
    scope.role.steps.close(&key);
    scope.role.steps.count_result(length);
    scope.write(AgentLine::Remembered { key: &key }.to_bytes());
    Ok(())
}

/// Discards the lines of a process that has exited, but reports the results that its other threads wrote behind a question.
pub(in crate::session) fn salvage_results(scope: &mut Scope) {
    let (position, role) = (scope.role.done(), &mut *scope.role);
    for (line, _) in role.lines.drain(..) {
        if let WorkerLine::Result { key, data } = line
            && role.steps.open.contains_key(&key)
        {
            report_result(scope.effects, scope.id, role.incarnation, position, &key, &data);
        }
    }
}

/// Reports a result of a process that is being replaced. Reports keep their order, so the next process asks after it.
pub(in crate::session) fn report_result(
    effects: &mut Effects,
    role: RoleId,
    incarnation: Incarnation,
    position: u64,
    key: &str,
    data: &RawValue,
) {
    if data.get().len() <= STEP_RESULT_BYTES {
        effects.report(role, incarnation, ReplyHandling::Never, end_step(position, key, data));
    }
}

fn end_step(
    position: u64,
    key: &str,
    data: &RawValue,
) -> impl FnOnce(SessionId, Generation, RoleId, Incarnation) -> AgentReport {
    move |session, generation, role, incarnation| {
        let (key, result) = (key.to_owned(), data.get().as_bytes().to_vec());
        AgentReport::EndStep { session, generation, role, incarnation, key, result, position }
    }
}

/// Succeeds once the role may receive the next message from `sender`.
///
/// A message to an external role is first recorded in the cluster, because a rollback may replace it with another at the same
/// position. The cluster then withdraws the answer to the earlier question before the role's worker can read it.
pub(super) fn record_question(scope: &mut Scope, sender: RoleId) -> Result<(), Wait> {
    let (config, role) = (scope.config, &mut *scope.role);
    if !config.is_external(scope.id)
        || !config.level.has(Feature::Questions)
        || Mutant::AnswerToAnyQuestion.is_injected()
    {
        return Ok(());
    }
    let Some((_, message)) = role.inboxes.get(&sender).and_then(|inbox| inbox.head()) else { return Ok(()) };
    let digest = digest(sender, message);
    match role.steps.request {
        ClusterRequest::Asked => return Err(Wait::Cluster),
        // A recovery has replaced the message while the cluster recorded it.
        _ if role.question != Some(digest) => {
            (role.steps.request, role.question) = (ClusterRequest::None, Some(digest));
        }
        _ => {}
    }
    let (position, sent) = (role.monitor.position(), role.sent().sum());
    let command = |session, generation, role, incarnation| AgentReport::RecordQuestion {
        session,
        generation,
        role,
        incarnation,
        position,
        sent,
        digest,
    };
    request_reply(scope, command).map(drop)
}

fn digest(sender: RoleId, message: &Message) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&sender.0.to_be_bytes());
    hasher.update(&(message.label.len() as u64).to_be_bytes());
    hasher.update(message.label.as_bytes());
    hasher.update(message.payload.get().as_bytes());
    *hasher.finalize().as_bytes()
}

/// The cluster's answer to the current line. The first call sends the question.
fn request_reply(
    scope: &mut Scope,
    command: impl FnOnce(SessionId, Generation, RoleId, Incarnation) -> AgentReport,
) -> Result<Reply, Wait> {
    let steps = &mut scope.role.steps;
    match std::mem::replace(&mut steps.request, ClusterRequest::Asked) {
        ClusterRequest::Answered(reply) => {
            steps.request = ClusterRequest::None;
            Ok(reply)
        }
        ClusterRequest::Full => {
            steps.request = ClusterRequest::Full;
            Err(Wait::Outside)
        }
        ClusterRequest::Asked => Err(Wait::Cluster),
        ClusterRequest::None => {
            steps.questions += 1;
            scope.report(ReplyHandling::Step, command);
            Err(Wait::Cluster)
        }
    }
}
