//! The layouts of schedules, and of the record of an app, which has their table.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::extension::{Head, is_set, layout};
use crate::command::{Command, ScheduleAction};
use crate::encoding::is_default;
use crate::revision::schedules::{ClientSchedule, ScheduleRow, SkippedTicks};
use crate::revision::{App, Schedule};
use crate::shared::Shared;

layout! {
    Schedule: name, cron, timezone, input, overlap;
    extension: max_late_ms;
}

/// The fields that a row has gained at feature level 12.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct RowExtension {
    #[serde(skip_serializing_if = "is_default")]
    skipped: SkippedTicks,
    #[serde(skip_serializing_if = "is_default")]
    client: Option<Shared<ClientSchedule>>,
    #[serde(skip_serializing_if = "is_default")]
    is_paused_by_restore: bool,
}

/// A row's series is the extension of its name, and has the [`RowExtension`] as its own. The empty series stands for none.
impl Serialize for App {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let App { latest, deployed, max_concurrent, schedules } = self;
        let rows = schedules.rows_from("").map(|(name, row)| {
            let ScheduleRow { at, session, series, skipped, client, is_paused_by_restore } = row;
            let extension =
                RowExtension { skipped: *skipped, client: client.clone(), is_paused_by_restore: *is_paused_by_restore };
            let extension = Some(extension).filter(is_set);
            let is_extended = series.is_some() || extension.is_some();
            let series = is_extended.then(|| Head(series.as_deref().unwrap_or_default(), extension));
            (Head(name.as_str(), series), at, session)
        });
        (latest, deployed, max_concurrent, rows.collect::<Vec<_>>()).serialize(to)
    }
}

type StoredName = Head<String, Head<String, RowExtension>>;

impl<'de> Deserialize<'de> for App {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let (latest, deployed, max_concurrent, rows) = <(_, _, _, Vec<(StoredName, _, _)>)>::deserialize(from)?;
        let rows = rows.into_iter().map(|(Head(name, series), at, session)| {
            let Head(series, extension) = series.unwrap_or(Head(String::new(), None));
            let RowExtension { skipped, client, is_paused_by_restore } = extension.unwrap_or_default();
            let series = Some(series).filter(is_set);
            (name, ScheduleRow { at, session, series, skipped, client, is_paused_by_restore })
        });
        Ok(App { latest, deployed, max_concurrent, schedules: rows.collect() })
    }
}

impl Command {
    pub(super) fn uses_client_schedules(&self) -> bool {
        match self {
            Command::Deploy(spec) => spec.schedules.iter().any(Schedule::is_extended),
            Command::Start(start) => start.scheduled_at.is_some(),
            Command::Restore(restore) => restore.saved.scheduled_at.is_some(),
            Command::Schedule(control) => !matches!(
                control.action,
                ScheduleAction::Pause | ScheduleAction::Resume | ScheduleAction::Start { at: None, .. }
            ),
            _ => false,
        }
    }
}
