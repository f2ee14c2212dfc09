//! Stores the progress that a running step reports with `heartbeat()`, so that the step's next attempt can continue from it.

use rekindle_model::interactions::ledger::Decision;
use rekindle_model::limits;
use rekindle_model::rollback::Change;

use crate::interactions::{CallLog, Instance};
use crate::journal::{Env, Reporter, Track, Violation};

/// Handles a `heartbeat` frame.
pub(crate) fn accept(
    (track, instance): (&Track, &Instance),
    (request, json): (u64, String),
    env: &Env,
    reporter: &mut Reporter,
    calls: &mut CallLog,
) -> Result<(), Violation> {
    if json.len() > limits::HEARTBEAT_BYTES {
        return Err(Violation::Frame(format!("the progress of a step exceeds {} bytes", limits::HEARTBEAT_BYTES)));
    }
    // After a rollback, the step's key may belong to another call.
    let counts = !instance.is_rolled_back;
    if let Some(step) = instance.step(request).filter(|step| counts && step.granted.is_some()) {
        calls.ensure_call(track, step, reporter);
        let key = step.attempt.step().to_owned();
        let change = Change::Ledger(Decision::Heartbeat { role: track.role, key, json });
        calls.state.apply(&change);
        reporter.push_heartbeat(change, env.now);
    }
    Ok(())
}
