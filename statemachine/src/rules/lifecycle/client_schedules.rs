//! Sets and deletes the schedules that clients define, as opposed to those that an app's code declares.

use std::sync::Arc;

use rekindle_model::cluster::features::Feature;
use rekindle_model::command::Start;
use rekindle_model::ids::SessionId;
use rekindle_model::limits;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::revision::schedules::{ClientSchedule, ScheduleRow};
use rekindle_model::revision::validation::check_schedule;
use rekindle_model::revision::workflows::qualified;
use rekindle_model::revision::{RevisionId, RevisionSpec, unknown_app};
use rekindle_model::session::flow::Flow;
use rekindle_model::session::provenance::is_reserved_label;
use rekindle_model::shared::Shared;
use rekindle_model::values::blobs::REFERENCE;
use rekindle_state::tables::Apps;

use super::schedule_states::table;
use super::starting;
use crate::rules::context::ApplyContext;
use crate::rules::flow;

pub(super) fn set(
    context: &mut ApplyContext<'_>,
    app: &str,
    client: &Shared<ClientSchedule>,
) -> Result<Reply, Refusal> {
    check_set(context.state, app, client)?;
    let name = &client.schedule.name;
    let table = table(context.state, app)?;
    let created = table.get(name).is_none();
    let mut row = table.get(name).cloned().unwrap_or_default();
    // A schedule whose times change starts counting now, so that it does not catch up on ticks from before the change.
    let keeps_times = row.client.as_ref().is_some_and(|old| old.schedule.has_same_times(&client.schedule));
    if !keeps_times && !row.is_paused() {
        row.at = row.at.max(context.now);
    }
    row.client = Some(client.clone());
    table.insert(name.clone(), row);
    Ok(Reply::Started { created })
}

pub(super) fn delete(context: &mut ApplyContext<'_>, app: &str, name: &str) -> Result<Reply, Refusal> {
    let is_declared = context.state.latest(app).is_some_and(|(_, latest)| declares(&latest.spec, name));
    let table = table(context.state, app)?;
    if table.is_of_client(name) {
        table.remove(name);
        // After a rollback to code that declares the name, the client's row has kept it.
        if is_declared {
            table.insert(name.to_owned(), ScheduleRow::since(context.now));
        }
    } else if is_declared {
        return Err(declared_in_code(app, name));
    }
    Ok(Reply::Done)
}

pub(super) fn resume_restored(context: &mut ApplyContext<'_>, app: &str) -> Result<Reply, Refusal> {
    let table = table(context.state, app)?;
    for (name, _) in table.clone().rows_from("").filter(|(_, row)| row.is_paused_by_restore) {
        table.change(name, |row| {
            row.at = context.now;
            row.is_paused_by_restore = false;
        });
    }
    Ok(Reply::Done)
}

/// The latest revision and its workflow, if a client's schedule can start that.
pub(super) fn target<'a>(
    apps: &'a Apps,
    app: &str,
    workflow: &str,
) -> Result<(RevisionId, &'a Arc<RevisionSpec>), Refusal> {
    let name = qualified(app, workflow);
    let found = apps.resolve(&name).ok().filter(|(_, spec)| spec.app == app && spec.workflow == workflow);
    let (id, spec) = found.ok_or_else(|| {
        Refusal::UnknownWorkflow(format!("the current version of app `{app}` has no workflow `{name}`"))
    })?;
    if let Some(family) = spec.needs_sizes.first() {
        return Err(Refusal::Invalid(format!(
            "a schedule cannot start `{name}`, because its family `{family}` has no default size"
        )));
    }
    Ok((id, spec))
}

/// Checks everything but the times, which only the leader can parse.
pub fn check_set(apps: &Apps, app: &str, client: &ClientSchedule) -> Result<(), Refusal> {
    check_definition(client)?;
    let name = &client.schedule.name;
    let (_, latest) = apps.latest(app).ok_or_else(|| unknown_app(app))?;
    target(apps, app, &client.workflow)?;
    let previous = apps.schedule(app, name).and_then(|it| it.client());
    let mut declared = latest.spec.schedules.iter().filter_map(|it| apps.schedule(app, &it.name));
    if previous.is_none() && declared.any(|it| it.schedule.name == *name || it.series() == name) {
        return Err(declared_in_code(app, name));
    }
    if let Some(other) = previous.filter(|it| it.workflow != client.workflow && target(apps, app, &it.workflow).is_ok())
    {
        return Err(Refusal::Invalid(format!(
            "schedule `{name}` already starts `{}`, and the workflows of an app share their names of schedules\n\
             hint: choose another name, or delete that schedule first",
            qualified(app, &other.workflow)
        )));
    }
    let used: usize = apps.apps().map(|(_, app)| app.schedules.client_bytes()).sum();
    if used + client.bytes() > limits::CLIENT_SCHEDULES_BYTES + previous.map_or(0, ClientSchedule::bytes) {
        let mib = limits::CLIENT_SCHEDULES_BYTES >> 20;
        return Err(Refusal::Limit(format!("the cluster's schedules have reached their limit of {mib} MiB")));
    }
    Ok(())
}

fn check_definition(client: &ClientSchedule) -> Result<(), Refusal> {
    let ClientSchedule { schedule, labels, key, .. } = client;
    let name = &schedule.name;
    check_schedule(schedule)?;
    if name == "." || name == ".." {
        return Err(Refusal::Invalid(format!("`{name}` cannot name a schedule, because no URL can name it")));
    }
    if schedule.cron.len() > limits::CRON_BYTES || schedule.timezone.len() > limits::NAME_BYTES {
        return Err(Refusal::Limit(format!(
            "a cron expression has at most {} bytes, and the name of a time zone {}",
            limits::CRON_BYTES,
            limits::NAME_BYTES
        )));
    }
    if schedule.input.data.len() > limits::SCHEDULE_INPUT_BYTES {
        return Err(Refusal::Limit(format!(
            "the input of schedule `{name}` has {} bytes, and the limit is {}\nhint: pass an id, and read the data in a step",
            schedule.input.data.len(),
            limits::SCHEDULE_INPUT_BYTES
        )));
    }
    if schedule.input.content_type == REFERENCE {
        return Err(Refusal::Invalid(format!("the content type `{REFERENCE}` is reserved")));
    }
    if let Some(label) = labels.keys().find(|label| is_reserved_label(label)) {
        return Err(Refusal::Invalid(format!("the cluster sets the label `{label}`, so a schedule cannot have it")));
    }
    let flow = Flow { key: key.clone(), ..Flow::default() };
    let start = Start { id: SessionId(name.clone()), labels: labels.clone(), flow, ..Start::default() };
    starting::check(&start, Feature::ClientSchedules.since()).and_then(|()| flow::check(&start))
}

fn declares(spec: &RevisionSpec, name: &str) -> bool {
    spec.schedules.iter().any(|schedule| schedule.name == name)
}

fn declared_in_code(app: &str, name: &str) -> Refusal {
    Refusal::Invalid(format!(
        "the code of app `{app}` declares schedule `{name}`, so a client cannot replace or delete it\n\
         hint: change the code, or pause the schedule"
    ))
}
