//! Looks up an app's schedules, and presents them in one form whether the app's code or a client defines them.

use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::reply::Refusal;
use rekindle_model::revision::schedules::{ClientSchedule, ScheduleRow};
use rekindle_model::revision::{Schedule, unknown_app};
use rekindle_model::session::SessionHead;
use rekindle_model::session::lifecycle::Phase;

use super::Apps;

/// A row of an app's table with its definition.
#[derive(Clone, Copy)]
pub struct ScheduleRef<'a> {
    pub app: &'a str,
    /// Empty for the app's own protocol.
    pub workflow: &'a str,
    pub schedule: &'a Schedule,
    pub row: &'a ScheduleRow,
}

impl<'a> ScheduleRef<'a> {
    pub fn client(&self) -> Option<&'a ClientSchedule> {
        self.row.client.as_deref()
    }

    /// The part of its sessions' ids that identifies it.
    pub fn series(&self) -> &'a str {
        self.row.series.as_deref().unwrap_or(&self.schedule.name)
    }

    /// The unfinished session because of which it skips its ticks, unless that may well finish before the next one.
    pub fn blocker(&self, apps: &'a Apps) -> Option<&'a SessionHead> {
        let previous = self.row.session.filter(|_| !self.row.is_paused() && !self.schedule.overlap);
        let session = apps.session(previous?)?;
        (session.lifecycle.phase == Phase::Paused || session.lifecycle.started < self.row.at).then_some(session)
    }
}

impl Apps {
    pub fn schedule(&self, app: &str, name: &str) -> Option<ScheduleRef<'_>> {
        let spec = &self.latest(app)?.1.spec;
        let row = self.app(app)?.schedules.get(name)?;
        if let Some(client) = &row.client {
            return Some(ScheduleRef { app: &spec.app, workflow: &client.workflow, schedule: &client.schedule, row });
        }
        let schedule = spec.schedules.iter().find(|schedule| schedule.name == name)?;
        Some(ScheduleRef { app: &spec.app, workflow: spec.workflow_of(schedule), schedule, row })
    }

    /// Like [`Apps::schedule`], but the empty name stands for the only schedule of the app's code.
    pub fn find_schedule(&self, app: &str, name: &str) -> Result<ScheduleRef<'_>, Refusal> {
        if let Some(found) = self.schedule(app, name) {
            return Ok(found);
        }
        let (_, latest) = self.latest(app).ok_or_else(|| unknown_app(app))?;
        match latest.spec.schedule(name) {
            Ok(only) => self.schedule(app, &only.name).ok_or(Refusal::Stale),
            Err(_) if self.app(app).is_some_and(|it| it.schedules.client_rows() > 0) => {
                let problem = match name {
                    "" => format!("name a schedule of app `{app}`"),
                    name => format!("app `{app}` has no schedule `{}`", excerpt(name, limits::NAME_BYTES)),
                };
                Err(Refusal::Invalid(format!("{problem}\nhint: `rekindle schedule list {app}` shows its schedules")))
            }
            Err(refusal) => Err(refusal),
        }
    }
}
