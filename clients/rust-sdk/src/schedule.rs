//! Sessions that the cluster starts by the clock.

use serde::Serialize;
use serde_json::{Value, json};

use crate::error::Error;
use crate::payload::Encode;

/// A schedule for [`App::schedule`](crate::App::schedule).
#[derive(Clone, Debug)]
#[must_use]
pub struct Schedule {
    cron: String,
    name: Option<String>,
    timezone: String,
    input: Result<Value, Error>,
    overlap: &'static str,
}

impl Schedule {
    /// `cron` has five fields, or six with seconds first.
    pub fn new(cron: &str) -> Self {
        let (cron, timezone) = (cron.to_owned(), "UTC".to_owned());
        Schedule { cron, name: None, timezone, input: Ok(Value::Null), overlap: "skip" }
    }

    /// Identifies the schedule across revisions. Default: its position.
    pub fn name(self, name: &str) -> Self {
        Schedule { name: Some(name.to_owned()), ..self }
    }

    /// An IANA name, such as `Europe/Berlin`. Default: UTC.
    pub fn timezone(self, timezone: &str) -> Self {
        Schedule { timezone: timezone.to_owned(), ..self }
    }

    /// The input of the sessions.
    pub fn input(self, input: &impl Serialize) -> Self {
        Schedule { input: input.encode().and_then(|payload| payload.decode()), ..self }
    }

    /// Starts a session even if the previous one has not finished. By default that tick is skipped.
    pub fn allow_overlap(self) -> Self {
        Schedule { overlap: "allow", ..self }
    }

    pub(crate) fn into_manifest(self, position: usize) -> Result<Value, Error> {
        let Schedule { cron, name, timezone, input, overlap } = self;
        let name = name.unwrap_or_else(|| format!("schedule-{position}"));
        let input = input.map_err(|error| error.context(format_args!("the input of schedule `{name}`")))?;
        let mut schedule = json!({"name": name, "cron": cron, "timezone": timezone, "overlap": overlap});
        if !input.is_null() {
            schedule["input"] = input;
        }
        Ok(schedule)
    }
}
