//! Checks and stores the schedules of clients, and deletes them for an erasure.
//!
//! The checks precede the proposal, because the log keeps the values of a rejected entry too.

use rekindle_proto::convert::{apps as convert, request};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_statemachine::apps::command::{AppCommand, AppReply};
use rekindle_statemachine::apps::payload::{Payload, is_json};
use rekindle_statemachine::apps::revision::Schedule;
use rekindle_statemachine::apps::schedules::{ClientSchedule, ScheduleAction, ScheduleControl, check_set};
use rekindle_statemachine::apps::workflows::qualified;
use rekindle_statemachine::ids::RequestId;
use rekindle_statemachine::shared::Shared;
use serde_json::{Value, json};

use super::listing::{Describer, id_prefix};
use super::times::{Times, warning};
use super::zones::Zones;
use crate::runtime::threads::run_blocking;
use crate::services::apps::sessions::signal_types::satisfies;
use crate::services::authorization::Caller;
use crate::services::cluster::ClusterService;

pub(crate) async fn set<F: Future<Output = Result<AppReply, RequestError>>>(
    cluster: &ClusterService,
    caller: &Caller,
    request: v1::SetScheduleRequest,
    commit: impl FnOnce(RequestId, AppCommand) -> F,
) -> Result<v1::SetScheduleReply, RequestError> {
    cluster.consensus.read_barrier().await?;
    let access = caller.access()?;
    let apps = cluster.replica.state().apps().clone();
    let name = request.name;
    let (app, named) = apps.split_name(&request.app);
    let resolved = apps.resolve(&request.app);
    let workflow = resolved.as_ref().map_or(named, |(_, spec)| spec.workflow.as_str());
    caller.check_series_access((app, workflow), &id_prefix(app, &name))?;
    if let Some(previous) = apps.schedule(app, &name).filter(|it| it.client().is_some()) {
        caller.check_series_access((app, previous.workflow), &id_prefix(app, &name))?;
    }
    let (revision, _) = resolved.clone()?;
    let request_id = request::request_id(&request.request_id)?;
    let mut client = ClientSchedule {
        schedule: Schedule {
            name: name.clone(),
            cron: request.cron,
            timezone: if request.timezone.is_empty() { "UTC".to_owned() } else { request.timezone },
            input: convert::payload(request.input),
            overlap: request.allows_overlap,
            max_late_ms: request.max_late_ms,
        },
        workflow: workflow.to_owned(),
        labels: request.labels.into_iter().collect(),
        key: request.key,
        apps: access.apps.clone(),
        sessions: access.sessions.clone(),
    };
    check_set(&apps, app, &client)?;
    // A slice would keep the whole buffer of its connection alive.
    client.schedule.input.data = client.schedule.input.data.to_vec().into();
    let schemas = apps.revision(revision).map_or("", |it| &it.spec.schemas);
    let checked = run_blocking(|| {
        check_input(&client.schedule.input, schemas, &qualified(app, workflow))
            .map_err(|problem| format!("schedule `{name}`: {problem}"))?;
        let schedule = Times::check(client.schedule.clone())?;
        match Times::parse(&schedule, &mut Zones::default())?.since(cluster.replica.now()).next() {
            Some(_) => Ok(schedule),
            None => Err(format!("schedule `{name}`: `{}` matches no future time", schedule.cron)),
        }
    });
    client.schedule = checked.map_err(RequestError::invalid)?;
    let warnings = warning(&client.schedule).into_iter().collect();
    let control = ScheduleControl {
        app: app.to_owned(),
        schedule: name.clone(),
        action: ScheduleAction::Set(Shared::new(client)),
    };
    let app = app.to_owned();
    drop(apps);
    let reply = commit(request_id, AppCommand::Schedule(Box::new(control))).await?;
    let now = cluster.replica.now();
    let state = cluster.replica.state();
    let stored = state.apps().schedule(&app, &name).map(|found| Describer::new(&state, &access, now).describe(found));
    // Another client may have deleted it already.
    let schedule = stored.unwrap_or(v1::AppSchedule { app, name, from_client: true, ..Default::default() });
    let created = reply == AppReply::Started { created: true };
    Ok(v1::SetScheduleReply { schedule: Some(schedule), created, warnings })
}

/// Refuses an input that the workflow is certain to reject. Otherwise the first tick would show the mistake, perhaps days later.
fn check_input(input: &Payload, schemas: &str, workflow: &str) -> Result<(), String> {
    let schemas: Value = serde_json::from_str(schemas).unwrap_or_default();
    let described = &schemas["workflows"][workflow];
    let schema = described.get("accepts").unwrap_or(&described["input"]);
    if input.size() == 0 {
        let is_optional = [Value::Null, json!({})].iter().any(|nothing| satisfies(nothing, schema, "").is_ok());
        return if is_optional || described["has_default"] == true {
            Ok(())
        } else {
            Err(format!("`{workflow}` needs an input"))
        };
    }
    if !is_json(&input.content_type) {
        return Ok(());
    }
    let text: &serde_json::value::RawValue =
        serde_json::from_slice(&input.data).map_err(|error| format!("the input is not JSON: {error}"))?;
    // A number may be too large for a `Value`.
    serde_json::from_str(text.get()).map_or(Ok(()), |value| satisfies(&value, schema, "the input"))
}
