//! The leader's end of an agent's stream for large values: delivers the agent's responses, tells it which blobs are garbage, and records
//! its store once the cluster writes to it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use rekindle_model::command::Command;
use rekindle_model::ids::StoreId;
use rekindle_model::values::blobs::{Name, UsedStore};
use rekindle_model::values::payload::Payload;
use rekindle_proto::v1::BatchPiece;
use rekindle_proto::values::{self, FromStore, ToStore};
use rekindle_state::entry::EntryCommand;
use rekindle_state::tables::Apps;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tonic::{Status, Streaming};

use crate::raft::consensus::{Consensus, Leadership};
use crate::runtime::threads::offload;
use crate::state::blob_streams::StoreLink;
use crate::state::replica::Replica;

const RECORD_RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct StoreStream {
    consensus: Consensus,
    replica: Arc<Replica>,
    link: Arc<StoreLink>,
}

impl Drop for StoreStream {
    fn drop(&mut self) {
        self.replica
            .notifications()
            .stores
            .links
            .send_modify(|links| links.retain(|link| !Arc::ptr_eq(link, &self.link)));
        self.link.close();
    }
}

impl StoreStream {
    pub(crate) fn new(
        consensus: Consensus,
        replica: Arc<Replica>,
    ) -> (Self, BoxStream<'static, Result<BatchPiece, Status>>) {
        let (outgoing, messages) = mpsc::channel(1);
        let link = Arc::new(StoreLink::new(outgoing));
        replica.notifications().stores.links.send_modify(|links| links.push(Arc::clone(&link)));
        (StoreStream { consensus, replica, link }, values::pieces(messages).map(Ok).boxed())
    }

    pub(crate) async fn run(self, incoming: Streaming<BatchPiece>, term: u64) {
        let mut leadership = self.consensus.leadership();
        let deposed = async { drop(leadership.wait_for(|now| *now != Leadership::Leading { term }).await) };
        tokio::select! {
            biased;
            () = deposed => {}
            _ = self.serve(incoming) => {}
            _ = self.announce_deletions() => {}
            () = self.record_use() => {}
        }
    }

    /// Never returns.
    async fn record_use(&self) {
        while self.try_to_record_use().await.is_none() {
            sleep(RECORD_RETRY_INTERVAL).await;
        }
        std::future::pending::<()>().await;
    }

    async fn try_to_record_use(&self) -> Option<()> {
        let describe = |request| ToStore::Describe { request, once_used: true };
        let (id, url) = description(&self.link.call(describe, Bytes::new()).await?.ok()?)?;
        let known = self.replica.machine().state().apps().history().used_stores().remove(&id);
        if known.is_none_or(|known| known.url != url) {
            let record = Command::RecordStore(id, Some(UsedStore { url, swept: 0 }));
            self.consensus.propose(None, EntryCommand::Engine(record)).await.ok()?;
        }
        Some(())
    }

    /// Returns when the stream cannot continue.
    async fn serve(&self, mut incoming: Streaming<BatchPiece>) -> Option<()> {
        loop {
            match values::receive(&mut incoming).await.ok()? {
                (FromStore::Done { request, outcome }, data) => {
                    self.link.answer(request, outcome.map(|content_type| Payload { content_type, data }));
                }
                (FromStore::Found(names), _) => {
                    self.send(ToStore::Garbage(garbage(&self.consensus, &self.replica, names).await?)).await?;
                }
            }
        }
    }

    async fn announce_deletions(&self) -> Option<()> {
        let mut deletions = self.replica.notifications().stores.deletions.subscribe();
        loop {
            deletions.changed().await.ok()?;
            self.send(ToStore::Sweep).await?;
        }
    }

    async fn send(&self, message: ToStore) -> Option<()> {
        self.link.outgoing.send((message, Bytes::new())).await.ok()
    }
}

/// The store's id and URL in the answer to [`ToStore::Describe`].
pub(crate) fn description(answer: &Payload) -> Option<(StoreId, String)> {
    let (id, url) = str::from_utf8(&answer.data).ok()?.split_once(' ')?;
    Some((StoreId(id.parse().ok()?), url.to_owned()))
}

/// The blobs in `found` that no entry refers to or will refer to. `None` if this node does not lead.
async fn garbage(consensus: &Consensus, replica: &Replica, found: Vec<Name>) -> Option<Vec<Name>> {
    let (apps, found) = candidates(consensus, replica, found).await?;
    let history = consensus.history().clone();
    offload(move || apps.garbage(found, |key| history.get(key))).await.ok()
}

/// The blobs in `found` that are not being uploaded, and a state that is recent enough to judge them.
pub(crate) async fn candidates(
    consensus: &Consensus,
    replica: &Replica,
    mut found: Vec<Name>,
) -> Option<(Apps, Vec<Name>)> {
    // Check the protection before reading the state: once an upload's protection ends, its reference is in the state.
    found.retain(|name| !replica.notifications().stores.is_protected(name));
    consensus.read_barrier().await.ok()?;
    Some((replica.machine().state().apps().clone(), found))
}
