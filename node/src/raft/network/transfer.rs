//! Sends a snapshot to a node whose next entries have been purged.
//! [`snapshot_receiver`](crate::raft::store::snapshot_receiver) is the other end.

use std::io;
use std::pin::pin;

use bytes::Bytes;
use futures::future::{Either, OptionFuture, join, select};
use futures::stream;
use openraft::OptionalSend;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError};
use openraft::network::{NetSnapshot, RPCOption, RPCTypes};
use openraft::raft::SnapshotResponse;
use rekindle_proto::v1::raft_client::RaftClient;
use rekindle_proto::v1::{HistoryStored, SnapshotChunk};
use tokio::time::timeout;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::{Error, Peer, TargetStamp};
use crate::history::catch_up::Position;
use crate::history::fragments;
use crate::raft::SNAPSHOT_HEADER;
use crate::raft::store::snapshot_receiver::{Header, transfer_timeout};
use crate::raft::store::snapshots::Data;
use crate::raft::types::{Snapshot, TypeConfig, Vote};
use crate::runtime::threads::run_low_priority;

const CHUNK_BYTES: usize = 1 << 20;

impl NetSnapshot<TypeConfig> for Peer {
    type SnapshotData = Data;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        match select(pin!(cancel), pin!(self.transfer(vote, snapshot, &option))).await {
            Either::Left((closed, _)) => Err(closed.into()),
            Either::Right((answer, _)) => Ok(answer?),
        }
    }
}

impl Peer {
    async fn transfer(
        &self,
        vote: Vote,
        snapshot: Snapshot,
        option: &RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, Error> {
        let Snapshot { meta, snapshot: data } = snapshot;
        let turn = self
            .peer_state
            .call_after_backoff(self.timings.replication_timeout)
            .await
            .ok_or_else(|| self.backing_off())?;
        // Probe first, so that the snapshot is not read and hashed on every retry for a node that is down or full.
        let (mut client, soon) = (self.client()?, self.timings.replication_timeout);
        let nothing: Bytes = SNAPSHOT_HEADER.encode(&Header::of(vote, meta.clone(), &[])).into();
        self.outcome(turn, RPCTypes::InstallSnapshot, soon, timeout(soon, find(&mut client, nothing.clone())).await)?;
        if self.history.sends_changes().await {
            self.update_history(nothing, meta.last_log_id.map_or(0, |last| last.index), option).await?;
        } else {
            self.copy_history(nothing, option).await?;
        }
        let read = run_low_priority(move || Ok(data.read()?.map(|data| (Header::of(vote, meta, &data), data)))).await;
        let read = read.flatten().map_err(|error| failed(&error))?;
        let replaced = || RPCError::Network(NetworkError::from_string("there is a newer snapshot"));
        let (header, data) = read.ok_or_else(replaced)?;
        let time_limit = transfer_timeout(option.hard_ttl(), data.len() as u64);
        let header = Bytes::from(SNAPSHOT_HEADER.encode(&header));
        let turn = self.peer_state.call_after_backoff(soon).await.ok_or_else(|| self.backing_off())?;
        let sending = async {
            let found = find(&mut client, header.clone()).await?;
            client.install_snapshot(stream::iter(chunks(header, &data, found))).await
        };
        let answer = timeout(time_limit, sending).await;
        self.read(self.outcome(turn, RPCTypes::InstallSnapshot, time_limit, answer)?.get_ref())
    }

    /// Sends what the node's history lacks, up to the entry at `index` or a later one. Each page is read while the node stores the previous one.
    async fn update_history(&self, header: Bytes, index: u64, option: &RPCOption) -> Result<(), Error> {
        let (mut page, mut before, mut expected) = (Bytes::new(), None, None::<Position>);
        loop {
            let upcoming = expected.take().filter(|position| position.through < index);
            let reading = OptionFuture::from(upcoming.clone().map(|position| self.history.page_for(position)));
            let (stored, read_ahead) = join(self.store_history(&header, page, option), reading).await;
            let position = Position::decode(&stored?.position).map_err(|error| failed(&error))?;
            if position.through >= index {
                return Ok(());
            }
            if before.replace(position.clone()).is_some_and(|before| before == position) {
                return Err(RPCError::Network(NetworkError::from_string("it has not accepted a page of the history")));
            }
            let read = match read_ahead.filter(|_| upcoming.as_ref() == Some(&position)) {
                Some(read) => read,
                None => self.history.page_for(position).await,
            };
            (page, expected) = read.map(|(page, next)| (page, Some(next))).map_err(|error| failed(&error))?;
        }
    }

    /// Sends every record of the history, at feature level 5. Those that the snapshot does not refer to yet are committed too, so they do no
    /// harm.
    async fn copy_history(&self, header: Bytes, option: &RPCOption) -> Result<(), Error> {
        let mut from = Vec::new();
        loop {
            let history = self.history.clone();
            let page = run_low_priority(move || history.export(&from)).await.flatten();
            let Some((page, next)) = page.map_err(|error| failed(&error))? else { return Ok(()) };
            self.store_history(&header, page, option).await?;
            from = next;
        }
    }

    async fn store_history(&self, header: &Bytes, page: Bytes, option: &RPCOption) -> Result<HistoryStored, Error> {
        // The node stores the whole page when it gets the last fragment.
        let time_limit = transfer_timeout(option.hard_ttl(), page.len() as u64);
        let mut stored = HistoryStored::default();
        for data in fragments::split(page) {
            let turn = self.peer_state.call_after_backoff(self.timings.replication_timeout).await;
            let turn = turn.ok_or_else(|| self.backing_off())?;
            let mut client = self.client()?;
            let chunk = SnapshotChunk { header: header.clone(), data, offset: 0 };
            let answer = timeout(time_limit, client.store_history(chunk)).await;
            stored = self.outcome(turn, RPCTypes::InstallSnapshot, time_limit, answer)?.into_inner();
        }
        Ok(stored)
    }
}

fn failed(error: &io::Error) -> Error {
    RPCError::Network(NetworkError::new(error))
}

/// Asks a node how many bytes it already has of the snapshot with this header.
async fn find(client: &mut RaftClient<InterceptedService<Channel, TargetStamp>>, header: Bytes) -> Result<u64, Status> {
    match client.find_snapshot(SnapshotChunk { header, ..Default::default() }).await {
        Ok(found) => Ok(found.into_inner().bytes),
        // The previous release cannot resume an interrupted transfer.
        Err(status) if status.code() == Code::Unimplemented => Ok(0),
        Err(status) => Err(status),
    }
}

/// Splits a snapshot into chunks, skipping the `found` bytes that the receiver already has.
fn chunks(header: Bytes, data: &Bytes, found: u64) -> Vec<SnapshotChunk> {
    let from = usize::try_from(found).unwrap_or(usize::MAX).min(data.len());
    let first = SnapshotChunk { header, data: Bytes::new(), offset: from as u64 };
    let rest = data[from..]
        .chunks(CHUNK_BYTES)
        .map(|chunk| SnapshotChunk { data: data.slice_ref(chunk), ..Default::default() });
    std::iter::once(first).chain(rest).collect()
}
