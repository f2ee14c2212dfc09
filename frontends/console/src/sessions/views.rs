//! Converts apps, sessions, outputs and log lines to the JSON of the CLI and the HTTP API, which `frontends/web/src/api/openapi.json`
//! documents.

use std::collections::BTreeMap;

use rekindle_proto::v1::{self, AppStatus};
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value as Json, json};

use super::payload::Value;
use super::rollbacks;

const STATUSES: [(AppStatus, &str); 10] = [
    (AppStatus::Delayed, "delayed"),
    (AppStatus::Queued, "queued"),
    (AppStatus::Running, "running"),
    (AppStatus::Waiting, "waiting"),
    (AppStatus::Paused, "paused"),
    (AppStatus::Completed, "completed"),
    (AppStatus::Failed, "failed"),
    (AppStatus::Cancelled, "cancelled"),
    (AppStatus::TimedOut, "timed_out"),
    (AppStatus::Terminated, "terminated"),
];

pub fn status_name(status: AppStatus) -> &'static str {
    STATUSES.iter().find(|(known, _)| *known == status).map_or("unknown", |(_, name)| name)
}

pub fn parse_status(name: &str) -> Result<AppStatus, String> {
    let found = STATUSES.iter().find(|(_, known)| *known == name.replace('-', "_")).map(|(status, _)| *status);
    found.ok_or_else(|| format!("`{name}` is not a status: use {}", STATUSES.map(|(_, name)| name).join(", ")))
}

pub fn version_state(version: &v1::AppVersion) -> &'static str {
    match version.state() {
        v1::VersionState::Current => "current",
        v1::VersionState::Canary => "canary",
        v1::VersionState::Withdrawn => "withdrawn",
        v1::VersionState::Inactive | v1::VersionState::Unspecified => "inactive",
    }
}

pub fn limit_override(it: &v1::LimitOverride) -> Json {
    json!({
        "name": it.name, "key": it.key, "concurrent": it.concurrent, "rate": it.rate, "period_ms": it.period_ms,
        "burst": it.burst,
    })
}

pub fn app(app: &v1::AppInfo) -> Json {
    let versions = app.versions.iter().map(|it| {
        json!({"name": it.name, "label": it.label, "roles": it.roles, "state": version_state(it), "share": it.share})
    });
    let revisions = app.revisions.iter().map(|it| {
        json!({
            "number": it.number, "deployed_ms": it.deployed_ms, "sessions": it.sessions, "protocol": it.protocol,
            "roles": it.roles, "workflows": it.workflows, "version": Some(&it.version).filter(|version| !version.is_empty()),
            "absent_roles": it.absent_roles, "stranded": it.stranded,
        })
    });
    let workers = app.workers.iter().map(|it| {
        json!({
            "name": it.name, "version": it.version, "roles": it.roles, "agents": it.agents, "revisions": it.revisions,
            "token": Some(&it.token).filter(|name| !name.is_empty()), "leaving": it.leaving,
        })
    });
    let schedules = app.schedules.iter().map(super::schedules::View::in_app);
    let workflows = app.workflows.iter().map(|it| {
        json!({
            "name": it.name, "sessions": it.sessions.iter().collect::<BTreeMap<_, _>>(),
            "max_concurrent": it.max_concurrent, "max_concurrent_per_key": it.max_concurrent_per_key,
        })
    });
    let limits = app.limits.iter().map(|it| {
        json!({
            "name": it.name, "concurrent": it.concurrent, "rate": it.rate, "period_ms": it.period_ms,
            "held": it.held, "waiting": it.waiting,
            "overrides": it.overrides.iter().map(limit_override).collect::<Vec<_>>(), "override_count": it.override_count,
        })
    });
    json!({
        "workflows": workflows.collect::<Vec<_>>(), "limits": limits.collect::<Vec<_>>(),
        "name": app.name, "active": app.active, "queued": app.queued, "deleted": app.deleted,
        "max_concurrent": app.max_concurrent, "queued_since_ms": app.queued_since_ms,
        "sessions": app.sessions.iter().collect::<BTreeMap<_, _>>(),
        "revisions": revisions.collect::<Vec<_>>(), "schedules": schedules.collect::<Vec<_>>(),
        "client_schedules": app.client_schedules,
        "workers": workers.collect::<Vec<_>>(), "versions": versions.collect::<Vec<_>>(),
        "releases": app.releases.iter().map(super::verdicts::release_json).collect::<Vec<_>>(),
    })
}

