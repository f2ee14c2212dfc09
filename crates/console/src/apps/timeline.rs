//! A session's timeline as JSON. `crates/web/src/api/openapi.json` documents it.

use rekindle_proto::v1;
use serde_json::{Value as Json, json};

pub fn kind_name(kind: v1::AppTimelineKind) -> String {
    kind.as_str_name().trim_start_matches("APP_TIMELINE_KIND_").to_ascii_lowercase()
}

/// `None` for an entry that has no outcome, such as a message.
pub fn outcome_name(outcome: v1::AppOutcome) -> Option<String> {
    (outcome != v1::AppOutcome::Unspecified)
        .then(|| outcome.as_str_name().trim_start_matches("APP_OUTCOME_").to_ascii_lowercase())
}

pub fn view(timeline: &v1::AppTimeline) -> Json {
    let entries: Vec<_> = timeline.entries.iter().map(entry).collect();
    json!({"entries": entries, "omitted": timeline.omitted, "graphs": timeline.graphs.iter().map(graph).collect::<Vec<_>>()})
}

fn present(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

fn entry(it: &v1::AppTimelineEntry) -> Json {
    let attempt = |it: &v1::AppAttempt| {
        json!({
            "number": it.number, "time_ms": it.time_ms, "duration_ms": it.duration_ms,
            "outcome": outcome_name(it.outcome()), "error": present(&it.error),
        })
    };
    let mut entry = json!({"kind": kind_name(it.kind()), "time_ms": it.time_ms});
    let (outcome, input) = (outcome_name(it.outcome()), present(&it.input));
    let (result, error) = (present(&it.result), present(&it.error));
    let own = match it.kind() {
        v1::AppTimelineKind::Step => json!({
            "role": it.role, "name": it.name, "outcome": outcome, "duration_ms": it.duration_ms, "arguments": input, "key": it.key,
            "result": result, "error": error, "attempts": it.attempts.iter().map(attempt).collect::<Vec<_>>(),
            "compensation": it.compensation,
        }),
        v1::AppTimelineKind::Message => json!({"role": it.role, "name": it.name, "to": it.roles, "payload": input}),
        v1::AppTimelineKind::Signal => json!({"role": it.role, "name": it.name, "payload": input}),
        v1::AppTimelineKind::Timer => json!({
            "role": it.role, "name": it.name, "outcome": outcome, "duration_ms": it.duration_ms, "due_ms": it.due_ms,
        }),
        v1::AppTimelineKind::Child => json!({
            "role": it.role, "name": it.name, "outcome": outcome, "duration_ms": it.duration_ms, "session": it.session,
            "payload": input, "result": result, "error": error,
        }),
        v1::AppTimelineKind::Recovery => json!({"error": error, "restarted": it.roles}),
        v1::AppTimelineKind::Branch | v1::AppTimelineKind::Unspecified => json!({"role": it.role, "name": it.name}),
    };
    if let (Json::Object(entry), Json::Object(own)) = (&mut entry, own) {
        entry.extend(own);
        entry.extend((it.undone_ms > 0).then(|| ("undone_ms".to_owned(), it.undone_ms.into())));
    }
    entry
}

fn graph(it: &v1::AppRoleGraph) -> Json {
    let edges =
        it.edges.iter().map(|it| json!({"from": it.from, "to": it.to, "text": it.text, "parallel": it.parallel}));
    let places =
        it.places.iter().map(|it| json!({"state": it.state, "roles": it.roles, "next": it.next, "sends": it.sends}));
    json!({"role": it.role, "edges": edges.collect::<Vec<_>>(), "places": places.collect::<Vec<_>>()})
}
