//! Prints the outputs and the JSON summary of `rekindle run` for a deployment file. Its roles return nothing, so their outputs take the
//! place of the result.

use std::collections::BTreeMap;

use anyhow::Result;
use rekindle_console::apps::millis;
use rekindle_console::sessions::views;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_local::tracker::Tracker;
use rekindle_proto::v1;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::commands::session::Keyed;
use crate::commands::text;

/// How much a role has done, and how long that took. `protocol analyze --weights` reads it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Done {
    pub(crate) events: u64,
    pub(crate) after_ms: u64,
}

#[derive(Serialize)]
struct Emitted {
    role: String,
    number: u64,
    data: Box<RawValue>,
}

/// The outputs that wait for the JSON summary. Text is printed at once.
#[derive(Default)]
pub(super) struct Outputs(Vec<Emitted>);

impl Outputs {
    pub(super) fn add(&mut self, role: &str, item: &v1::AppOutput, output: &Output) -> Result<()> {
        if output.is_text() {
            return Ok(output.line(format!("{}: {}", shown(role), text::value(item.payload.as_ref())))?);
        }
        let data = serde_json::from_slice(&item.payload.clone().unwrap_or_default().data).unwrap_or_default();
        self.0.push(Emitted { role: role.to_owned(), number: item.number, data });
        Ok(())
    }

    pub(super) fn summarize(self, session: &v1::AppSession, tracker: &Tracker, output: &Output) -> Result<()> {
        #[derive(Serialize)]
        struct Summary<'a> {
            #[serde(flatten)]
            session: views::Session<'a>,
            /// Empty unless the session has completed.
            done: BTreeMap<String, Done>,
            outputs: Vec<Emitted>,
        }
        if output.is_text() {
            if session.status() == v1::AppStatus::Completed {
                say(&format!("session {} completed", shown(&session.id)));
            }
            return Ok(());
        }
        let trails = std::mem::take(&mut tracker.progress().trails);
        let roles = session.roles.iter().filter(|_| session.status() == v1::AppStatus::Completed);
        let done = roles.map(|role| {
            let trail = trails.get(&role.name).cloned().unwrap_or_default();
            (role.name.clone(), Done { events: trail.events, after_ms: millis(trail.elapsed) })
        });
        let summary = Summary { session: views::Session::of(session), done: done.collect(), outputs: self.0 };
        output.value(&Keyed::concluded(session, summary), |_| String::new())
    }
}
