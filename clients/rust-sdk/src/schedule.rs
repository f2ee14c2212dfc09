//! Defines `Schedule`, with which an app declares sessions that the cluster starts by the clock.

use std::collections::HashMap;
use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};

use crate::error::{Error, ErrorKind};
use crate::payload::{Encode, Payload, milliseconds};

/// A schedule for [`App::schedule`](crate::App::schedule) or [`Schedules::set`](crate::client::Schedules::set).
#[derive(Clone, Debug)]
#[must_use]
pub struct Schedule {
    pub(crate) cron: String,
    pub(crate) name: Option<String>,
    pub(crate) timezone: String,
    pub(crate) input: Result<Payload, Error>,
    pub(crate) allows_overlap: bool,
    pub(crate) max_late_ms: Option<u64>,
    pub(crate) labels: HashMap<String, String>,
    pub(crate) key: String,
}

impl Schedule {
    /// `cron` has five fields, or six with seconds first.
    pub fn new(cron: &str) -> Self {
        Schedule {
            cron: cron.to_owned(),
            name: None,
            timezone: "UTC".to_owned(),
            input: Ok(Payload::default()),
            allows_overlap: false,
            max_late_ms: None,
            labels: HashMap::new(),
            key: String::new(),
        }
    }

    /// Identifies a schedule of the code across revisions. Default: its position.
    pub fn name(self, name: &str) -> Self {
        Schedule { name: Some(name.to_owned()), ..self }
    }

    /// An IANA name, such as `Europe/Berlin`. Default: UTC.
    pub fn timezone(self, timezone: &str) -> Self {
        Schedule { timezone: timezone.to_owned(), ..self }
    }

    /// The input of the sessions.
    pub fn input(self, input: &impl Serialize) -> Self {
        Schedule { input: input.encode(), ..self }
    }

    /// Starts a session even if the previous one has not finished. By default that tick is skipped.
    pub fn allow_overlap(self) -> Self {
        Schedule { allows_overlap: true, ..self }
    }

    /// Skips a tick that has not begun to run within this time, which is at least 1 s. A queued session then ends as timed out.
    pub fn max_late(self, lateness: Duration) -> Self {
        Schedule { max_late_ms: Some(milliseconds(lateness)), ..self }
    }

    /// Adds a label to a client's schedule and its sessions. An erasure deletes the schedules that have its labels.
    pub fn label(mut self, name: &str, value: &str) -> Self {
        self.labels.insert(name.to_owned(), value.to_owned());
        self
    }

    /// The key of the sessions of a client's schedule.
    pub fn key(self, key: &str) -> Self {
        Schedule { key: key.to_owned(), ..self }
    }

    pub(crate) fn into_manifest(self, position: usize) -> Result<Value, Error> {
        let Schedule { cron, name, timezone, input, allows_overlap, max_late_ms, labels, key } = self;
        let name = name.unwrap_or_else(|| format!("schedule-{position}"));
        if !(labels.is_empty() && key.is_empty()) {
            let message = format!("schedule `{name}`: only a schedule that a client sets can have labels or a key");
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        let overlap = if allows_overlap { "allow" } else { "skip" };
        let input = input.and_then(|payload| payload.decode::<Value>());
        let input = input.map_err(|error| error.context(format_args!("the input of schedule `{name}`")))?;
        let mut schedule = json!({"name": name, "cron": cron, "timezone": timezone, "overlap": overlap});
        if !input.is_null() {
            schedule["input"] = input;
        }
        if let Some(ms) = max_late_ms {
            schedule["max_late_ms"] = ms.into();
        }
        Ok(schedule)
    }
}
