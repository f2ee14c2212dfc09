//! Receives a snapshot from another node.
//!
//! Invariants
//! * one transfer runs at a time, with a deadline, and may not exceed its announced size;
//! * data goes to an unnamed file, which disappears however the process ends, and is loaded only when complete; an encrypted node
//!   keeps it in memory instead;
//! * an interrupted transfer is kept until the next one, which may resume it;
//! * a snapshot is returned only if it matches its header and decodes.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use rekindle_net::encryption;
use rekindle_proto::v1::SnapshotChunk;
use rekindle_statemachine::StateMachine;
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinError;
use tokio::time::timeout;
use tonic::{Status, Streaming};

use super::level_check::SupportedLevel;
use crate::raft::types::{LogId, SnapshotMeta, Vote};
use crate::raft::{SNAPSHOT_HEADER, encoding};
use crate::runtime::lock;
use crate::runtime::threads::{free_in_background, offload};

/// Size limit of a snapshot; more than the state machine's limits allow.
const MAX_SNAPSHOT_BYTES: u64 = 4 << 30;
/// How long the next chunk may take.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(5);

/// The header that precedes a snapshot's data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    #[serde(with = "encoding")]
    pub(crate) vote: Vote,
    #[serde(with = "encoding")]
    pub(crate) meta: SnapshotMeta,
    pub(crate) bytes: u64,
    /// BLAKE3 of the data.
    pub(crate) checksum: [u8; 32],
}

impl Header {
    /// Decodes the header from the first chunk.
    pub(crate) fn read(first: &SnapshotChunk) -> Result<Self, Status> {
        SNAPSHOT_HEADER.decode(&first.header).map_err(|error| Status::invalid_argument(error.to_string()))
    }

    /// Builds the header for `data`, which hashes all of it.
    pub(crate) fn of(vote: Vote, meta: SnapshotMeta, data: &[u8]) -> Self {
        Header { vote, meta, bytes: data.len() as u64, checksum: *blake3::hash(data).as_bytes() }
    }
}

/// Holds the state that was decoded to validate the last received snapshot, until that is installed.
#[derive(Clone, Default)]
pub(crate) struct Received(Arc<Mutex<Option<(LogId, StateMachine)>>>);

impl Received {
    fn put(&self, received: Option<(LogId, StateMachine)>) {
        *lock(&self.0) = received;
    }

    /// Takes the held state, if it ends at this entry.
    pub(crate) fn take(&self, last: Option<&LogId>) -> Option<StateMachine> {
        let received = lock(&self.0).take();
        received.filter(|(of, _)| Some(of) == last).map(|(_, state)| state)
    }
}

/// The slowest transfer rate that is accepted.
const MIN_BYTES_PER_SECOND: u64 = 1 << 20;

/// A partial snapshot that has not grown for this long is discarded.
const PARTIAL_IDLE_TIMEOUT: Duration = Duration::from_mins(5);

/// The timeout for a snapshot of `bytes`: `least`, plus the time that it takes at the minimum transfer rate.
pub(crate) fn transfer_timeout(least: Duration, bytes: u64) -> Duration {
    least + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND)
}

/// Receives snapshots from other nodes.
pub(crate) struct SnapshotReceiver {
    folder: PathBuf,
    transfer_timeout: Duration,
    turn: Arc<Semaphore>,
    partial: Arc<Mutex<Option<Partial>>>,
    received: Received,
    supported: SupportedLevel,
}

/// A partly received snapshot.
#[derive(Clone)]
struct Partial {
    checksum: [u8; 32],
    file: Arc<Spool>,
    bytes: u64,
}

/// The data that has arrived.
enum Spool {
    File(File),
    Memory(Mutex<Vec<u8>>),
}

impl Spool {
    fn create(folder: &Path) -> io::Result<Self> {
        if encryption::is_enabled() {
            Ok(Spool::Memory(Mutex::default()))
        } else {
            tempfile::tempfile_in(folder).map(Spool::File)
        }
    }

