//! Implements the `rekindle recovery` subcommands, which list, show and explain the recoveries of a session.

use std::process::ExitCode;

use anyhow::{Context, Result};
use rekindle_console::sessions::rollbacks;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_proto::v1;
use serde_json::{Value, json};

use crate::args::{Global, Recovery};
use crate::commands::{block_on, changes, client, text};

pub(crate) fn run(recovery: &Recovery, global: &Global, output: &Output) -> Result<ExitCode> {
    match recovery {
        Recovery::Watch(many) => return changes::watch(many, changes::is_recovery, global, output),
        Recovery::List { session } => show(session, None, global, output)?,
        Recovery::Show { session, number } | Recovery::Explain { session, number } => {
            show(session, Some(*number), global, output)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints all recoveries of a session, or the one with this number. Numbers count from 1 within those that the session keeps.
fn show(id: &str, number: Option<u32>, global: &Global, output: &Output) -> Result<()> {
    let session = block_on(async { Ok(client(global)?.get_app_session(id).await?) })?;
    let numbered: Vec<(u32, &v1::AppRecovery)> = (1..).zip(&session.recoveries).collect();
    let Some(number) = number else {
        let lines: Vec<String> = numbered.iter().map(line).collect();
        let list = json!({"recoveries": numbered.iter().map(value).collect::<Vec<_>>()});
        return output.value(&list, |_| if lines.is_empty() { "no recoveries".to_owned() } else { lines.join("\n") });
    };
    let missing = || format!("session `{}` has no recovery {number}; it has {}", shown(id), numbered.len());
    let found = numbered.iter().find(|(its, _)| *its == number).with_context(missing)?;
    let rollback = session.rollbacks.iter().rfind(|rollback| rollback.time_ms == found.1.time_ms);
    let mut explained = value(found);
    explained["rollback"] = rollback.map(rollbacks::json).into();
    let lines = rollback.map_or_default(rollbacks::lines);
    output.value(&explained, |_| [vec![line(found)], lines].concat().join("\n  "))
}

fn line((number, recovery): &(u32, &v1::AppRecovery)) -> String {
    format!("{number}  {}  {}", text::time(recovery.time_ms), text::recovery(recovery))
}

fn value((number, recovery): &(u32, &v1::AppRecovery)) -> Value {
    let v1::AppRecovery { time_ms, cause, restarted, unaffected } = recovery;
    json!({"number": number, "time_ms": time_ms, "cause": cause, "restarted": restarted, "unaffected": unaffected})
}
