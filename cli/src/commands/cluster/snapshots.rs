//! `rekindle cluster snapshot …`

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result, anyhow};
use rekindle_client::terminal::output::{Output, shell_word};
use rekindle_files::Draft;
use rekindle_node::backup::{self, Contents, Restored};
use rekindle_proto::client::normalise;
use serde::Serialize;
use tokio::time::timeout;

use crate::args::{Global, SnapshotCommand};
use crate::commands::{block_on, client};

pub(super) fn run(command: &SnapshotCommand, global: &Global, output: &Output) -> Result<ExitCode> {
    match command {
        SnapshotCommand::Save { file } => save(file, global, output),
        SnapshotCommand::Verify { file } => {
            say(file, backup::verify(file)?, output)?;
            Ok(ExitCode::SUCCESS)
        }
        SnapshotCommand::Restore { file, data_dir, at, cluster } => {
            restore(file, data_dir, at, cluster.as_deref(), output)
        }
    }
}

#[derive(Serialize)]
struct Saved<'a> {
    file: &'a Path,
    #[serde(flatten)]
    contents: Contents,
}

fn say(file: &Path, contents: Contents, output: &Output) -> Result<()> {
    output.value(&Saved { file, contents }, |saved| {
        let Contents { cluster, index, sessions, protocols, release, .. } = &saved.contents;
        format!(
            "{} is whole: cluster `{cluster}` up to entry {index}, with {sessions} sessions that go on and {protocols} protocols, \
             written by version {release}",
            file.display()
        )
    })
}

fn save(file: &Path, global: &Global, output: &Output) -> Result<ExitCode> {
    let unwritten = || format!("cannot write {}", file.display());
    let mut draft = Draft::begin(file).with_context(unwritten)?;
    block_on(async {
        let mut pieces = client(global)?.save_cluster().await?;
        loop {
            let next = timeout(global.timeout, pieces.message()).await;
            let next = next.context("the cluster sends no more\nhint: a large state takes a longer --timeout")?;
            let next = next.map_err(|status| anyhow!("the cluster sends no more: {}", status.message()));
            let Some(piece) = next? else { return Ok(()) };
            draft.write_all(&piece.data).with_context(unwritten)?;
        }
    })?;
    let contents = backup::verify(draft.path())?;
    draft.finish().with_context(unwritten)?;
    say(file, contents, output)?;
    Ok(ExitCode::SUCCESS)
}

fn restore(file: &Path, folder: &Path, at: &str, cluster: Option<&str>, output: &Output) -> Result<ExitCode> {
    let endpoint = normalise(at)?;
    let restored = backup::restore(file, folder, &endpoint, cluster)?;
    output.value(&restored, |restored| how_it_begins(restored, folder, &endpoint))?;
    Ok(ExitCode::SUCCESS)
}

fn how_it_begins(restored: &Restored, folder: &Path, endpoint: &str) -> String {
    let Restored { node, cluster, identity, from } = restored;
    let name = if cluster == "rekindle" { String::new() } else { format!(" --cluster {cluster}") };
    let folder = shell_word(folder);
    let mut text = format!(
        "{folder} is that of node {node}, which begins a new cluster `{cluster}` with {} sessions that go on. Start it:\n  \
         rekindle node start --id {node} --peers {node}={endpoint}{name} --data-dir {folder}\n\
         then others, with empty folders:\n  rekindle node start --join {endpoint} --listen HOST:PORT --data-dir FOLDER\n\
         and local supervisors, with empty folders too. No node and no local supervisor of the old cluster may run any more\n",
        from.sessions
    );
    if from.sessions_with_blobs > 0 {
        let old = if from.identity.is_empty() { "unnamed" } else { &from.identity };
        let _ = writeln!(
            text,
            "{} sessions have checkpoints in a blob store: first copy what is below {old}/ there to {identity}/",
            from.sessions_with_blobs
        );
    }
    text
}