/// A session in a list.
#[derive(Serialize)]
pub struct Summary<'a> {
    id: &'a str,
    app: &'a str,
    workflow: Option<&'a str>,
    revision: u64,
    status: &'static str,
    reason: &'a str,
    started_ms: u64,
    finished_ms: Option<u64>,
    labels: BTreeMap<&'a String, &'a String>,
    agent: Option<&'a str>,
    key: Option<&'a str>,
    priority: i32,
    fair_key: Option<&'a str>,
    parent: Option<&'a str>,
    has_children: bool,
    paused_descendant: Option<&'a str>,
    orphaned_step_count: u64,
    stranded: bool,
    waiting_for: &'a [String],
    wakes_ms: Option<u64>,
    held_by: &'a [String],
    retrying: Option<Json>,
    version: Option<&'a str>,
    outdated: bool,
}

impl<'a> Summary<'a> {
    pub fn of(session: &'a v1::AppSession) -> Self {
        Summary {
            id: &session.id,
            app: &session.app,
            workflow: Some(session.workflow.as_str()).filter(|name| !name.is_empty()),
            revision: session.revision,
            status: status_name(session.status()),
            reason: &session.reason,
            started_ms: session.started_ms,
            finished_ms: Some(session.finished_ms).filter(|ms| *ms > 0),
            labels: session.labels.iter().collect(),
            agent: Some(session.agent.as_str()).filter(|agent| !agent.is_empty()),
            key: Some(session.key.as_str()).filter(|key| !key.is_empty()),
            priority: session.priority,
            fair_key: Some(session.fair_key.as_str()).filter(|key| !key.is_empty()),
            parent: Some(session.parent.as_str()).filter(|id| !id.is_empty()),
            has_children: session.has_children,
            paused_descendant: Some(session.paused_descendant.as_str()).filter(|id| !id.is_empty()),
            orphaned_step_count: session.orphaned_step_count,
            stranded: session.stranded,
            waiting_for: &session.waiting_for,
            wakes_ms: Some(session.wakes_ms).filter(|ms| *ms > 0),
            held_by: &session.held_by,
            retrying: session.retrying.as_ref().map(|it| {
                json!({"role": it.role, "step": it.step, "attempts": it.attempts, "error": it.error, "since_ms": it.since_ms})
            }),
            version: Some(session.version.as_str()).filter(|version| !version.is_empty()),
            outdated: session.outdated,
        }
    }
}

/// A session with all its details.
#[derive(Serialize)]
pub struct Session<'a> {
    #[serde(flatten)]
    summary: Summary<'a>,
    input: Box<RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    input_content_type: Option<String>,
    result: Box<RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    result_content_type: Option<String>,
    roles: Vec<Json>,
    questions: Vec<WithPayload>,
    published: Vec<WithPayload>,
    steps: Vec<Json>,
    branches: Vec<Json>,
    recoveries: Vec<Json>,
    rollbacks: Vec<Json>,
    orphaned_steps: Vec<Json>,
    resolved_steps: Vec<Json>,
    patches_off: &'a [String],
}

