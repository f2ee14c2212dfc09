//! The table of an app's schedules, which its code or a client owns.
//!
//! A row of the code has only a state, because the app's latest revision defines it. A client's row also has its definition. Neither
//! owner overwrites the other's rows.
//!
//! No row stores its next tick. That depends on the leader's zone data, so the leader keeps the index by time, and follows the table
//! with [`ScheduleTable::changed_since`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Schedule;
use crate::encoding::is_default;
use crate::ids::{EntryTime, Generation};
use crate::shared::{Shared, SharedMap};

/// The time of a paused schedule's last tick. No tick is later, so none fires.
pub const PAUSED: EntryTime = EntryTime(u64::MAX);
/// The estimated memory of a client's row without its texts, and of one label.
const ROW_BYTES: usize = 512;
const LABEL_BYTES: usize = 64;

/// The rows by name. A clone shares them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScheduleTable {
    rows: SharedMap<String, ScheduleRow>,
    client_rows: usize,
    client_bytes: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScheduleRow {
    /// The time of the last tick, or at which the schedule got its times; see also [`ScheduleRow::is_paused`].
    pub at: EntryTime,
    pub session: Option<Generation>,
    /// Stands for the schedule in the ids of its sessions, if its name cannot, because that follows its position.
    pub series: Option<String>,
    /// Counted from feature level 12 on.
    pub skipped: SkippedTicks,
    /// `None` if the app's code declares it.
    pub client: Option<Shared<ClientSchedule>>,
    /// A client's row that had no pause before the cluster was restored.
    pub is_paused_by_restore: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SkippedTicks {
    /// They had not begun to run within `max_late`.
    pub late: u64,
    /// The previous session was unfinished.
    pub overlap: u64,
}

/// A schedule as a client has set it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientSchedule {
    pub schedule: Schedule,
    /// Empty for the app's own protocol.
    #[serde(default, skip_serializing_if = "is_default")]
    pub workflow: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub key: String,
    /// The `--apps` prefix of the client's token, which the schedule's sessions get.
    #[serde(default, skip_serializing_if = "is_default")]
    pub apps: String,
    /// Likewise for `--sessions`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub sessions: String,
}

impl ClientSchedule {
    /// An estimate of its row's memory.
    pub fn bytes(&self) -> usize {
        let Schedule { name, cron, timezone, input, .. } = &self.schedule;
        let texts = [name, cron, timezone, &self.workflow, &self.key, &self.apps, &self.sessions];
        let labels = self.labels.iter().map(|(name, value)| LABEL_BYTES + name.len() + value.len());
        ROW_BYTES + input.size() + texts.into_iter().map(String::len).chain(labels).sum::<usize>()
    }
}

impl ScheduleRow {
    pub fn since(at: EntryTime) -> Self {
        ScheduleRow { at, ..ScheduleRow::default() }
    }

    pub fn is_paused(&self) -> bool {
        self.at == PAUSED
    }

    /// Whether a client has set it with all these labels.
    pub fn has_labels(&self, labels: &BTreeMap<String, String>) -> bool {
        let own = |name: &String| self.client.as_ref()?.labels.get(name);
        labels.iter().all(|(name, value)| own(name) == Some(value))
    }
}

impl ScheduleTable {
    pub fn get(&self, name: &str) -> Option<&ScheduleRow> {
        self.rows.get(&name.to_owned())
    }

    /// The rows whose name is at least `first`, in order.
    pub fn rows_from(&self, first: &str) -> impl Iterator<Item = (&String, &ScheduleRow)> + use<'_> {
        self.rows.iter_from(&first.to_owned())
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// The number of rows that clients own.
    pub fn client_rows(&self) -> usize {
        self.client_rows
    }

    /// An estimate of their memory.
    pub fn client_bytes(&self) -> usize {
        self.client_bytes
    }

    /// The part of its sessions' ids that identifies a schedule.
    pub fn series<'a>(&'a self, name: &'a str) -> &'a str {
        self.get(name).and_then(|row| row.series.as_deref()).unwrap_or(name)
    }

    /// The names of the rows that were added, changed or removed since `earlier` was cloned. It does not visit the other rows.
    pub fn changed_since<'a>(&'a self, earlier: &'a ScheduleTable) -> impl Iterator<Item = &'a String> {
        self.rows.differing_keys(&earlier.rows)
    }

    pub fn is_of_client(&self, name: &str) -> bool {
        self.get(name).is_some_and(|row| row.client.is_some())
    }

    /// Changes a row's state, if it exists. Its definition has to stay.
    pub fn change(&mut self, name: &str, change: impl FnOnce(&mut ScheduleRow)) {
        if let Some(row) = self.rows.get_mut(&name.to_owned()) {
            change(row);
        }
    }

    pub fn insert(&mut self, name: String, row: ScheduleRow) {
        self.remove(&name);
        if let Some(client) = &row.client {
            self.client_rows += 1;
            self.client_bytes += client.bytes();
        }
        self.rows.insert(name, row);
    }

    pub fn remove(&mut self, name: &str) -> Option<ScheduleRow> {
        let row = self.rows.remove(&name.to_owned())?;
        if let Some(client) = &row.client {
            self.client_rows -= 1;
            self.client_bytes -= client.bytes();
        }
        Some(row)
    }
}

impl FromIterator<(String, ScheduleRow)> for ScheduleTable {
    fn from_iter<I: IntoIterator<Item = (String, ScheduleRow)>>(rows: I) -> Self {
        let mut table = ScheduleTable::default();
        for (name, row) in rows {
            table.insert(name, row);
        }
        table
    }
}
