//! Builds the JSON output of `rekindle demo`: the view of its session, plus the keys that `run` prints for a deployment file, because
//! scripts read them.

use anyhow::Result;
use rekindle_console::sessions::views::{self, status_name};
use rekindle_proto::v1;
use serde_json::{Map, Value, json};

use crate::commands::session::Keyed;

/// `leader` is the node that has replaced the killed leader, and so has committed the recovery.
pub(super) fn json(session: &v1::AppSession, timeline: &[v1::AppTimelineEntry], leader: u64) -> Result<Value> {
    let mut summary = serde_json::to_value(Keyed::new(session, views::Session::of(session)))?;
    let duration = session.finished_ms.saturating_sub(session.started_ms);
    let roles = session.roles.iter().filter(|_| session.status() == v1::AppStatus::Completed);
    let done = |role: &str| json!({"events": events(timeline, role), "after_ms": duration});
    let done: Map<_, _> = roles.map(|it| (it.name.clone(), done(&it.name))).collect();
    let result = Some(&summary["result"]).filter(|result| !result.is_null());
    let outputs: Vec<_> = result.iter().map(|data| json!({"role": "ledger", "number": 1, "data": data})).collect();
    let outcome = status_name(session.status());
    extend(&mut summary, json!({"outcome": outcome, "duration_ms": duration, "done": done, "outputs": outputs}));
    for (index, recovery) in session.recoveries.iter().enumerate() {
        if let Some(view) = summary["recoveries"].get_mut(index) {
            extend(view, recovery_keys(session, timeline, recovery));
            extend(view, json!({"number": index + 1, "opened_by": leader, "decided_by": leader, "resumed_by": leader}));
        }
    }
    Ok(summary)
}

/// The messages that a role has sent and received, without those that were rolled back.
fn events(timeline: &[v1::AppTimelineEntry], role: &str) -> usize {
    let messages = timeline.iter().filter(|it| it.kind() == v1::AppTimelineKind::Message && it.undone_ms == 0);
    messages.filter(|it| it.role == role || it.roles.iter().any(|receiver| receiver == role)).count()
}

fn recovery_keys(session: &v1::AppSession, timeline: &[v1::AppTimelineEntry], recovery: &v1::AppRecovery) -> Value {
    let rollbacks = session.rollbacks.iter().filter(|rollback| rollback.time_ms == recovery.time_ms);
    let cuts: Vec<_> = rollbacks.flat_map(|rollback| &rollback.cuts).collect();
    let line: Map<_, _> = cuts.iter().map(|cut| (cut.role.clone(), json!(cut.to_position))).collect();
    // The bank returns to its latest checkpoint, and the ledger saves none.
    let lost = |cut: &v1::AppCut| json!({"events": cut.from_position - cut.to_position, "checkpoints": 0});
    let undone: Map<_, _> = cuts.iter().map(|cut| (cut.role.clone(), lost(cut))).collect();
    let reasons: Vec<_> =
        cuts.iter().map(|cut| json!({"role": cut.role, "to": cut.to_position, "because": cut.reason})).collect();
    // The agent detects a failure and decides the recovery line in one step. Work resumes with the first event past that line.
    let is_past_line = |it: &&v1::AppTimelineEntry| {
        it.undone_ms == 0
            && it.kept_ms == 0
            && cuts.iter().any(|cut| cut.role == it.role && it.position >= cut.to_position)
    };
    let resumed = timeline.iter().filter(is_past_line).map(|it| it.time_ms).min().unwrap_or(session.finished_ms);
    let [decided, resumed] = [recovery.time_ms, resumed].map(|time| time.saturating_sub(session.started_ms));
    json!({
        "line": line, "undone": undone, "reasons": reasons, "untouched": recovery.unaffected,
        "failed": [{"role": "bank", "kind": "worker", "cause": recovery.cause, "last_words": ""}],
        "scope": "minimal", "detected_ms": decided, "decided_ms": decided, "resumed_ms": resumed,
    })
}

fn extend(object: &mut Value, keys: Value) {
    if let (Value::Object(object), Value::Object(keys)) = (object, keys) {
        object.extend(keys);
    }
}
