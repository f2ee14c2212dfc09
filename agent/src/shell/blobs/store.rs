//! Gives the leader access to the blob store, which it cannot reach itself, and deletes the values that the leader identifies as garbage.
//!
//! Invariant: a value is deleted only if the leader identifies it as garbage after it was listed in the store.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use rekindle_blobs::Blobs;
use rekindle_model::ids::Generation;
use rekindle_model::values::blobs::{Lifetime, Name};
use rekindle_model::values::payload::Payload;
use rekindle_proto::v1::BatchPiece;
use rekindle_proto::v1::app_hosts_client::AppHostsClient;
use rekindle_proto::values::{self, FromStore, ToStore};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::{Status, Streaming};

use crate::shell::Route;

/// The minimum interval between garbage collections for running sessions.
const COLLECT_INTERVAL: Duration = Duration::from_millis(500);
/// The minimum interval between sweeps of the whole store. Each directory in the store lengthens it.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);
const SWEEP_INTERVAL_PER_DIRECTORY: Duration = Duration::from_millis(200);
/// Sweeps run at least this often, to find the blobs that killed agents left behind.
const MAX_SWEEP_INTERVAL: Duration = Duration::from_hours(1);

type Outgoing = mpsc::Sender<(FromStore, Bytes)>;

pub(crate) struct Store {
    pub(crate) blobs: Blobs,
    /// Sessions whose journals may have dropped blobs.
    changed: Mutex<BTreeSet<Generation>>,
    collect: Notify,
    sweep: Notify,
}

impl Store {
    pub(crate) fn new(blobs: Blobs) -> Self {
        Store { blobs, changed: Mutex::default(), collect: Notify::new(), sweep: Notify::new() }
    }

    pub(super) fn collect_soon(&self, session: Generation) {
        self.changed.lock().unwrap_or_else(PoisonError::into_inner).insert(session);
        self.collect.notify_one();
    }

    /// Serves the leader's requests until the stream ends.
    pub(crate) async fn serve(&self, route: Route) -> Result<(), Status> {
        let (outgoing, messages) = mpsc::channel(1);
        let mut client = AppHostsClient::with_interceptor(route.channel, route.credential);
        let incoming = client.values(values::pieces(messages)).await?.into_inner();
        tokio::select! {
            ended = self.handle_requests(incoming, &outgoing) => ended,
            () = self.collect(&outgoing) => Ok(()),
            () = self.sweep(&outgoing) => Ok(()),
        }
    }

    async fn handle_requests(&self, mut incoming: Streaming<BatchPiece>, outgoing: &Outgoing) -> Result<(), Status> {
        // The leader limits the number of requests in flight.
        let mut jobs = JoinSet::new();
        loop {
            let (message, data) = values::receive(&mut incoming).await?;
            while jobs.try_join_next().is_some() {}
            let (blobs, outgoing) = (self.blobs.clone(), outgoing.clone());
            match message {
                ToStore::Sweep => self.sweep.notify_one(),
                ToStore::Garbage(names) => drop(jobs.spawn(async move { warn(blobs.delete_values(&names).await) })),
                ToStore::List { request } => drop(jobs.spawn(async move {
                    answer(&outgoing, request, list_all(&blobs).await).await;
                })),
                ToStore::Delete { request, names } => drop(jobs.spawn(async move {
                    answer(&outgoing, request, blobs.erase_values(&names).await.map(|()| Payload::default())).await;
                })),
                ToStore::Find { request, paths } => drop(jobs.spawn(async move {
                    answer(&outgoing, request, find(&blobs, &paths).await).await;
                })),
                ToStore::Describe { request, once_used } => drop(jobs.spawn(async move {
                    answer(&outgoing, request, describe(&blobs, once_used).await).await;
                })),
                ToStore::ListOthers { request } => drop(jobs.spawn(async move {
                    answer(&outgoing, request, blobs.paths_of_others().await.map(|paths| text(paths.join("\n")))).await;
                })),
                ToStore::Inherit { request, reference } => drop(jobs.spawn(async move {
                    answer(&outgoing, request, blobs.inherit_value(&reference).await.map(|()| Payload::default()))
                        .await;
                })),
                ToStore::Save { request, name, content_type } => drop(jobs.spawn(async move {
                    answer(&outgoing, request, blobs.save_value(name, &Payload { content_type, data }).await).await;
                })),
                ToStore::ImportCheckpoint { request, name, session, role, blob } => drop(jobs.spawn(async move {
                    answer(&outgoing, request, blobs.import_checkpoint(name, &data, (&session, role), &blob).await)
                        .await;
                })),
                ToStore::Load { request, reference } => drop(jobs.spawn(async move {
                    answer(&outgoing, request, blobs.load_value(&reference).await).await;
                })),
            }
        }
    }

