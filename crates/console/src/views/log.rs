//! One line of a worker log.

use serde::Serialize;

use crate::logs::{LogContent, LogEntry};

/// A log entry as JSON.
#[derive(Serialize)]
pub struct LogRow<'a> {
    session: &'a str,
    generation: u64,
    role: &'a str,
    incarnation: u64,
    agent: &'a str,
    #[serde(flatten)]
    content: RowContent<'a>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum RowContent<'a> {
    Line { line: u64, at_ms: u64, text: &'a str },
    Missing { missing: u64 },
}

impl<'a> LogRow<'a> {
    pub fn new(session: &'a str, generation: u64, entry: &'a LogEntry) -> Self {
        let LogEntry { role, incarnation, agent, content } = entry;
        let content = match content {
            LogContent::Line(line) => RowContent::Line { line: line.number, at_ms: line.at_ms, text: &line.text },
            LogContent::Missing(missing) => RowContent::Missing { missing: *missing },
        };
        LogRow { session, generation, role, incarnation: *incarnation, agent, content }
    }
}
