//! Implements `rekindle cluster level`, which raises the cluster's feature level, or shows it with the reasons why it cannot rise yet.

use anyhow::Result;
use rekindle_console::terminal::output::Output;
use rekindle_proto::v1;
use serde::Serialize;

use crate::args::Global;
use crate::commands::{block_on, client};

#[derive(Serialize)]
struct Level {
    /// The cluster's current feature level.
    level: u32,
    /// The reasons why the level cannot be raised yet.
    waits_for: Vec<String>,
}

pub(super) fn run(raise: bool, global: &Global, output: &Output) -> Result<()> {
    let level = block_on(async {
        let client = client(global)?;
        if raise {
            return Ok(Level { level: client.raise_level().await?, waits_for: Vec::new() });
        }
        let status = client.get_status(v1::GetStatusRequest::default()).await?;
        Ok(Level { level: status.level, waits_for: status.level_waits_for })
    })?;
    output.value(&level, |Level { level, waits_for }| {
        let reasons: String = waits_for.iter().map(|reason| format!("  {reason}\n")).collect();
        format!("the cluster is at feature level {level}\n{reasons}")
    })
}
