//! Implements the client's calls that set, list, pause, trigger and delete schedules, which start sessions by the clock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::{StreamExt, TryStreamExt, stream};

use super::feeds::Items;
use super::handle::{Handle, request_id};
use super::models::{payload, time};
use super::routing::{Attempts, Router};
use super::v1;
use crate::error::{Error, ErrorKind};
use crate::payload::{Payload, VALUE_BYTES};
use crate::schedule::Schedule;

const PAGE_SIZE: u32 = 500;

/// A schedule, which the app's code declares or a client has set.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScheduleInfo {
    /// Its app.
    pub app: String,
    /// Unique within the app.
    pub name: String,
    /// The name by which clients start its workflow, such as `shop.etl`.
    pub workflow: String,
    /// Whether a client has set it. Only then does it have an input, labels and a key here.
    pub from_client: bool,
    /// Its times.
    pub cron: String,
    /// An IANA name.
    pub timezone: String,
    /// That of its sessions.
    pub input: Payload,
    /// Its own, which its sessions get too.
    pub labels: BTreeMap<String, String>,
    /// That of its sessions.
    pub key: Option<String>,
    /// Whether a tick starts a session while the previous one is unfinished.
    pub allows_overlap: bool,
    /// See [`Schedule::max_late`].
    pub max_late: Option<Duration>,
    /// Whether it is paused.
    pub paused: bool,
    /// The next tick; `None` while it is paused.
    pub next: Option<SystemTime>,
    /// The ticks that had not begun to run within `max_late`.
    pub skipped_late: u64,
    /// The ticks at which the previous session was unfinished.
    pub skipped_overlap: u64,
    /// The id of the paused or slow session because of which it skips its ticks.
    pub blocked_by: Option<String>,
    /// Why its ticks wait: a release has removed its workflow, or the app's queue is full.
    pub blocked_reason: Option<String>,
}

impl From<v1::AppSchedule> for ScheduleInfo {
    fn from(schedule: v1::AppSchedule) -> Self {
        let given = |text: String| Some(text).filter(|text| !text.is_empty());
        ScheduleInfo {
            app: schedule.app,
            name: schedule.name,
            workflow: schedule.workflow,
            from_client: schedule.from_client,
            cron: schedule.cron,
            timezone: schedule.timezone,
            input: payload(schedule.input),
            labels: schedule.labels.into_iter().collect(),
            key: given(schedule.key),
            allows_overlap: schedule.allows_overlap,
            max_late: schedule.max_late_ms.map(Duration::from_millis),
            paused: schedule.paused,
            next: (schedule.next_ms > 0).then(|| time(schedule.next_ms)),
            skipped_late: schedule.skipped_late,
            skipped_overlap: schedule.skipped_overlap,
            blocked_by: schedule.blocked_by.map(|session| session.id),
            blocked_reason: given(schedule.blocked_reason),
        }
    }
}

/// The calls of [`Client::schedules`](super::Client::schedules). Those that take an `app` also accept the schedule's workflow.
#[derive(Clone)]
pub struct Schedules {
    pub(super) router: Arc<Router>,
}

impl std::fmt::Debug for Schedules {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Schedules").finish_non_exhaustive()
    }
}

impl Schedules {
    /// Creates a schedule, or replaces all settings of one that a client has set. A pause stays, and the same times lose no tick.
    ///
    /// `name` is unique within the app, and the sessions' ids are `APP:NAME:TIME`. The input has at most 4 KiB. The schedule outlasts
    /// releases and this client's token. Its sessions get that token's scope.
    ///
    /// # Errors
    /// Among others, `Invalid` if a setting is invalid, or if the name belongs to a schedule of the code or of another workflow.
    pub async fn set(&self, workflow: &str, name: &str, schedule: Schedule) -> Result<ScheduleInfo, Error> {
        if schedule.name.is_some_and(|own| own != name) {
            return Err(Error::new(ErrorKind::Invalid, format!("schedule `{name}` has been given a second name")));
        }
        let request = v1::SetScheduleRequest {
            request_id: request_id(),
            app: workflow.to_owned(),
            name: name.to_owned(),
            cron: schedule.cron,
            timezone: schedule.timezone,
            input: Some(schedule.input?.within(VALUE_BYTES, "the input")?.into()),
            labels: schedule.labels,
            key: schedule.key,
            allows_overlap: schedule.allows_overlap,
            max_late_ms: schedule.max_late_ms,
        };
        let attempts = Attempts::new(&self.router);
        let reply = attempts.call(&request, |mut api, it| async move { api.set_schedule(it).await }).await?;
        for warning in &reply.warnings {
            tracing::warn!("{warning}");
        }
        Ok(reply.schedule.unwrap_or_default().into())
    }

