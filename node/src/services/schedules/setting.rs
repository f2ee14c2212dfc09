//! Checks and stores the schedules of clients, and deletes them for an erasure.
//!
//! The checks precede the proposal, because the log keeps the values of a rejected entry too.

use rekindle_model::command::{Command, ScheduleAction, ScheduleControl};
use rekindle_model::ids::RequestId;
use rekindle_model::reply::Reply;
use rekindle_model::revision::Schedule;
use rekindle_model::revision::schedules::ClientSchedule;
use rekindle_model::revision::workflows::qualified;
use rekindle_model::shared::Shared;
use rekindle_model::values::payload::{Payload, is_json};
use rekindle_proto::convert::{apps as convert, request};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_statemachine::rules::lifecycle::client_schedules::check_set;
use serde_json::{Value, json};

use super::listing::{Describer, id_prefix};
use crate::access::authorization::Caller;
use crate::leader::handle::ClusterHandle;
use crate::leader::schedules::times::{Times, warning};
use crate::leader::schedules::zones::Zones;
use crate::runtime::threads::run_blocking;
use crate::services::sessions::signals::signal_types::satisfies;

pub(crate) async fn set<F: Future<Output = Result<Reply, RequestError>>>(
    cluster: &ClusterHandle,
    caller: &Caller,
    request: v1::SetScheduleRequest,
    commit: impl FnOnce(RequestId, Command) -> F,
) -> Result<v1::SetScheduleReply, RequestError> {
    cluster.consensus.read_barrier().await?;
    let access = caller.access()?;
    let apps = cluster.replica.machine().state().apps().clone();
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
    let reply = commit(request_id, Command::Schedule(Box::new(control))).await?;
    let now = cluster.replica.now();
    let machine = cluster.replica.machine();
    let stored = machine
        .state()
        .apps()
        .schedule(&app, &name)
        .map(|found| Describer::new(&machine, &access, now).describe(found));
    // Another client may have deleted it already.
    let schedule = stored.unwrap_or(v1::AppSchedule { app, name, from_client: true, ..Default::default() });
    let created = reply == Reply::Started { created: true };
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
