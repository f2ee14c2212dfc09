//! Implements `rekindle cluster snapshot save`, `verify` and `restore`, for backups of the cluster's state and its large checkpoints.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use rekindle_console::terminal::output::{Output, shell_word};
use rekindle_console::terminal::stderr_log;
use rekindle_files::AtomicFile;
use rekindle_model::session::provenance::{PAUSED_BY_RESTORE_LABEL, RESTORED_LABEL};
use rekindle_net::backoff::Backoff;
use rekindle_net::encryption::FileWriter;
use rekindle_node::backup::{self, Contents, Restoration, Restored, StoredBlob};
use rekindle_proto::v1;
use rekindle_rpc::{Client, normalise};
use serde::Serialize;
use tokio::time::timeout;

use super::checkpoints::{self, Missing, Stores};
use crate::args::{Global, SnapshotCommand};
use crate::commands::{block_on, client};

/// A backup is retried because an agent of an earlier release ignores holds, and may delete a checkpoint before it is copied.
const ATTEMPTS: u32 = 3;
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// The consequences of continuing from an earlier state.
pub(super) const LOSSES: &str = "Whatever the cluster committed later is lost:\n  \
    * sessions that started later are unknown, and their ids can run again; signals, cancellations and deployments are undone\n  \
    * once you resume a session, the steps that it ran later run again, even those that are not idempotent; output and incarnation numbers are reused\n  \
    * tokens that were revoked later are valid again: check `rekindle cluster token list`\n  \
    * sessions that were erased later are readable again: run `rekindle session erase --from RECEIPT`";

pub(super) fn run(command: &SnapshotCommand, global: &Global, output: &Output) -> Result<()> {
    match command {
        SnapshotCommand::Save { file, blobs, allow_incomplete } => {
            let (contents, missing) = block_on(save(file, blobs, *allow_incomplete, global))?;
            report(file, &contents, missing, output)
        }
        SnapshotCommand::Verify { file } => {
            let contents = backup::verify(file)?;
            let missing = contents.blobs.len() - checkpoints::verify(file, &contents)?.len();
            report(file, &contents, missing, output)
        }
        SnapshotCommand::Restore { file, data_dir, at, blobs, cluster } => {
            let endpoint = normalise(at)?;
            let mut restoration = Restoration::prepare(file, data_dir, cluster.as_deref())?;
            restoration.pause()?;
            // Restore the checkpoints before the state, so that the command can be retried after a failure.
            let (stores, missing) = block_on(restore_checkpoints(file, restoration.cluster(), blobs.as_deref()))?;
            let restored = restoration.write(&endpoint)?;
            stderr_log::say(&format!("warning: the backup is from {}. {LOSSES}", restored.from.saved_at()));
            let notes = about_checkpoints(&restored, &stores, missing);
            output.value(&restored, |restored| start_hint(restored, data_dir, &endpoint, global) + &notes)
        }
    }
}

#[derive(Serialize)]
struct Saved<'a> {
    file: &'a Path,
    #[serde(flatten)]
    contents: &'a Contents,
    /// Large checkpoints that the file contains.
    checkpoints: usize,
    /// Checkpoints that the state refers to but the file does not contain.
    missing_checkpoints: usize,
}

fn report(file: &Path, contents: &Contents, missing: usize, output: &Output) -> Result<()> {
    let checkpoints = contents.blobs.len() - missing;
    output.value(&Saved { file, contents, checkpoints, missing_checkpoints: missing }, |_| {
        let Contents { cluster, index, sessions, protocols, release, .. } = contents;
        let saved_at = contents.saved_at();
        let state = if missing == 0 { "is intact".to_owned() } else { format!("lacks {missing} large checkpoints, and is otherwise intact") };
        format!(
            "{} {state}: cluster `{cluster}` up to entry {index}, as of {saved_at}, with {sessions} unfinished sessions, {protocols} protocols and \
             {checkpoints} large checkpoints, written by version {release}",
            file.display()
        )
    })
}

/// Returns what was saved, and how many checkpoints are missing.
async fn save(file: &Path, blobs: &[String], allow_incomplete: bool, global: &Global) -> Result<(Contents, usize)> {
    let client = client(global)?;
    // Without large checkpoints no store is contacted. With them, the state is read again once the stores are held.
    let mut draft = begin(file)?;
    let contents = download(&client, &mut draft, file, global).await?;
    if contents.blobs.is_empty() {
        draft.into_inner().finish().with_context(|| write_error(file))?;
        return Ok((contents, 0));
    }
    drop(draft);
    let directory = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut urls: BTreeSet<String> = blobs.iter().cloned().collect();
    let (mut attempt, mut backoff) = (1, Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF));
    loop {
        let mut draft = begin(file)?;
        if blobs.is_empty() {
            let agents = client.get_status(v1::GetStatusRequest::default()).await?.agents;
            urls.extend(agents.into_iter().map(|agent| agent.blobs).filter(|url| !url.is_empty()));
        }
        let stores = Stores::open(urls.clone());
        let copy = async {
            let contents = download(&client, &mut draft, file, global).await?;
            let missing = stores.append(&contents, &mut draft, directory).await.with_context(|| write_error(file))?;
            anyhow::Ok((contents, missing))
        };
        let (contents, missing) = stores.while_held(copy).await?;
        if !missing.is_empty() && attempt < ATTEMPTS {
            attempt += 1;
            // After an election, agents need a moment to report their stores to the new leader.
            tokio::time::sleep(backoff.next_wait()).await;
            continue;
        }
        // A checkpoint that the running cluster has lost too must not prevent every backup.
        if let Some(Missing { message, .. }) = missing.iter().find(|missing| !missing.is_gone && !allow_incomplete) {
            bail!(
                "{message}\nhint: run this command on a host that can read the blob store, or name the store with --blobs URL; \
                 --allow-incomplete saves everything else"
            );
        }
        for Missing { message, .. } in &missing {
            stderr_log::say(&format!("warning: {message}"));
        }
        draft.into_inner().finish().with_context(|| write_error(file))?;
        return Ok((contents, missing.len()));
    }
}

