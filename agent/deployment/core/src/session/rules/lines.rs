//! Handles one JSON line from a worker.

use std::time::Instant;

use rekindle_statemachine::command::{FailureCause, Hold, Warning};
use rekindle_statemachine::printable;
use rekindle_wire::json_lines::{InvalidLine, WorkerLine};

use super::messages::{self, Event};
use super::{Halt, Scope, borders, checkpoints, outputs, pressure, steps, waits};
use crate::role::Wait;
use crate::session::disk::Disk;
use crate::session::effects::Effect;

/// How much of stray output a failure report quotes.
const EXCERPT_CHARACTERS: usize = 200;

/// A line that is being processed.
pub(in crate::session) struct Pending {
    bytes: usize,
    /// What it has waited for so far.
    waited_for: Option<Wait>,
}

pub(in crate::session) fn begin(scope: &mut Scope, line: &WorkerLine, bytes: usize) -> Pending {
    let limit = scope.config.setup.limits.line_bytes as u64;
    if checkpoints::is_near(bytes as u64, limit) && !std::mem::replace(&mut scope.role.warned.line, true) {
        scope.report_warning(Warning::LongLine { bytes: bytes as u64, limit });
    }
    let (stateless, role) = (scope.has_no_state(), &mut *scope.role);
    let waited_for = role.wait.take();
    role.steps.acts &= matches!(line, WorkerLine::Log { .. } | WorkerLine::Alive | WorkerLine::Publish { .. });
    if matches!(line, WorkerLine::Send { .. } | WorkerLine::Receive { .. } | WorkerLine::Border) {
        // A single-threaded worker has left its steps without a result.
        role.steps.guarded.retain(|_, thread| thread.is_some());
        // It has caught up with its last event, which may be progress to report.
        role.rested &= !(stateless && waited_for.is_none());
    }
    Pending { bytes, waited_for }
}

pub(in crate::session) fn process(
    scope: &mut Scope,
    disk: &mut Disk,
    line: WorkerLine,
    is_to_leave: bool,
    now: Instant,
) -> Result<Option<Event>, Halt> {
    match line {
        WorkerLine::Send { to, label, payload } => return messages::send(scope, disk, (to, label, payload), now),
        WorkerLine::Receive { from } => return messages::receive(scope, disk, from, now),
        WorkerLine::Checkpoint { state } => checkpoints::offer(scope, state)?,
        WorkerLine::Border => borders::ask(scope, is_to_leave)?,
        WorkerLine::Step { key, idempotent, thread } => steps::begin(scope, &key, idempotent, thread)?,
        WorkerLine::Abandon { key } => scope.role.steps.close(&key),
        WorkerLine::Result { key, data } => steps::end(scope, key, data)?,
        WorkerLine::Output { data } => outputs::emit(scope, data)?,
        WorkerLine::Publish { data } => outputs::publish(scope, data, now)?,
        WorkerLine::Log { text } => {
            if scope.config.role(scope.id).is_some_and(|spec| spec.process.alive_by_log) {
                scope.role.idle_since = now;
            }
            scope.log(text);
        }
        WorkerLine::Alive => scope.role.idle_since = now,
        WorkerLine::InvalidLine(InvalidLine { what, stray_text }) => {
            if !stray_text.is_empty() {
                let text = format!("on standard output: {stray_text}");
                scope.role.stderr_tail = printable::excerpt(&text, EXCERPT_CHARACTERS);
                scope.log(text);
            }
            if !log_if_finished(scope, &what) {
                return Err(scope.violation(&what));
            }
        }
        WorkerLine::TooLong { longest } => {
            let message = format!("a line longer than {longest} bytes (`max_line` in the deployment file allows more)");
            if !log_if_finished(scope, &message) {
                // A restart would write the same line again, so this cause pauses the session.
                return Err(Halt::Fail(FailureCause::CannotRun { message }));
            }
        }
    }
    Ok(None)
}

/// A role that has done its last event does not fail because of what its program prints as it ends.
fn log_if_finished(scope: &mut Scope, what: &str) -> bool {
    let has_finished_events = scope.role.has_finished_events();
    if has_finished_events {
        scope.log(format!("after its last event: {what}"));
    }
    has_finished_events
}

/// Consumes the line, or puts it back if it has to wait. Returns whether it was consumed.
pub(in crate::session) fn end(
    scope: &mut Scope,
    pending: &Pending,
    later: Option<(Wait, WorkerLine)>,
    now: Instant,
) -> bool {
    let Pending { bytes, waited_for } = *pending;
    pressure::relieve(scope);
    let Some((wait, line)) = later else {
        if waited_for.is_some_and(|wait| wait != Wait::Reader) {
            waits::end(scope, now);
        }
        scope.effects.push(Effect::Consumed { role: scope.id, incarnation: scope.role.incarnation, bytes });
        return true;
    };
    if waited_for != Some(wait) {
        scope.role.waits_since = now;
    }
    scope.role.wait = Some(wait);
    scope.role.lines.push_front((line, bytes));
    match wait {
        Wait::Stable => scope.hold_at_limit(Hold::Events),
        Wait::StoredSession => scope.hold_at_limit(Hold::Messages),
        Wait::Outside => scope.hold_at_limit(Hold::Outside),
        Wait::Stored => checkpoints::hold_if_cluster_full(scope),
        Wait::Message
        | Wait::Capacity
        | Wait::Others
        | Wait::Reader
        | Wait::Cluster
        | Wait::Disk
        | Wait::Outputs
        | Wait::Relief => {}
    }
    false
}
