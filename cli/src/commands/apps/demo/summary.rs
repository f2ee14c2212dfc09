//! The demo's JSON: the view of an app session, and the keys of a deployment file's run, which scripts read too.

use anyhow::Result;
use rekindle_client::apps::views::{self, status_name};
use rekindle_proto::v1;
use serde_json::{Map, Value, json};

use crate::commands::apps::session::Keyed;

/// A measurement that an app session does not record is null.
pub(super) fn json(session: &v1::AppSession) -> Result<Value> {
    let mut summary = serde_json::to_value(Keyed::new(session, views::Session::of(session)))?;
    let duration = session.finished_ms.saturating_sub(session.started_ms);
    let roles = session.roles.iter().filter(|_| session.status() == v1::AppStatus::Completed);
    let done: Map<_, _> = roles.map(|it| (it.name.clone(), json!({"events": null, "after_ms": duration}))).collect();
    let result = Some(&summary["result"]).filter(|result| !result.is_null());
    let outputs: Vec<_> = result.iter().map(|data| json!({"role": "ledger", "number": 1, "data": data})).collect();
    let outcome = status_name(session.status());
    extend(&mut summary, json!({"outcome": outcome, "duration_ms": duration, "done": done, "outputs": outputs}));
    for (index, recovery) in session.recoveries.iter().enumerate() {
        if let Some(view) = summary["recoveries"].get_mut(index) {
            extend(view, recovery_keys(session, index + 1, recovery));
        }
    }
    Ok(summary)
}

fn recovery_keys(session: &v1::AppSession, number: usize, recovery: &v1::AppRecovery) -> Value {
    let rollbacks = session.rollbacks.iter().filter(|rollback| rollback.time_ms == recovery.time_ms);
    let cuts: Vec<_> = rollbacks.flat_map(|rollback| &rollback.cuts).collect();
    let line: Map<_, _> = cuts.iter().map(|cut| (cut.role.clone(), json!(cut.to_position))).collect();
    let lost = |cut: &v1::AppCut| json!({"events": cut.from_position - cut.to_position, "checkpoints": null});
    let undone: Map<_, _> = cuts.iter().map(|cut| (cut.role.clone(), lost(cut))).collect();
    let reasons: Vec<_> =
        cuts.iter().map(|cut| json!({"role": cut.role, "to": cut.to_position, "because": cut.reason})).collect();
    json!({
        "number": number, "line": line, "undone": undone, "reasons": reasons, "untouched": recovery.unaffected,
        "failed": [{"role": "bank", "kind": "worker", "cause": recovery.cause, "last_words": null}],
        "scope": "minimal", "detected_ms": recovery.time_ms.saturating_sub(session.started_ms),
        "decided_ms": null, "resumed_ms": null, "opened_by": null, "decided_by": null, "resumed_by": null,
    })
}

fn extend(object: &mut Value, keys: Value) {
    if let (Value::Object(object), Value::Object(keys)) = (object, keys) {
        object.extend(keys);
    }
}