    async fn collect(&self, outgoing: &Outgoing) {
        loop {
            self.collect.notified().await;
            let sessions = std::mem::take(&mut *self.changed.lock().unwrap_or_else(PoisonError::into_inner));
            let mut found = self.list(sessions.iter().map(|session| session.0.to_string()).collect()).await;
            found.retain(|name| matches!(name, Name::Reported { lifetime: Lifetime::Journal, .. }));
            report(outgoing, &found).await;
            sleep(COLLECT_INTERVAL).await;
        }
    }

    async fn sweep(&self, outgoing: &Outgoing) {
        loop {
            let second = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
            let found = warn(self.blobs.values(|directory| Name::may_be_garbage_in(directory, second)).await);
            let directory = |name: &Name| name.to_string().split('/').next().map(str::to_owned);
            let directories: BTreeSet<_> = found.iter().map(directory).collect();
            let extra = SWEEP_INTERVAL_PER_DIRECTORY.saturating_mul(directories.len().try_into().unwrap_or(u32::MAX));
            report(outgoing, &found).await;
            sleep((SWEEP_INTERVAL + extra).min(MAX_SWEEP_INTERVAL)).await;
            drop(timeout(MAX_SWEEP_INTERVAL, self.sweep.notified()).await);
        }
    }

    async fn list(&self, directories: Vec<String>) -> Vec<Name> {
        let mut found = Vec::new();
        for directory in directories {
            found.extend(warn(self.blobs.values_in(&directory).await));
        }
        found
    }
}

/// The name of every blob, one per line.
async fn list_all(blobs: &Blobs) -> Result<Payload, String> {
    Ok(text(blobs.values(|_| true).await?.iter().map(|name| format!("{name}\n")).collect()))
}

/// Those of the paths that exist, one per line.
async fn find(blobs: &Blobs, paths: &[String]) -> Result<Payload, String> {
    let mut lines = String::new();
    for path in paths {
        if blobs.has(path).await? {
            lines.extend([path.as_str(), "\n"]);
        }
    }
    Ok(text(lines))
}

async fn describe(blobs: &Blobs, once_used: bool) -> Result<Payload, String> {
    if once_used {
        blobs.await_use().await?;
    }
    Ok(text(format!("{} {}", blobs.id().await?.0, blobs.url())))
}

fn text(text: String) -> Payload {
    Payload { content_type: "text/plain".to_owned(), data: text.into() }
}

async fn report(outgoing: &Outgoing, found: &[Name]) {
    for names in found.chunks(values::MAX_NAMES_PER_MESSAGE) {
        drop(outgoing.send((FromStore::Found(names.to_vec()), Bytes::new())).await);
    }
}

async fn answer(outgoing: &Outgoing, request: u64, outcome: Result<Payload, String>) {
    let body = outcome.as_ref().map_or_default(|payload| payload.data.clone());
    let outcome = outcome.map(|payload| payload.content_type);
    drop(outgoing.send((FromStore::Done { request, outcome }, body)).await);
}

/// Logs a failed deletion, which the next sweep retries.
fn warn<T: Default>(outcome: Result<T, String>) -> T {
    outcome.inspect_err(|error| tracing::warn!(error, "cannot delete obsolete values; will retry")).unwrap_or_default()
}