impl<'a> Session<'a> {
    pub fn of(session: &'a v1::AppSession) -> Self {
        let (input, result) = (Value::of(session.input.as_ref()), Value::of(session.result.as_ref()));
        let role = |it: &v1::AppRole| json!({"name": it.name, "external": it.external, "outputs": it.outputs, "agents": it.agents});
        let step = |it: &v1::AppStep| {
            json!({
                "role": it.role, "name": it.name, "attempts": it.attempts, "succeeded": it.succeeded,
                "running": it.running, "retrying": it.retrying, "errors": it.errors, "time_ms": it.time_ms,
            })
        };
        let branch = |it: &v1::AppBranch| {
            let question = Some(it.question).filter(|number| *number > 0);
            json!({"time_ms": it.time_ms, "role": it.role, "trigger": it.trigger, "question": question})
        };
        Session {
            summary: Summary::of(session),
            input: input.json,
            input_content_type: input.content_type,
            result: result.json,
            result_content_type: result.content_type,
            roles: session.roles.iter().map(role).collect(),
            questions: session.questions().map(|(role, it)| question(role, it)).collect(),
            published: session
                .roles
                .iter()
                .filter_map(|it| Some(published(&it.name, it.published.as_ref()?)))
                .collect(),
            steps: session.steps.iter().map(step).collect(),
            branches: session.branches.iter().map(branch).collect(),
            recoveries: session.recoveries.iter().map(recovery).collect(),
            rollbacks: session.rollbacks.iter().map(rollbacks::json).collect(),
            orphaned_steps: session.orphaned_steps.iter().map(rollbacks::step).collect(),
            resolved_steps: session.resolved_steps.iter().map(rollbacks::resolution).collect(),
            patches_off: &session.patches_off,
        }
    }
}

/// An object with a `payload`, which `serde_json::Value` could not hold without rounding its numbers.
#[derive(Serialize)]
pub struct WithPayload {
    #[serde(flatten)]
    fields: Json,
    payload: Box<RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_content_type: Option<String>,
}

fn with_payload(fields: Json, payload: Option<&v1::Payload>) -> WithPayload {
    let Value { json, content_type } = Value::of(payload);
    WithPayload { fields, payload: json, payload_content_type: content_type }
}

pub fn question(role: &str, it: &v1::AppQuestion) -> WithPayload {
    let form: Json = serde_json::from_str(&it.form).unwrap_or_default();
    let fields = json!({
        "schema": form["schema"], "prompt": form["prompt"], "answer_types": it.answer_types.iter().collect::<BTreeMap<_, _>>(),
        "role": role, "number": it.number, "sender": it.sender, "label": it.label, "answers": it.answers,
        "expires_ms": Some(it.expires_ms).filter(|ms| *ms > 0),
        "type": Some(&it.type_name).filter(|name| !name.is_empty()), "exclusive": it.exclusive,
    });
    with_payload(fields, it.payload.as_ref())
}

pub fn published(role: &str, value: &v1::Payload) -> WithPayload {
    with_payload(json!({"role": role}), Some(value))
}

/// The reply to a request.
pub fn reply(value: &v1::Payload) -> WithPayload {
    with_payload(json!({}), Some(value))
}

pub fn query(reply: &v1::AppQueryReply) -> WithPayload {
    with_payload(json!({"role": reply.role, "published": reply.value.is_some()}), reply.value.as_ref())
}

pub fn recovery(it: &v1::AppRecovery) -> Json {
    json!({"time_ms": it.time_ms, "cause": it.cause, "restarted": it.restarted, "unaffected": it.unaffected})
}

/// `role` is left out if it is empty.
pub fn output(role: &str, it: &v1::AppOutput) -> WithPayload {
    let fields =
        if role.is_empty() { json!({"number": it.number}) } else { json!({"role": role, "number": it.number}) };
    with_payload(fields, it.payload.as_ref())
}

pub fn stream_event(it: &v1::AppStreamEvent) -> WithPayload {
    let mut fields =
        json!({"cursor": it.cursor, "role": it.role, "scope": it.scope, "index": it.index, "retracted": it.retracted});
    if !it.session.is_empty() {
        fields["session"] = json!(it.session);
    }
    with_payload(fields, it.payload.as_ref())
}

pub fn log_line(it: &v1::AppLogLine) -> Json {
    json!({"number": it.number, "time_ms": it.time_ms, "role": it.role, "level": it.level, "text": it.text})
}
