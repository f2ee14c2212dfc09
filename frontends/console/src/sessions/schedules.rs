//! The JSON representation of a schedule. `frontends/web/src/api/openapi.json` documents it.

use std::collections::BTreeMap;

use rekindle_proto::v1;
use serde::Serialize;
use serde_json::value::RawValue;

use crate::sessions::payload::Value;
use crate::sessions::views::Summary;

#[derive(Serialize)]
pub struct View<'a> {
    app: &'a str,
    name: &'a str,
    workflow: &'a str,
    owner: &'static str,
    cron: &'a str,
    timezone: &'a str,
    input: Box<RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    input_content_type: Option<String>,
    labels: BTreeMap<&'a String, &'a String>,
    key: Option<&'a String>,
    overlap: &'static str,
    max_late_ms: Option<u64>,
    paused: bool,
    next_ms: Option<u64>,
    skipped_late: u64,
    skipped_overlap: u64,
    blocked_by: Option<Summary<'a>>,
    blocked_reason: Option<&'a String>,
}

impl<'a> View<'a> {
    pub fn of(schedule: &'a v1::AppSchedule) -> Self {
        let input = Value::of(schedule.input.as_ref());
        let given = |text: &'a String| Some(text).filter(|text| !text.is_empty());
        View {
            app: &schedule.app,
            name: &schedule.name,
            workflow: &schedule.workflow,
            owner: owner(schedule),
            cron: &schedule.cron,
            timezone: &schedule.timezone,
            input: input.json,
            input_content_type: input.content_type,
            labels: schedule.labels.iter().collect(),
            key: given(&schedule.key),
            overlap: if schedule.allows_overlap { "allow" } else { "skip" },
            max_late_ms: schedule.max_late_ms,
            paused: schedule.paused,
            next_ms: Some(schedule.next_ms).filter(|ms| *ms > 0),
            skipped_late: schedule.skipped_late,
            skipped_overlap: schedule.skipped_overlap,
            blocked_by: schedule.blocked_by.as_ref().map(Summary::of),
            blocked_reason: given(&schedule.blocked_reason),
        }
    }

    /// In the list of apps, `next_ms` is 0 without a next tick.
    pub(super) fn in_app(schedule: &'a v1::AppSchedule) -> Self {
        View { next_ms: Some(schedule.next_ms), ..View::of(schedule) }
    }
}

pub fn owner(schedule: &v1::AppSchedule) -> &'static str {
    if schedule.from_client { "client" } else { "code" }
}
