//! Reads the record of an offloaded session (a waiting one moved to disk) from this node or, if that copy is damaged or missing, from a
//! peer.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rekindle_model::session::offloaded::{RecordId, SessionRecord};
use rekindle_proto::payload::Format;
use rekindle_proto::v1::RaftMessage;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::network::Network;
use crate::runtime::threads::run_blocking_if_large;
use crate::state::replica::Replica;
use crate::storage::corrupt;

pub(super) const RECORD_REQUEST: Format = Format::wire("request for a record", 1);
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Records {
    pub(super) network: Network,
    pub(super) replica: Arc<Replica>,
    pub(super) stop: CancellationToken,
}

/// Why a record could not be obtained.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Absence {
    /// Every peer has answered.
    Everywhere,
    Unknown,
}

impl Records {
    /// Also returns the record's size.
    pub(super) async fn read(&self, id: RecordId) -> Result<(SessionRecord, usize), Absence> {
        let stored = match self.network.history.record(&id) {
            Some(stored) => stored,
            // The future is large, and rarely needed.
            None => Box::pin(self.fetch(id)).await?,
        };
        open(id, &stored).ok_or(Absence::Everywhere)
    }

    /// Like [`Records::read`], without asking a peer.
    pub(super) fn read_own(&self, id: RecordId) -> Option<(SessionRecord, usize)> {
        open(id, &self.network.history.record(&id)?)
    }

    /// Reads a record that a committed entry needs. The node cannot apply its log without it, so this waits for unreachable peers.
    pub(super) async fn require(&self, id: RecordId) -> io::Result<(SessionRecord, usize)> {
        loop {
            match self.read(id).await {
                Ok(record) => return Ok(record),
                Err(Absence::Everywhere) => {
                    return Err(corrupt(format!(
                        "the record of offloaded session {} is damaged, and no peer has it",
                        id.session
                    )));
                }
                Err(Absence::Unknown) => {
                    tracing::warn!(
                        session = id.session.0,
                        "waiting for a peer that has the record of an offloaded session"
                    );
                    let waited = self.stop.run_until_cancelled(sleep(RETRY_DELAY)).await;
                    waited.ok_or_else(|| io::Error::other("the node is stopping"))?;
                }
            }
        }
    }

    /// Asks all peers for a record, and stores the first intact copy.
    pub(super) async fn fetch(&self, id: RecordId) -> Result<Bytes, Absence> {
        let request = RaftMessage { payload: RECORD_REQUEST.encode(&id).into() };
        let ask = |peer| timeout(FETCH_TIMEOUT, self.network.fetch_record(peer, request.clone()));
        let mut answers: FuturesUnordered<_> = self.peers().into_iter().map(ask).collect();
        let mut absence = Absence::Everywhere;
        while let Some(answer) = answers.next().await {
            match answer.ok().flatten() {
                Some(stored) if id.matches(&stored) => {
                    tracing::warn!(session = id.session.0, "fetched the record of an offloaded session from a peer");
                    // A failed write stops the node.
                    drop(self.network.history.repair_record(&id, stored.clone()).await);
                    return Ok(stored);
                }
                Some(_) => {}
                None => absence = Absence::Unknown,
            }
        }
        Err(absence)
    }

    fn peers(&self) -> Vec<u64> {
        let directory = &self.network.directory;
        // While the node replays its log at its start, Raft has not reported the members yet.
        if directory.members().is_empty() {
            for (node, endpoint) in self.replica.nodes().into_iter().flat_map(|nodes| nodes.endpoints) {
                directory.enter(node.0, &endpoint);
            }
        }
        directory.members().into_iter().filter(|node| *node != self.network.id).collect()
    }
}

fn open(id: RecordId, stored: &[u8]) -> Option<(SessionRecord, usize)> {
    run_blocking_if_large(stored.len(), || id.open(stored)).map(|record| (record, stored.len()))
}
