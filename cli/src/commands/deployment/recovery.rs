//! `rekindle recovery …` for the sessions of deployment files.

use std::process::ExitCode;

use anyhow::{Context, Result};
use rekindle_console::recovery_cost::{self, Cost};
use rekindle_console::terminal::output::{Output, tabulate};
use rekindle_console::watch::{self, RecoverySummary};
use rekindle_proto::convert::closed::WireEnum;
use rekindle_proto::v1;
use rekindle_statemachine::recovery::Stage;
use serde::Serialize;

use crate::args::{Global, Recovery};
use crate::commands::{block_on, client};

pub(crate) fn run(
    recovery: &Recovery,
    id: &str,
    number: Option<u32>,
    global: &Global,
    output: &Output,
) -> Result<ExitCode> {
    let session = block_on(async { Ok(client(global)?.get_session(id, false).await?) })?;
    let numbered = |number: u32| {
        let (found, count) = (session.recoveries.iter().find(|it| it.number == number), session.recoveries.len());
        found.with_context(|| format!("session `{id}` has no recovery {number}; it has {count}"))
    };
    match (recovery, number) {
        (_, None) => list(&session.recoveries, output)?,
        (Recovery::Explain { .. }, Some(number)) => explain(numbered(number)?, &session, output)?,
        (_, Some(number)) => show(numbered(number)?, output)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn show(recovery: &v1::Recovery, output: &Output) -> Result<()> {
    let text = watch::recovery_text(recovery, output)?;
    output.value(&RecoverySummary::new(recovery)?, |_| text)
}

fn list(recoveries: &[v1::Recovery], output: &Output) -> Result<()> {
    #[derive(Serialize)]
    struct List {
        recoveries: Vec<RecoverySummary>,
    }
    let list = List { recoveries: recoveries.iter().map(RecoverySummary::new).collect::<Result<_, _>>()? };
    let stages: Vec<_> =
        recoveries.iter().map(|recovery| Stage::from_wire(recovery.stage)).collect::<Result<_, _>>()?;
    output.value(&list, |_| {
        if recoveries.is_empty() {
            return "no recoveries".to_owned();
        }
        let rows = recoveries.iter().zip(&stages).map(|(recovery, stage)| {
            let names = |restarted| {
                let lines = recovery.line.iter().filter(|line| line.restarted == restarted);
                lines.map(|line| line.role.as_str()).collect::<Vec<_>>().join(",")
            };
            let failed: Vec<_> = recovery.failed.iter().map(|failed| failed.role.as_str()).collect();
            let took = took_ms(recovery);
            vec![
                recovery.number.to_string(),
                stage.word().to_owned(),
                failed.join(","),
                names(true),
                names(false),
                took.map_or_else(String::new, |ms| format!("{ms} ms")),
            ]
        });
        tabulate(&["NUMBER", "PHASE", "FAILED", "RESTARTED", "UNAFFECTED", "CRASH TO RESUMED"], rows)
    })
}

/// The time from the crash until all roles resumed.
fn took_ms(recovery: &v1::Recovery) -> Option<u64> {
    recovery.resumed_ms.zip(recovery.detected_ms).map(|(end, start)| end.saturating_sub(start))
}

fn explain(recovery: &v1::Recovery, session: &v1::Session, output: &Output) -> Result<()> {
    #[derive(Serialize)]
    struct Explained<'a> {
        number: u32,
        reasons: Vec<Line<'a>>,
        /// The time from the crash until all roles resumed.
        took_ms: Option<u64>,
        /// The cost of this recovery, and what fixed strategies such as all-for-one would have cost.
        strategies: Vec<Cost>,
    }
    #[derive(Serialize)]
    struct Line<'a> {
        role: &'a str,
        restarted: bool,
        to: Option<u64>,
        state: &'a str,
        because: &'a str,
    }
    let lines = recovery.line.iter().map(|line| Line {
        role: &line.role,
        restarted: line.restarted,
        to: line.position,
        state: &line.state,
        because: &line.because,
    });
    let (took_ms, strategies) = (took_ms(recovery), recovery_cost::costs(recovery, session));
    let explained = Explained { number: recovery.number, reasons: lines.collect(), took_ms, strategies };
    output.value(&explained, |explained| {
        if explained.reasons.is_empty() {
            return format!("recovery {} is not decided yet", explained.number);
        }
        let (roles, costs) =
            (watch::recovery_lines(recovery, output), recovery_cost::text(&explained.strategies, took_ms));
        if costs.is_empty() { roles } else { format!("{}\n\n{costs}", roles.trim_end()) }
    })
}
