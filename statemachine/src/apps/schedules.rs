//! Client operations on a schedule: pause it, resume it, and start a session manually.

use serde::{Deserialize, Serialize};

use super::command::{AppReply, Refusal};
use super::revision::{LastTick, RevisionSpec, Schedule, unknown_app};
use super::{ApplyContext, limits, scheduling};
use crate::ids::{EntryTime, Generation, SessionId};
use crate::printable::excerpt;

/// The time of a paused schedule's last tick. No tick is later, so none fires.
const PAUSED: EntryTime = EntryTime(u64::MAX);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleControl {
    pub app: String,
    pub schedule: String,
    pub action: ScheduleAction,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleAction {
    Pause,
    /// The ticks that have passed meanwhile do not fire.
    Resume,
    /// Starts a session now, even if the schedule is paused or an earlier session is unfinished.
    Start {
        id: SessionId,
        seed: [u8; 16],
        /// The `--apps` prefix of the client's token.
        apps: String,
    },
}

impl LastTick {
    pub fn is_paused(&self) -> bool {
        self.at == PAUSED
    }
}

impl RevisionSpec {
    /// The empty name stands for the app's only schedule.
    pub fn schedule(&self, name: &str) -> Result<&Schedule, Refusal> {
        let is_meant = |schedule: &&Schedule| schedule.name == name || (name.is_empty() && self.schedules.len() == 1);
        self.schedules.iter().find(is_meant).ok_or_else(|| {
            let known = self.schedules.iter().map(|it| it.name.as_str()).collect::<Vec<_>>().join(", ");
            let (app, name) = (&self.app, excerpt(name, limits::NAME_BYTES));
            Refusal::Invalid(match (known.is_empty(), name.is_empty()) {
                (true, _) => format!("app `{app}` has no schedule"),
                (_, true) => format!("app `{app}` has several schedules\nhint: name one of {known}"),
                _ => format!("app `{app}` has no schedule `{name}`; its schedules are {known}"),
            })
        })
    }
}

pub(super) fn control(context: &mut ApplyContext<'_>, control: &ScheduleControl) -> Result<AppReply, Refusal> {
    let (_, revision) = context.state.latest(&control.app).ok_or_else(|| unknown_app(&control.app))?;
    let schedule = revision.spec.schedule(&control.schedule)?;
    let (name, mut reply) = (schedule.name.clone(), AppReply::Done);
    if let ScheduleAction::Start { id, seed, apps } = &control.action {
        let mut start = scheduling::scheduled_start(&revision.spec, schedule, id, *seed);
        start.apps.clone_from(apps);
        reply = scheduling::start(context, &start)?;
    }
    let app = context.state.apps.get_mut(&control.app);
    let last = app.and_then(|app| app.ticks.get_mut(&name)).ok_or(Refusal::Stale)?;
    match control.action {
        ScheduleAction::Pause => last.at = PAUSED,
        ScheduleAction::Resume if last.is_paused() => last.at = context.now,
        // The next tick does not overlap with this session, unless the schedule allows that.
        ScheduleAction::Start { .. } if reply == (AppReply::Started { created: true }) => {
            last.session = Some(Generation(context.entry));
        }
        ScheduleAction::Resume | ScheduleAction::Start { .. } => {}
    }
    Ok(reply)
}