    /// `at` is not beyond the end.
    fn write_all_at(&self, data: &[u8], at: u64) -> io::Result<()> {
        match self {
            Spool::File(file) => file.write_all_at(data, at),
            Spool::Memory(held) => {
                let mut held = lock(held);
                held.truncate(usize::try_from(at).unwrap_or(usize::MAX));
                held.extend_from_slice(data);
                Ok(())
            }
        }
    }

    fn take_all(&self) -> io::Result<Vec<u8>> {
        match self {
            Spool::File(file) => {
                let (mut file, mut data): (&File, Vec<u8>) = (file, Vec::new());
                file.read_to_end(&mut data)?;
                Ok(data)
            }
            Spool::Memory(held) => Ok(std::mem::take(&mut *lock(held))),
        }
    }
}

/// A snapshot that is ready to install. No other can be received until this is dropped.
pub(crate) struct VerifiedSnapshot {
    pub(crate) data: Bytes,
    /// Whether its state relies on the history store for the index of finished sessions.
    pub(crate) needs_history: bool,
    received: Received,
    _turn: OwnedSemaphorePermit,
}

impl Drop for VerifiedSnapshot {
    fn drop(&mut self) {
        self.received.put(None);
    }
}

impl SnapshotReceiver {
    /// Incoming data is written to a file in `folder`, and must arrive within `transfer_timeout`.
    pub(crate) fn new(
        folder: PathBuf,
        transfer_timeout: Duration,
        received: Received,
        supported: SupportedLevel,
    ) -> Self {
        SnapshotReceiver {
            folder,
            transfer_timeout,
            turn: Arc::new(Semaphore::new(1)),
            partial: Arc::default(),
            received,
            supported,
        }
    }

    /// Reads the first chunk and its header.
    pub(crate) async fn header(
        &self,
        chunks: &mut Streaming<SnapshotChunk>,
    ) -> Result<(Header, SnapshotChunk), Status> {
        let first = next(chunks).await?.ok_or_else(|| Status::invalid_argument("a snapshot without a first chunk"))?;
        let header = Header::read(&first)?;
        if header.bytes > MAX_SNAPSHOT_BYTES {
            let bytes = header.bytes;
            return Err(Status::failed_precondition(format!(
                "refused: a snapshot of {bytes} bytes, {MAX_SNAPSHOT_BYTES} are allowed"
            )));
        }
        Ok((header, first))
    }

    /// The number of bytes of this snapshot that have already been received.
    pub(crate) fn found(&self, header: &Header) -> u64 {
        lock(&self.partial)
            .as_ref()
            .filter(|partial| partial.checksum == header.checksum)
            .map_or(0, |partial| partial.bytes)
    }

    /// Discards a partially received snapshot.
    pub(crate) fn discard_partial(&self) {
        *lock(&self.partial) = None;
    }

    /// Receives the remaining chunks and verifies the snapshot.
    pub(crate) async fn receive(
        &self,
        header: &Header,
        first: SnapshotChunk,
        chunks: Streaming<SnapshotChunk>,
    ) -> Result<VerifiedSnapshot, Status> {
        let turn = Arc::clone(&self.turn)
            .try_acquire_owned()
            .map_err(|_| Status::resource_exhausted("another snapshot is being received; retry later"))?;
        let gathered =
            timeout(transfer_timeout(self.transfer_timeout, header.bytes), self.gather(header, first, chunks)).await;
        let file = gathered.map_err(|_| Status::deadline_exceeded("the snapshot did not arrive in time"))??;
        let (announced, supported) = (header.clone(), self.supported);
        let (data, machine) =
            offload(move || check(&announced, &file, supported)).await.map_err(|error| task_failed(&error))??;
        let needs_history = machine.state().apps().history().is_indexed_in_store();
        self.received.put(header.meta.last_log_id.map(|last| (last, machine)));
        Ok(VerifiedSnapshot { data, needs_history, received: self.received.clone(), _turn: turn })
    }

