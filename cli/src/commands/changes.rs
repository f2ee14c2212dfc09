//! Implements `session watch --all` and `recovery watch`, which print the events of many sessions in Raft log order.

use std::process::ExitCode;

use anyhow::{Context, Result};
use futures::StreamExt;
use rekindle_console::changes;
use rekindle_console::runtime::signalled;
use rekindle_console::terminal::output::Output;
use rekindle_console::terminal::stderr_log::say;
use rekindle_proto::v1::{self, AppEventKind};

use super::{Interrupts, block_on, client};
use crate::args::{Global, WatchFlags};

/// Prints the matching events until interrupted, or until standard output is closed.
pub(super) fn watch(
    many: &WatchFlags,
    is_wanted: fn(&v1::Change) -> bool,
    global: &Global,
    output: &Output,
) -> Result<ExitCode> {
    block_on(async {
        let mut interrupts = Interrupts::new()?;
        let prefix = many.prefix.as_deref().unwrap_or_default();
        let mut stream = Box::pin(client(global)?.watch_all_sessions(prefix, many.after));
        let mut told = None;
        while !output.is_closed() {
            let changes = tokio::select! {
                changes = stream.next() => changes.context("the watch has ended")??,
                signal = interrupts.next() => {
                    if let Some(revision) = told {
                        say(&format!("hint: --after {revision} resumes from here"));
                    }
                    return Ok(signalled(signal));
                }
            };
            if told.replace(changes.revision).is_none() {
                say(&format!("watching after revision {}", changes.revision));
            }
            for change in &changes.changes {
                if is_wanted(change)
                    && let Some(line) = changes::line(change, output)
                {
                    output.line(line)?;
                }
            }
        }
        Ok(ExitCode::SUCCESS)
    })
}

pub(super) fn is_recovery(change: &v1::Change) -> bool {
    let of_app = change.app_event.as_ref().map(v1::AppEvent::kind);
    matches!(of_app, Some(AppEventKind::Recovery | AppEventKind::Paused | AppEventKind::Continued))
}
