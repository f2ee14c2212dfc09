//! Tracks the agents' streams through which the leader reaches the blob store, and protects uploads from garbage collection until the
//! leader has committed them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use rekindle_model::values::blobs::Name;
use rekindle_model::values::payload::Payload;
use rekindle_proto::values::ToStore;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::runtime::lock;

/// The most concurrent transfers between this node and the blob store.
const MAX_CONCURRENT_TRANSFERS: usize = 4;
/// How long an upload with an unknown outcome is protected from garbage collection. A transfer times out far sooner.
const UPLOAD_LIFETIME: Duration = Duration::from_mins(30);

type Answer = oneshot::Sender<Result<Payload, String>>;

pub(crate) struct Stores {
    pub(crate) links: watch::Sender<Vec<Arc<StoreLink>>>,
    pub(crate) transfers: Semaphore,
    /// Changes when history or a revision is deleted.
    pub(crate) deletions: watch::Sender<()>,
    /// Excludes archiving and erasure from each other. It is deliberately held across `.await`.
    pub(crate) archiving: tokio::sync::Mutex<()>,
    uploads: Mutex<BTreeMap<Name, Instant>>,
}

impl Default for Stores {
    fn default() -> Self {
        let (links, deletions, archiving, uploads) = Default::default();
        Stores { links, transfers: Semaphore::new(MAX_CONCURRENT_TRANSFERS), deletions, archiving, uploads }
    }
}

impl Stores {
    /// Protects a blob from garbage collection until [`Stores::settle`].
    pub(crate) fn protect(&self, name: Name) {
        let (mut uploads, now) = (lock(&self.uploads), Instant::now());
        uploads.retain(|_, expiry| *expiry > now);
        uploads.insert(name, now + UPLOAD_LIFETIME);
    }

    /// Ends a blob's protection, once the entry that refers to it is applied or can never be.
    pub(crate) fn settle(&self, name: Name) {
        lock(&self.uploads).remove(&name);
    }

    pub(crate) fn is_protected(&self, name: &Name) -> bool {
        lock(&self.uploads).get(name).is_some_and(|expiry| *expiry > Instant::now())
    }
}

/// The stream of one agent.
pub(crate) struct StoreLink {
    pub(crate) outgoing: mpsc::Sender<(ToStore, Bytes)>,
    requests: AtomicU64,
    /// `None` once the stream has ended.
    unanswered: Mutex<Option<BTreeMap<u64, Answer>>>,
}

impl StoreLink {
    pub(crate) fn new(outgoing: mpsc::Sender<(ToStore, Bytes)>) -> Self {
        StoreLink { outgoing, requests: 0.into(), unanswered: Mutex::new(Some(BTreeMap::new())) }
    }

    /// Sends the request that `message` builds from a new request number. Returns `None` if the stream ends before the response.
    pub(crate) async fn call(
        &self,
        message: impl FnOnce(u64) -> ToStore,
        body: Bytes,
    ) -> Option<Result<Payload, String>> {
        let slot = self.outgoing.reserve().await.ok()?;
        let (request, (answer, answered)) = (self.requests.fetch_add(1, Ordering::Relaxed), oneshot::channel());
        lock(&self.unanswered).as_mut()?.insert(request, answer);
        slot.send((message(request), body));
        answered.await.ok()
    }

    pub(crate) fn answer(&self, request: u64, outcome: Result<Payload, String>) {
        let answer = lock(&self.unanswered).as_mut().and_then(|unanswered| unanswered.remove(&request));
        drop(answer.map(|answer| answer.send(outcome)));
    }

    pub(crate) fn close(&self) {
        *lock(&self.unanswered) = None;
    }
}