fn begin(file: &Path) -> Result<FileWriter<AtomicFile>> {
    AtomicFile::begin_output(file).and_then(FileWriter::new).with_context(|| write_error(file))
}

async fn download(
    client: &Client,
    draft: &mut FileWriter<AtomicFile>,
    file: &Path,
    global: &Global,
) -> Result<Contents> {
    let mut pieces = client.save_cluster().await?;
    loop {
        let next = timeout(global.timeout, pieces.message()).await;
        let next =
            next.context("the download of the snapshot timed out\nhint: a large state needs a longer --timeout")?;
        let next = next.map_err(|status| anyhow!("the download of the snapshot failed: {}", status.message()));
        let Some(piece) = next? else { break };
        draft.write_all(&piece.data).with_context(|| write_error(file))?;
    }
    Ok(backup::verify(draft.inner().path())?)
}

fn write_error(file: &Path) -> String {
    format!("cannot write {}", file.display())
}

/// Returns the stores that were written to, and how many checkpoints the file lacks.
pub(super) async fn restore_checkpoints(
    file: &Path,
    new: &Restored,
    blobs: Option<&str>,
) -> Result<(Vec<String>, usize)> {
    let included = checkpoints::verify(file, &new.from)?;
    let urls: BTreeSet<&str> = included.iter().map(|checkpoint| blobs.unwrap_or(&checkpoint.url)).collect();
    for url in &urls {
        let theirs: Vec<_> = included.iter().filter(|checkpoint| blobs.is_some() || checkpoint.url == *url).collect();
        checkpoints::restore(file, &theirs, new, url).await.with_context(|| {
            format!(
                "cannot write the checkpoints to {url}\nhint: name the blob store of the new agents with --blobs URL"
            )
        })?;
    }
    Ok((urls.into_iter().map(str::to_owned).collect(), new.from.blobs.len() - included.len()))
}

pub(super) fn about_checkpoints(restored: &Restored, stores: &[String], missing: usize) -> String {
    let mut text = String::new();
    for url in stores {
        let _ = writeln!(
            text,
            "Large checkpoints were written to {url}: start the agents with --blobs {}\n\
             If you discard this cluster, delete the directories there whose names begin with {}",
            shell_word(Path::new(url)),
            restored.identity
        );
    }
    let value_directories: BTreeSet<_> = (restored.from.blobs.iter())
        .filter_map(|blob| match blob {
            StoredBlob::Value(reference) => Some(format!("{}-apps/", reference.cluster)),
            StoredBlob::Checkpoint { .. } => None,
        })
        .collect();
    if missing > 0 && !value_directories.is_empty() {
        let _ = writeln!(
            text,
            "Large values or archived sessions of apps may be only in the old blob store: first copy {} and any keys/ to the new one, under the same name",
            Vec::from_iter(value_directories).join(" and ")
        );
    }
    if missing > 0 && restored.from.blobs.iter().any(|blob| matches!(blob, StoredBlob::Checkpoint { .. })) {
        let old = if restored.from.identity.is_empty() { "unnamed" } else { &restored.from.identity };
        let _ = writeln!(
            text,
            "{missing} checkpoints are only in the old blob store: first copy what is below {old}/ there to {}/",
            restored.identity
        );
    }
    text
}

/// The commands that list and resume what the restore has paused.
fn resume_hint(restored: &Restored) -> String {
    let label = format!(" --label {PAUSED_BY_RESTORE_LABEL}={}", restored.from.saved_at());
    let (listed, resumed) = if restored.has_deployments { (" --status paused", " --all") } else { (&*label, &*label) };
    let mut text = format!(
        "The sessions are paused, because they may have got further since. List them:\n  \
         rekindle session list{listed}\n\
         End those that have finished since, and resume the others:\n  rekindle session resume{resumed}"
    );
    if !restored.paused_schedules.is_empty() {
        text.push_str("\nThen resume the schedules:");
    }
    for (app, schedule) in &restored.paused_schedules {
        let app = shell_word(Path::new(app));
        let schedule = if schedule.is_empty() { "--restored".to_owned() } else { shell_word(Path::new(schedule)) };
        let _ = write!(text, "\n  rekindle schedule resume {app} {schedule}");
    }
    text
}

pub(super) fn start_hint(restored: &Restored, folder: &Path, endpoint: &str, global: &Global) -> String {
    let Restored { node, cluster, from, .. } = restored;
    let command = super::node_command::bootstrap(*node, endpoint, cluster, folder, global);
    let folder = shell_word(folder);
    let repeats = resume_hint(restored);
    format!(
        "{folder} is the data directory of node {node}, the first node of a new cluster `{cluster}` with {} \
         unfinished sessions. Start it:\n  {command}\n\
         then add further nodes, for which `rekindle cluster add` prints the commands,\n\
         and agents, also with empty data directories. All nodes and agents of the old cluster must be stopped\n{repeats}\n\
         `rekindle session list --label {RESTORED_LABEL}={}` lists the restored sessions of apps, also once they have finished\n",
        from.sessions,
        from.saved_at()
    )
}