    async fn gather(
        &self,
        header: &Header,
        first: SnapshotChunk,
        mut chunks: Streaming<SnapshotChunk>,
    ) -> Result<Arc<Spool>, Status> {
        let mut partial = self.begin(header, first.offset).await?;
        let mut chunk = Some(first.data);
        while let Some(data) = chunk {
            let (file, at) = (Arc::clone(&partial.file), partial.bytes);
            partial.bytes += data.len() as u64;
            let written = if partial.bytes > header.bytes {
                Err(header_mismatch())
            } else {
                let written =
                    offload(move || file.write_all_at(&data, at)).await.map_err(|error| task_failed(&error))?;
                written.map_err(|error| storage_error(&error))
            };
            // Discard the partial file if the chunk was rejected or could not be written.
            *lock(&self.partial) = written.is_ok().then(|| partial.clone());
            written?;
            chunk = next(&mut chunks).await?.map(|chunk| chunk.data);
        }
        if partial.bytes < header.bytes {
            return Err(header_mismatch());
        }
        *lock(&self.partial) = None;
        Ok(partial.file)
    }

    /// Opens the file for a transfer that starts at `offset`: a new one, or the partial one to resume.
    async fn begin(&self, header: &Header, offset: u64) -> Result<Partial, Status> {
        let before = lock(&self.partial).take();
        if offset > 0 {
            let before = before.filter(|before| before.checksum == header.checksum && offset <= before.bytes);
            let before = before.ok_or_else(|| Status::aborted("the earlier chunks of the snapshot were discarded"))?;
            tracing::info!(offset, bytes = header.bytes, "resuming an interrupted snapshot transfer");
            return Ok(Partial { bytes: offset, ..before });
        }
        let folder = self.folder.clone();
        let file = offload(move || Spool::create(&folder)).await.map_err(|error| task_failed(&error))?;
        let file = Arc::new(file.map_err(|error| storage_error(&error))?);
        tokio::spawn(expire(Arc::downgrade(&self.partial), Arc::downgrade(&file)));
        Ok(Partial { checksum: header.checksum, file, bytes: 0 })
    }
}

/// Deletes a partial snapshot whose transfer is never resumed.
async fn expire(partial: Weak<Mutex<Option<Partial>>>, file: Weak<Spool>) {
    let mut seen = 0;
    loop {
        tokio::time::sleep(PARTIAL_IDLE_TIMEOUT).await;
        let (Some(partial), Some(file)) = (partial.upgrade(), file.upgrade()) else { return };
        let is_abandoned = |partial: &mut Partial| {
            Arc::ptr_eq(&partial.file, &file) && std::mem::replace(&mut seen, partial.bytes) == partial.bytes
        };
        lock(&partial).take_if(is_abandoned);
    }
}

async fn next(chunks: &mut Streaming<SnapshotChunk>) -> Result<Option<SnapshotChunk>, Status> {
    let next = timeout(CHUNK_TIMEOUT, chunks.message()).await;
    next.map_err(|_| Status::deadline_exceeded("the next chunk of the snapshot did not come in time"))?
}

/// Reads a whole file back and decodes it.
fn check(header: &Header, file: &Spool, supported: SupportedLevel) -> Result<(Bytes, StateMachine), Status> {
    let data = file.take_all().map_err(|error| storage_error(&error))?;
    if blake3::hash(&data) != header.checksum {
        return Err(header_mismatch());
    }
    let state = supported.state(&data).map_err(|reason| {
        Status::failed_precondition(format!(
            "refused: the snapshot cannot be read ({reason}): run the same release on every node"
        ))
    })?;
    Ok((free_in_background(data), state))
}

fn task_failed(error: &JoinError) -> Status {
    Status::internal(error.to_string())
}

fn header_mismatch() -> Status {
    Status::failed_precondition("refused: the snapshot's data does not match its header")
}

fn storage_error(error: &io::Error) -> Status {
    Status::resource_exhausted(format!("cannot store the incoming snapshot: {error}"))
}
