//! `rekindle session erase`

mod candidates;
mod family;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use rekindle_console::terminal::output::{Output, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_files::UserFile;
use rekindle_proto::v1;
use rekindle_rpc::Client;
use rekindle_statemachine::apps::provenance::SCHEDULE_LABEL;
use serde::{Deserialize, Serialize};

use self::family::Family;
use super::{deletion, list};
use crate::args::apps::SessionFilter;
use crate::args::erase::EraseArgs;
use crate::commands::apps::text;

const SESSIONS_PER_REQUEST: usize = 128;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const MAX_RECEIPT_BYTES: u64 = 1 << 30;
const ALWAYS_OUT_OF_REACH: [&str; 8] = [
    "backups, session snapshots and exports, and the clusters and sessions that were started from those",
    "blob stores that no agent has had since the cluster reached feature level 11",
    "other sessions' copies of the signals that they exchanged with these",
    "relatives whose only link is a deleted session with these labels, and those from before feature level 11 that have no link",
    "runs that were archived and then deleted or replaced, which stay in the blob store until their `keep` ends",
    "traces, the reasons in the audit log, the output of workers, and the sessions' ids",
    "the disks of removed nodes, snapshots of disks, and the blob store's older versions and directories of earlier clusters",
    "your own database, and whatever else the steps wrote to",
];
const ASSUMED_GONE: &str = "the blobs that the cluster could not check, which --assume-gone has declared to be gone";

#[derive(Default, Serialize, Deserialize)]
struct Receipt {
    sessions: BTreeSet<Erased>,
    dry_run: bool,
    /// Whether every node and the blob store have removed the values.
    confirmed: bool,
    confirmed_at: Option<String>,
    unconfirmed: Vec<String>,
    /// The related sessions that stay, each with the values that it has.
    copies: BTreeMap<String, String>,
    /// Those of them that may descend from the sessions, and are left for the operator to check.
    #[serde(default)]
    left: BTreeSet<String>,
    out_of_reach: BTreeSet<String>,
}

/// The start time tells a session from a later one with its id.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Erased {
    session: String,
    started_at_ms: u64,
}

