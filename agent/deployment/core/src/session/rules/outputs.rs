//! Outputs and published values.

use std::time::Instant;

use rekindle_protocol::mutants::Mutant;
use rekindle_statemachine::command::AgentReport;
use rekindle_statemachine::limits::OUTPUT_BYTES;
use rekindle_wire::json_lines::WorkerLine;
use serde_json::value::RawValue;

use super::{Halt, Scope};
use crate::role::load::Load;
use crate::role::{Published, Wait};
use crate::session::effects::ReplyHandling;

/// A worker emits an output.
///
/// Invariant: no position becomes durable, in the log or on this agent's disk, from which a restarted worker would skip an output
/// that is not committed. See [`are_awaited`], `checkpoints::store` and `Effects::take`.
pub(super) fn emit(scope: &mut Scope, data: Box<RawValue>) -> Result<(), Halt> {
    let bytes = data.get().len();
    if bytes > OUTPUT_BYTES {
        return Err(scope.violation(&format!("an output of {bytes} bytes; the limit is {OUTPUT_BYTES}")));
    }
    let role = &mut *scope.role;
    if role.outputs.repeats(role.done(), bytes) {
        return Ok(());
    }
    if !role.has_crashed() && role.outputs.load() == Load::Full {
        return Err(Halt::Later(Wait::Outside, WorkerLine::Output { data }));
    }
    let (number, stands_from) = role.outputs.push(role.done(), bytes);
    role.outputs.release(role.monitor.history().base.position);
    let data = data.get().as_bytes().to_vec();
    scope.report(ReplyHandling::Output(number), |session, generation, role, incarnation| AgentReport::EmitOutput {
        session,
        generation,
        role,
        incarnation,
        number,
        stands_from,
        data,
    });
    Ok(())
}

/// Whether the role's next event must wait for its outputs to be committed.
///
/// Under `durable` the event goes to disk, and a role without state may restart there. Other roles restart at a checkpoint and
/// emit the later outputs again.
pub(super) fn are_awaited(scope: &Scope) -> bool {
    scope.config.durable
        && scope.has_no_state()
        && scope.role.outputs.committed() < scope.role.outputs.emitted()
        && !Mutant::EventBeforeOutput.is_injected()
}

/// A worker replaces its published value.
pub(super) fn publish(scope: &mut Scope, data: Box<RawValue>, now: Instant) -> Result<(), Halt> {
    let (bytes, most) = (data.get().len(), scope.config.setup.limits.published_bytes);
    if bytes > most {
        return Err(scope.violation(&format!("{bytes} bytes to be published; the limit is {most}")));
    }
    scope.role.published = Some(Published { incarnation: scope.role.incarnation, at: now, data });
    Ok(())
}
