//! Describes schedules to clients, and decides which of them a token may see and change.
//!
//! A schedule of the code belongs to whoever manages its app. A client's belongs to every token that covers its sessions.

use std::collections::BTreeMap;

use rekindle_model::cluster::access::Access;
use rekindle_model::ids::EntryTime;
use rekindle_model::reply::Refusal;
use rekindle_model::revision::unknown_app;
use rekindle_model::revision::workflows::qualified;
use rekindle_model::session::summary::Summary;
use rekindle_proto::convert::apps as convert;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_state::tables::Apps;
use rekindle_state::tables::schedules::ScheduleRef;
use rekindle_statemachine::StateMachine;
use rekindle_statemachine::rules::lifecycle::schedules::capacity;

use crate::access::authorization::Caller;
use crate::access::hiding;
use crate::leader::schedules::times::Times;
use crate::leader::schedules::zones::Zones;
use crate::state::replica::Replica;

const DEFAULT_PAGE: usize = 100;
const MAX_PAGE: usize = 1_000;
/// The visible rows with the requested labels that one page examines.
const MAX_SCANNED: usize = 10_000;

/// The beginning of the ids of a schedule's sessions.
pub(super) fn id_prefix(app: &str, name: &str) -> String {
    format!("{app}:{name}:")
}

pub(super) fn is_visible(access: &Access, found: ScheduleRef<'_>) -> bool {
    match found.client() {
        Some(_) => access.covers_app_session((found.app, found.workflow), &id_prefix(found.app, found.series())),
        None => access.manages(found.app),
    }
}

/// Splits a name into an app and a workflow, which is empty if the name has none. A workflow that a release has removed still counts.
pub(super) fn split_name<'a>(apps: &Apps, name: &'a str) -> (&'a str, &'a str) {
    let parts = name.rsplit_once('.').filter(|(app, _)| apps.latest(name).is_none() && apps.latest(app).is_some());
    parts.unwrap_or((name, ""))
}

pub(crate) fn page(
    replica: &Replica,
    caller: &Caller,
    request: v1::ListSchedulesRequest,
) -> Result<v1::ListSchedulesReply, RequestError> {
    let access = caller.access()?;
    let labels: BTreeMap<String, String> = request.labels.into_iter().collect();
    if access.hides_values {
        hiding::check_search(labels.keys())?;
    }
    // A token may see few of many rows, and entries must not wait for that search.
    let apps = replica.machine().state().apps().clone();
    let (only_app, workflow) = split_name(&apps, &request.app);
    // To a token, an app outside its scope does not exist.
    let is_in_scope = access.covers_app_session((only_app, workflow), &access.sessions)
        || (access.worker.is_none() && access.apps.starts_with(&format!("{only_app}.")));
    if !only_app.is_empty() && (apps.app(only_app).is_none() || !is_in_scope) {
        return Err(unknown_app(&request.app).into());
    }
    let (first_app, first_name) = match request.page_token.as_str() {
        "" => ("", ""),
        token => token.split_once(':').ok_or_else(|| RequestError::invalid("the page token is not valid"))?,
    };
    let only_name = request.name.as_str();
    let selected =
        apps.apps().filter(|(app, _)| app.as_str() >= first_app && (only_app.is_empty() || *app == only_app));
    let rows = selected.flat_map(|(app, record)| {
        let first = if app == first_app { first_name } else { "" };
        let rows = record.schedules.rows_from(first.max(only_name));
        let named = rows.take_while(move |(name, _)| only_name.is_empty() || *name == only_name);
        named.filter(|(_, row)| row.has_labels(&labels)).map(move |(name, _)| (app, name))
    });
    // The token of a page names its first row, so that has to be a visible one.
    let visible = rows.filter_map(|(app, name)| apps.schedule(app, name)).filter(|found| is_visible(&access, *found));
    let limit = if request.limit == 0 { DEFAULT_PAGE } else { MAX_PAGE.min(request.limit as usize) };
    let mut matches = Vec::new();
    let mut reply = v1::ListSchedulesReply::default();
    for (scanned, found) in visible.enumerate() {
        if scanned == MAX_SCANNED || matches.len() == limit {
            reply.next_page_token = format!("{}:{}", found.app, found.schedule.name);
            break;
        }
        if workflow.is_empty() || found.workflow == workflow {
            matches.push(found);
        }
    }
    let now = replica.now();
    let machine = replica.machine();
    let mut describer = Describer::new(&machine, &access, now);
    reply.schedules = matches.into_iter().map(|found| describer.describe(found)).collect();
    Ok(reply)
}

pub(crate) struct Describer<'a> {
    state: &'a StateMachine,
    access: &'a Access,
    now: EntryTime,
    zones: Zones,
}

impl<'a> Describer<'a> {
    pub(crate) fn new(state: &'a StateMachine, access: &'a Access, now: EntryTime) -> Self {
        Describer { state, access, now, zones: Zones::default() }
    }

    /// The schedules of an app's code.
    pub(crate) fn declared(mut self, app: &str) -> Vec<v1::AppSchedule> {
        let apps = self.state.state().apps();
        let declared = apps.latest(app).into_iter().flat_map(|(_, latest)| &latest.spec.schedules);
        let rows = declared.filter_map(|schedule| apps.schedule(app, &schedule.name));
        rows.filter(|found| found.client().is_none()).map(|found| self.describe(found)).collect()
    }

    pub(crate) fn describe(&mut self, found: ScheduleRef<'_>) -> v1::AppSchedule {
        let ScheduleRef { app, workflow, schedule, row } = found;
        let apps = self.state.state().apps();
        let next = Times::next_of(found, &mut self.zones, self.now);
        let blocked_by = found.blocker(apps).and_then(|session| {
            let revision = apps.revision(session.revision)?.seen_by(session)?;
            let is_visible = self.access.covers_app_session((app, &session.workflow), &session.id.0);
            is_visible.then(|| convert::summary(Summary::of(session, &revision)))
        });
        let blocked_reason = match capacity(apps, self.state.index(), found) {
            Ok(_) => String::new(),
            Err(Refusal::QueueFull(reason)) => next.filter(|at| *at <= self.now).map_or_default(|_| reason),
            Err(refusal) => refusal.to_string(),
        };
        let client = found.client();
        v1::AppSchedule {
            app: app.to_owned(),
            workflow: qualified(app, workflow),
            name: schedule.name.clone(),
            cron: schedule.cron.clone(),
            timezone: schedule.timezone.clone(),
            from_client: client.is_some(),
            input: client.filter(|_| schedule.input.size() > 0).map(|_| v1::Payload {
                content_type: schedule.input.content_type.clone(),
                data: schedule.input.data.clone(),
            }),
            labels: client.map_or_default(|it| it.labels.clone().into_iter().collect()),
            key: client.map_or_default(|it| it.key.clone()),
            allows_overlap: schedule.overlap,
            max_late_ms: schedule.max_late_ms,
            next_ms: next.unwrap_or_default().0,
            paused: row.is_paused(),
            skipped_late: row.skipped.late,
            skipped_overlap: row.skipped.overlap,
            blocked_by,
            blocked_reason,
        }
    }
}
