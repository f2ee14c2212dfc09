//! The leader's side of `--archive-after`: moves old history to the blob store, and reads it back.
//!
//! The work is derived from the history store in repeated passes, so the next leader finishes whatever this one leaves undone.

use std::io::{self, Read, Write};
use std::time::Duration;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use rekindle_model::command::{Archive, Command};
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::values::blobs::Reference;
use rekindle_model::values::payload::Payload;
use rekindle_net::backoff::Backoff;
use rekindle_proto::status::RequestError;
use rekindle_state::entry::EntryCommand;
use rekindle_state::history::{self, Draft, Page, Segment};
use tokio::time::{Instant, sleep};

use super::values;
use crate::leader::handle::{ClusterHandle, unreadable};
use crate::runtime::threads::{offload, run_blocking};

/// Limits the sessions in one entry, since other proposals wait while each is looked up. Most sessions have two records.
const RECORDS_PER_PAGE: usize = 512;
/// A pass begins this many times per `--archive-after`, within the following bounds.
const PASSES_PER_AGE: u32 = 8;
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_hours(1);
/// Each pass skips over all archived sessions, so the pause after it is at least this many times as long as that took.
const PAUSE_PER_SKIPPING: u32 = 10;
/// Gives all agents the time to connect to a new leader, so that one can check what another has stored.
const MAX_FIRST_PAUSE: Duration = Duration::from_mins(1);
const MAX_BACKOFF: Duration = Duration::from_mins(5);

/// Runs while this node leads, and never returns.
pub(crate) async fn run(cluster: &ClusterHandle) {
    let Some(age) = cluster.archive_after else { return std::future::pending().await };
    let pause = (age / PASSES_PER_AGE).clamp(MIN_PAUSE, MAX_PAUSE);
    sleep(pause.min(MAX_FIRST_PAUSE)).await;
    let (mut first, mut skipping, mut backoff) = (Generation(0), Duration::ZERO, Backoff::new(MIN_PAUSE, MAX_BACKOFF));
    loop {
        match archive_page(cluster, first, age, &mut skipping).await {
            Ok(Some(next)) => first = next,
            Ok(None) => {
                sleep(pause.max(skipping * PAUSE_PER_SKIPPING)).await;
                (first, skipping) = (Generation(0), Duration::ZERO);
            }
            Err(error) => {
                tracing::warn!(%error, "cannot move old history to the blob store; will retry");
                sleep(backoff.next_wait()).await;
                continue;
            }
        }
        backoff.reset();
    }
}

/// Returns where the next page begins. Adds the time to `skipping` if this page has nothing to archive.
async fn archive_page(
    cluster: &ClusterHandle,
    first: Generation,
    age: Duration,
    skipping: &mut Duration,
) -> Result<Option<Generation>, RequestError> {
    if !cluster.replica.machine().state().apps().history().is_indexed_in_store() {
        return Ok(None);
    }
    let _archiving = cluster.replica.notifications().stores.archiving.lock().await;
    let cutoff = EntryTime(cluster.replica.now().0.saturating_sub(age.as_millis().try_into().unwrap_or(u64::MAX)));
    let (store, (from, to), begun) = (cluster.consensus.history().clone(), Page::keys(first), Instant::now());
    let read = move || Page::read(&store.scan(&from, &to, RECORDS_PER_PAGE)?, cutoff, |key| store.get(key));
    let Page { drafts, next } = offload(read).await.map_err(unreadable)?.map_err(unreadable)?;
    if drafts.is_empty() {
        *skipping += begun.elapsed();
    }
    for draft in drafts {
        let command = Command::Archive(Box::new(upload(cluster, draft).await?));
        cluster.consensus.propose(None, EntryCommand::Engine(command)).await?;
    }
    Ok(next)
}

/// Garbage collection leaves a segment alone until its sessions have expired. An erasure does not, so the caller must hold `archiving`.
pub(crate) async fn upload(cluster: &ClusterHandle, draft: Draft) -> Result<Archive, RequestError> {
    let name = draft.name(rand::random());
    let (data, draft) = offload(move || (compress(&draft.segment), draft)).await.map_err(unreadable)?;
    let payload = Payload { content_type: "application/gzip".to_owned(), data: data.map_err(unreadable)?.into() };
    let segment = values::save_shared(cluster, name, &payload).await?;
    Ok(draft.into_command(segment))
}

/// Fetches a segment through an agent.
pub(crate) async fn load(cluster: &ClusterHandle, segment: &Reference) -> Result<Segment, RequestError> {
    let explain = |cause: String| format!("the session's history is archived in the blob store: {cause}");
    let payload = values::load(cluster, segment).await.map_err(|error| match error {
        RequestError::Overloaded { what } => RequestError::Overloaded { what: explain(what) },
        RequestError::Unfit { reason, message } => RequestError::Unfit { reason, message: explain(message) },
        error => error,
    })?;
    run_blocking(|| decompress(&payload.data)).map_err(unreadable)
}

fn compress(segment: &Segment) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(&segment.encode())?;
    encoder.finish()
}

fn decompress(data: &[u8]) -> io::Result<Segment> {
    let mut encoded = Vec::new();
    GzDecoder::new(data).read_to_end(&mut encoded)?;
    history::decode(&encoded).map_err(io::Error::other)
}
