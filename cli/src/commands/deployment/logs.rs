//! `rekindle session logs`: prints worker logs.

use std::process::ExitCode;

use anyhow::{Result, bail};
use rekindle_console::logs::{LogContent, LogEntry, LogQuery, Reader, Until};
use rekindle_console::terminal::output::{Output, Tone, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_console::views::log::LogRow;
use rekindle_statemachine::printable::printable;

use crate::args::{Global, SessionLogs};
use crate::commands::{block_on, client};

pub(crate) fn logs(asked: SessionLogs, global: &Global, output: &Output) -> Result<ExitCode> {
    let SessionLogs { session, role: roles, previous, follow, tail } = asked;
    block_on(async {
        let mut reader = Reader::open(client(global)?, &session, LogQuery { roles, previous, tail }).await?;
        let (generation, mut any) = (reader.generation(), false);
        let mut emit = |entry: &LogEntry| {
            any = true;
            output.line(row(&session, generation, entry, output)?)?;
            Ok(!output.is_closed())
        };
        if follow {
            reader.follow(Until::Ended, emit).await?;
            return Ok(ExitCode::SUCCESS);
        }
        while let Some(entry) = reader.next().await? {
            if !emit(&entry)? {
                return Ok(ExitCode::SUCCESS);
            }
        }
        let unheard: Vec<_> = reader.unheard().collect();
        if !any && !unheard.is_empty() {
            bail!("{}\nhint: `rekindle agent list` shows which agents are connected", unheard.join("; "));
        }
        let warning = output.paint_error(Tone::Change, "warning:");
        for what in &unheard {
            say(&format!("{warning} {what}"));
        }
        Ok(ExitCode::SUCCESS)
    })
}

fn row(session: &str, generation: u64, entry: &LogEntry, output: &Output) -> Result<String> {
    if output.is_text() {
        return Ok(text(entry));
    }
    Ok(serde_json::to_string(&LogRow::new(session, generation, entry))?)
}

/// Formats an entry as the agent of `run` does.
pub(crate) fn text(entry: &LogEntry) -> String {
    let role = shown(&entry.role);
    match &entry.content {
        LogContent::Line(line) => format!("{role}: {}", printable(&line.text)),
        LogContent::Missing(1) => format!("{role}: … 1 line is not kept"),
        LogContent::Missing(count) => format!("{role}: … {count} lines are not kept"),
    }
}