    /// The schedule with this name, if it exists.
    pub async fn get(&self, app: &str, name: &str) -> Result<Option<ScheduleInfo>, Error> {
        let request = v1::ListSchedulesRequest { app: app.to_owned(), name: named(name)?, ..Default::default() };
        self.pages(request).try_next().await
    }

    /// The schedules of an app that have all these labels, by name. The empty `app` stands for all. Pages are fetched on demand.
    pub fn list(&self, app: &str, labels: &[(&str, &str)]) -> Items<ScheduleInfo> {
        let labels = labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        self.pages(v1::ListSchedulesRequest { app: app.to_owned(), labels, limit: PAGE_SIZE, ..Default::default() })
    }

    /// Stops a schedule's ticks until it is resumed.
    pub async fn pause(&self, app: &str, name: &str) -> Result<(), Error> {
        self.control(v1::ScheduleAction::Pause, app, name).await.map(drop)
    }

    /// Ends a pause. The ticks that have passed meanwhile do not fire.
    pub async fn resume(&self, app: &str, name: &str) -> Result<(), Error> {
        self.control(v1::ScheduleAction::Resume, app, name).await.map(drop)
    }

    /// Starts a session now, even if the schedule is paused or its last session is unfinished.
    pub async fn trigger(&self, app: &str, name: &str) -> Result<Handle, Error> {
        let session = self.control(v1::ScheduleAction::Trigger, app, name).await?.sessions.pop().unwrap_or_default();
        Ok(Handle { router: Arc::clone(&self.router), id: session.id, created: true })
    }

    /// Deletes a schedule that a client has set, and returns whether it existed. Its sessions continue.
    pub async fn delete(&self, app: &str, name: &str) -> Result<bool, Error> {
        Ok(self.control(v1::ScheduleAction::Delete, app, name).await?.deleted)
    }

    async fn control(&self, action: v1::ScheduleAction, app: &str, name: &str) -> Result<v1::AppScheduleReply, Error> {
        let request = v1::AppScheduleRequest {
            request_id: request_id(),
            app: app.to_owned(),
            schedule: named(name)?,
            action: action.into(),
            ..Default::default()
        };
        Attempts::new(&self.router).call(&request, |mut api, it| async move { api.control_schedule(it).await }).await
    }

    fn pages(&self, request: v1::ListSchedulesRequest) -> Items<ScheduleInfo> {
        let router = Arc::clone(&self.router);
        let pages = stream::try_unfold(Some(request), move |request| {
            let attempts = Attempts::new(&router);
            async move {
                let Some(request) = request else { return Ok::<_, Error>(None) };
                let page = attempts.call(&request, |mut api, it| async move { api.list_schedules(it).await }).await?;
                let page_token = Some(page.next_page_token).filter(|token| !token.is_empty());
                let next = page_token.map(|page_token| v1::ListSchedulesRequest { page_token, ..request });
                Ok(Some((stream::iter(page.schedules).map(|it| Ok::<_, Error>(ScheduleInfo::from(it))), next)))
            }
        });
        pages.try_flatten().boxed()
    }
}

/// To the cluster, no name means any schedule, or the app's only one.
fn named(name: &str) -> Result<String, Error> {
    if name.is_empty() { Err(Error::new(ErrorKind::Invalid, "a schedule needs a name")) } else { Ok(name.to_owned()) }
}
