//! Converts a session's timeline to JSON, and extracts the prompts and replies of steps that call a language model.
//! `frontends/web/src/api/openapi.json` documents the format.

use rekindle_model::session::timeline::MODEL_CALL;
use rekindle_proto::v1;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

/// The prompt and the reply of a step that calls a model, as far as the timeline has them.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ModelCall {
    pub model: Option<String>,
    pub messages: Vec<ModelMessage>,
    /// The number of older messages that are left out.
    pub omitted: u64,
    /// The names of the tools that the model was offered.
    pub tools: Vec<String>,
    /// The reply.
    pub text: Option<String>,
    pub tool_calls: Vec<ToolCall>,
    pub input_tokens: Option<u64>,
    pub output_tokens: Option<u64>,
    /// The step's ordinary previews, if it has any.
    #[serde(skip_serializing)]
    pub arguments: String,
    #[serde(skip_serializing)]
    pub result: String,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ModelMessage {
    pub role: String,
    pub text: String,
    pub tool_calls: Vec<ToolCall>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ToolCall {
    pub name: String,
    pub arguments: String,
}

impl ModelCall {
    /// Combines the previews of a step's arguments and result, if one of them describes a model call.
    pub fn of(step: &v1::AppTimelineEntry) -> Option<Self> {
        let parse = |preview: &str| -> Option<serde_json::Map<String, Json>> {
            serde_json::from_str(preview.strip_prefix(MODEL_CALL)?.strip_suffix('}')?).ok()
        };
        let (request, reply) = (parse(&step.input), parse(&step.result));
        if step.kind() != v1::AppTimelineKind::Step || (request.is_none() && reply.is_none()) {
            return None;
        }
        let plain = |key: &str, text: &str| serde_json::Map::from_iter([(key.to_owned(), Json::from(text))]);
        let request = request.unwrap_or_else(|| plain("arguments", &step.input));
        let reply = reply.unwrap_or_else(|| plain("result", &step.result));
        let fields = request.into_iter().chain(reply).filter(|(_, value)| !value.is_null());
        serde_json::from_value(Json::Object(fields.collect())).ok()
    }
}

/// The attempts of model calls that a crash has cut short. The provider may have billed their tokens.
pub fn interrupted_calls(timeline: &v1::AppTimeline) -> usize {
    let attempts = timeline.entries.iter().filter(|it| ModelCall::of(it).is_some()).flat_map(|it| &it.attempts);
    attempts.filter(|attempt| attempt.outcome() == v1::AppOutcome::Interrupted).count()
}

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
    let graphs: Vec<_> = timeline.graphs.iter().map(graph).collect();
    let mut view = json!({"entries": entries, "omitted": timeline.omitted, "graphs": graphs});
    if !timeline.operations.is_empty() {
        let operation = |it: &v1::AppOperation| json!({"time_ms": it.time_ms, "verb": it.verb, "who": it.who, "reason": present(&it.reason)});
        view["operations"] = timeline.operations.iter().map(operation).collect();
    }
    if let Some(total) = &timeline.model_usage {
        view["model_usage"] = json!({
            "calls": total.calls, "interrupted": interrupted_calls(timeline),
            "input_tokens": total.input_tokens, "output_tokens": total.output_tokens,
        });
    }
    view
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
        v1::AppTimelineKind::Recovery => json!({"name": present(&it.name), "error": error, "restarted": it.roles}),
        v1::AppTimelineKind::Branch | v1::AppTimelineKind::Unspecified => json!({"role": it.role, "name": it.name}),
    };
    if let (Json::Object(entry), Json::Object(own)) = (&mut entry, own) {
        entry.extend(own);
        entry.extend((it.undone_ms > 0).then(|| ("undone_ms".to_owned(), it.undone_ms.into())));
        entry.extend((it.kept_ms > 0).then(|| ("kept_ms".to_owned(), it.kept_ms.into())));
        entry.extend((!it.progress.is_empty()).then(|| ("progress".to_owned(), it.progress.as_str().into())));
        let marks = [
            ("borrowed", it.borrowed),
            ("refuses_rewind", it.refuses_rewind),
            ("refuses_fork", it.refuses_fork),
            ("refuses_result", it.refuses_result),
            ("awaits_signal", it.awaits_signal),
            ("still_in_effect", it.still_in_effect),
            ("supplied", it.supplied),
            ("replaced", it.replaced),
        ];
        entry
            .extend(marks.into_iter().filter(|(_, is_set)| *is_set).map(|(key, _)| (key.to_owned(), Json::Bool(true))));
    }
    if let Some(call) = ModelCall::of(it) {
        entry["arguments"] = json!(present(&call.arguments));
        entry["result"] = json!(present(&call.result));
        entry["model_call"] = json!(call);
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
