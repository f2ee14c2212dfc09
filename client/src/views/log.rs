//! One line of a worker log.

use serde::Serialize;

use crate::logs::{Said, Words};

/// Words of one process in JSON.
#[derive(Serialize)]
pub struct LogRow<'a> {
    session: &'a str,
    generation: u64,
    role: &'a str,
    incarnation: u64,
    agent: &'a str,
    #[serde(flatten)]
    words: RowWords<'a>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum RowWords<'a> {
    Line { line: u64, at_ms: u64, text: &'a str },
    Missing { missing: u64 },
}

impl<'a> LogRow<'a> {
    pub fn new(session: &'a str, generation: u64, said: &'a Said) -> Self {
        let Said { role, incarnation, agent, words } = said;
        let words = match words {
            Words::Line(line) => RowWords::Line { line: line.number, at_ms: line.at_ms, text: &line.text },
            Words::Missing(missing) => RowWords::Missing { missing: *missing },
        };
        LogRow { session, generation, role, incarnation: *incarnation, agent, words }
    }
}