pub(super) async fn run(client: &Client, args: &EraseArgs, output: &Output) -> Result<ExitCode> {
    let earlier = args.receipt.as_deref().filter(|file| file.exists()).map(Receipt::read).transpose()?;
    let confirmed_before: BTreeSet<String> =
        earlier.iter().filter(|it| it.confirmed).flat_map(|it| &it.sessions).map(|it| it.session.clone()).collect();
    let mut receipt =
        Receipt { dry_run: args.dry_run, confirmed: false, confirmed_at: None, ..earlier.unwrap_or_default() };
    let earlier = receipt.sessions.clone();
    let Family { levels, copies, unproven, left, .. } = select(client, args, &receipt).await?;
    let sessions: Vec<_> = levels.values().flatten().cloned().collect();
    refuse_unfinished(&sessions, args.from.is_some())?;
    deletion::warn_of_orphans(sessions.iter());
    if !unproven.is_empty() {
        let ids: Vec<&str> = unproven.keys().map(String::as_str).collect();
        say(&format!(
            "warning: not included, because the cluster has no record that they descend from these: {}",
            deletion::counted(&ids)
        ));
    }
    receipt.add(&sessions, copies);
    receipt.left = left;
    if !args.dry_run {
        // A tombstone has lost its labels, so a repeated command could not list it.
        receipt.write(args.receipt.as_deref())?;
        let mut foreign = BTreeSet::new();
        let mut request =
            v1::ConfirmErasureRequest { sweep_blobs: true, assume_gone: args.assume_gone, ..Default::default() };
        // Descendants go first, so that a repeated command still finds the rest through their ancestors.
        let batches = levels.values().rev().flat_map(|level| level.chunks(SESSIONS_PER_REQUEST));
        // A request without sessions makes the nodes remove the values of deleted ones.
        for batch in batches.chain(sessions.is_empty().then_some(&[][..])) {
            let batch = batch.iter().map(|it| v1::ErasedSession { id: it.id.clone(), started_ms: it.started_ms });
            let reply = client.erase_sessions(batch.collect()).await?;
            foreign.extend(reply.foreign_blobs);
            request.erased_at = request.erased_at.max(reply.erased_at);
            request.unrecorded.extend(reply.unrecorded);
        }
        // Adding to a confirmed receipt does not reopen its erasures.
        request
            .unrecorded
            .retain(|id| args.from.is_some() || args.sessions.contains(id) || !confirmed_before.contains(id));
        receipt.out_of_reach.extend(args.assume_gone.then(|| ASSUMED_GONE.to_owned()));
        let foreign = foreign
            .iter()
            .map(|path| format!("the earlier cluster's blob {path}: erase the session there too, or delete the blob"));
        receipt.out_of_reach.extend(foreign.clone());
        receipt.unconfirmed =
            await_confirmation(client, request, args.wait).await?.into_iter().chain(foreign).collect();
        receipt.confirmed = receipt.unconfirmed.is_empty();
        receipt.confirmed_at =
            receipt.confirmed.then(|| humantime::format_rfc3339_seconds(SystemTime::now()).to_string());
        receipt.write(args.receipt.as_deref())?;
    }
    output.value(&receipt, |it| it.text(&earlier))?;
    let is_complete = receipt.confirmed && receipt.left.is_empty();
    Ok(if is_complete || receipt.dry_run { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The sessions that the arguments name and those of the receipt that is continued, with their relatives.
async fn select(client: &Client, args: &EraseArgs, continued: &Receipt) -> Result<Family> {
    let mut ids: BTreeSet<String> = args.sessions.iter().cloned().collect();
    if !args.label.is_empty() {
        let filter = SessionFilter { label: args.label.clone(), ..SessionFilter::default() };
        ids.extend(list::matches(client, &filter, &[], u32::MAX).await?.apps.sessions.into_iter().map(|it| it.id));
        if ids.is_empty() {
            say("warning: no session has these labels: they are misspelt, or its sessions are erased or deleted");
        }
    }
    let restored = args.from.as_deref().map(Receipt::read).transpose()?.unwrap_or_default();
    let is_root = |it: &v1::AppSession| ids.contains(&it.id) || restored.lists(it) || continued.lists(it);
    let wanted = ids.iter().map(String::as_str).chain(restored.ids()).chain(continued.ids());
    let candidates = candidates::oldest_first(client, wanted.map(str::to_owned).collect()).await?;
    let family = Family::of(client, &candidates, is_root, &ids, &args.label).await?;
    for id in &args.sessions {
        let is_named =
            |its: &str| its.strip_prefix(id.as_str()).is_some_and(|it| it.is_empty() || it.starts_with([':', '@']));
        let is_its = |it: &v1::AppSession| {
            let ancestors = it.provenance.iter().flat_map(|it| &it.ancestors).map(|ancestor| ancestor.id.as_str());
            is_named(&it.id) || ancestors.chain(family::source(it)).any(is_named)
        };
        if !family.levels.values().flatten().any(is_its) && !family.unproven.values().any(|source| is_named(source)) {
            bail!(
                "nothing was erased, because no app has a session `{}` or a relative of it\n\
                 hint: if it was deleted, any erasure, also by a --label that matches nothing, removes its values from the nodes",
                shown(id)
            );
        }
    }
    Ok(family)
}

fn refuse_unfinished(sessions: &[v1::AppSession], is_restored: bool) -> Result<()> {
    let ids: Vec<&str> = sessions.iter().filter(|it| it.finished_ms == 0).map(|it| it.id.as_str()).collect();
    let hint = if is_restored {
        "they finished after the backup: end them with `rekindle session terminate`, which repeats and undoes no step"
    } else {
        "wait until they have finished, or end them with `rekindle session cancel` or `terminate`"
    };
    ensure!(
        ids.is_empty(),
        "nothing was erased, because {} may still need compensations\nhint: {hint}",
        deletion::counted(&ids)
    );
    Ok(())
}

/// Returns who has not confirmed within `wait`.
async fn await_confirmation(
    client: &Client,
    mut request: v1::ConfirmErasureRequest,
    wait: Duration,
) -> Result<Vec<String>> {
    let started = Instant::now();
    loop {
        let v1::ConfirmErasureReply { pending_nodes, blob_problem } = client.confirm_erasure(request.clone()).await?;
        request.sweep_blobs = !blob_problem.is_empty();
        // Each entry of the receipt is one line.
        let blob_problem = blob_problem.replace("\nhint: ", "; ");
        let mut pending: Vec<String> =
            pending_nodes.iter().map(|node| format!("node {node}, which finishes by itself while it runs")).collect();
        pending.extend(
            request
                .sweep_blobs
                .then(|| format!("the blob store, for which you must repeat the command: {blob_problem}")),
        );
        if pending.is_empty() || started.elapsed() >= wait {
            return Ok(pending);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Receipt {
    fn read(file: &Path) -> Result<Self> {
        let name = file.display();
        let text =
            rekindle_files::read_document(file, MAX_RECEIPT_BYTES).with_context(|| format!("cannot read {name}"))?;
        serde_json::from_str(&text).with_context(|| format!("{name} is not a receipt of `session erase`"))
    }

    fn write(&self, file: Option<&Path>) -> Result<()> {
        let Some(file) = file else { return Ok(()) };
        let text = serde_json::to_string_pretty(self)?;
        // An operator who continues a colleague's receipt cannot keep its owner.
        rekindle_files::rewrite(file, &text, UserFile::Private)
            .or_else(|error| match error.kind() {
                ErrorKind::PermissionDenied => rekindle_files::rewrite(file, &text, UserFile::Output),
                _ => Err(error),
            })
            .with_context(|| format!("cannot write {}", file.display()))
    }

    /// The ids that a session may have if the receipt [lists](Receipt::lists) it.
    fn ids(&self) -> impl Iterator<Item = &str> {
        self.sessions.iter().map(|it| it.session.as_str()).flat_map(|id| {
            let earlier = id.match_indices('@').map(move |(end, _)| &id[..end]);
            earlier.chain([id])
        })
    }

    /// A backup may have a session from before it became `ID@GENERATION`.
    fn lists(&self, session: &v1::AppSession) -> bool {
        let later = self.sessions.range(Erased { session: session.id.clone(), started_at_ms: 0 }..);
        later
            .map_while(|it| Some((it.session.strip_prefix(&session.id)?, it.started_at_ms)))
            .any(|(rest, at_ms)| at_ms == session.started_ms && (rest.is_empty() || rest.starts_with('@')))
    }

    fn add(&mut self, sessions: &[v1::AppSession], copies: BTreeMap<String, String>) {
        self.sessions.extend(sessions.iter().map(|it| Erased { session: it.id.clone(), started_at_ms: it.started_ms }));
        self.copies.extend(copies);
        for session in sessions {
            self.copies.remove(&session.id);
            let schedule = match &session.provenance {
                Some(provenance) => Some(&provenance.schedule).filter(|name| !name.is_empty()),
                None => session.labels.get(SCHEDULE_LABEL),
            };
            self.out_of_reach
                .extend(schedule.map(|name| format!("the input of schedule {name} of app {}", session.app)));
        }
        self.out_of_reach.extend(ALWAYS_OUT_OF_REACH.map(str::to_owned));
    }

    /// `earlier` are the sessions that the file had before this command.
    fn text(&self, earlier: &BTreeSet<Erased>) -> String {
        let verb = match (self.dry_run, self.confirmed) {
            (true, _) => "would erase",
            (false, true) => "erased",
            (false, false) => "began to erase",
        };
        let item = |text: &String| format!("  {}", shown(text));
        let added: Vec<_> = self.sessions.difference(earlier).map(|it| item(&it.session)).collect();
        let mut lines = [vec![format!("{verb} {}", text::sessions(added.len() as u64))], added].concat();
        let count = text::sessions(earlier.len() as u64);
        lines.extend((!earlier.is_empty()).then(|| format!("and {count} that the receipt already listed")));
        lines.push("out of reach:".to_owned());
        lines.extend(self.out_of_reach.iter().map(item));
        if !self.dry_run && !self.confirmed {
            lines.push("not confirmed by:".to_owned());
            lines.extend(self.unconfirmed.iter().map(item));
        }
        lines.extend((!self.copies.is_empty()).then(|| "not included, although they hold copies:".to_owned()));
        lines.extend(self.copies.iter().map(|(id, values)| item(&format!("{id} has {values}"))));
        if !self.left.is_empty() {
            lines.push("incomplete, because these may be descendants; check each, and erase it by its id:".to_owned());
            lines.extend(self.left.iter().map(item));
        }
        lines.join("\n")
    }
}
