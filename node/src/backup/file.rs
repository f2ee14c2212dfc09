//! The format of a backup. Writing and reading hold one page of the history in memory at a time.
//!
//! A file is [`MAGIC`], the length of the header, the header, the body, and BLAKE3 of all that comes before. The body is the snapshot
//! of the state machine. If there are finished sessions, their records precede it: [`HISTORY_MAGIC`], then pages, each with its
//! length, and the length 0. These lengths have 4 bytes and are little-endian.
//!
//! The header gives the size of the body, as earlier releases require. If the history is too large to be measured first, that size is
//! [`STREAMED`], and the snapshot's own length precedes it in 8 bytes.
//!
//! Large checkpoints may follow, after [`CHECKPOINTS`]; the command line writes and verifies those.

use std::collections::VecDeque;
use std::io::{self, Read};

use bytes::Bytes;
use rekindle_proto::payload::Format;
use rekindle_state::State;
use rekindle_statemachine::StateMachine;
use serde::{Deserialize, Serialize};

use crate::history::pages;
use crate::membership::participation::ClusterIdentity;
use crate::storage::Op;

const MAGIC: &[u8] = b"rekindle cluster snapshot\n";
/// Starts the checkpoints that follow the state.
pub const CHECKPOINTS: &[u8] = b"rekindle checkpoints 1\n";
/// Starts the records of finished sessions.
const HISTORY_MAGIC: &[u8] = b"rekindle history 1\n";
pub(crate) const HEADER: Format = Format::file("header of a cluster's snapshot", 1);
/// Placeholder for the body size if that was unknown when the header was written.
const STREAMED: u64 = u64::MAX;
const LENGTH_BYTES: usize = 4;
const CHECKSUM_BYTES: usize = blake3::OUT_LEN;
/// Size limit for reading the header; larger than any valid header.
const MAX_HEADER_BYTES: u64 = 4 << 10;
/// Size limit for reading a page; larger than any valid page, which ends with the first record after 1 MiB.
const MAX_PAGE_BYTES: u64 = 512 << 20;
/// Size limit for reading the state; more than the state machine's limits allow.
const MAX_STATE_BYTES: u64 = 4 << 30;

/// Describes a saved state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) cluster: String,
    /// `None` for a cluster created by a release that predates identities.
    pub(crate) identity: Option<ClusterIdentity>,
    /// Index of the last included log entry.
    pub(crate) index: u64,
    /// The release that wrote it.
    pub(crate) release: String,
    /// The size of the body, or [`STREAMED`].
    pub(crate) bytes: u64,
}

impl Header {
    pub(crate) fn new(cluster: String, identity: Option<ClusterIdentity>, index: u64) -> Self {
        Header { cluster, identity, index, release: env!("CARGO_PKG_VERSION").to_owned(), bytes: STREAMED }
    }
}

/// Produces a file part by part.
pub(crate) struct FileWriter<P> {
    /// `None` once the header is written.
    header: Option<Header>,
    /// The state to save; `None` once it is written.
    view: Option<State>,
    pages: P,
    /// A history up to this size is read before the header is written.
    lookahead_bytes: usize,
    ready: VecDeque<Bytes>,
    hasher: blake3::Hasher,
}

impl<P: Iterator<Item = io::Result<Bytes>>> FileWriter<P> {
    pub(crate) fn new(header: Header, view: State, pages: P, lookahead_bytes: usize) -> Self {
        let (ready, hasher) = (VecDeque::new(), blake3::Hasher::new());
        FileWriter { header: Some(header), view: Some(view), pages, lookahead_bytes, ready, hasher }
    }

    /// The next parts of the file; none after the checksum. Blocks.
    pub(crate) fn next_parts(&mut self) -> io::Result<VecDeque<Bytes>> {
        if self.view.is_none() {
            return Ok(VecDeque::new());
        }
        if let Some(header) = self.header.take() {
            self.begin(header)?;
        } else if !self.push_page()? {
            let state = self.take_state();
            let lengths = [&[0; LENGTH_BYTES][..], &(state.len() as u64).to_le_bytes()].concat();
            self.ready.extend([lengths.into(), state]);
        }
        for part in &self.ready {
            self.hasher.update(part);
        }
        if self.view.is_none() {
            self.ready.push_back(Bytes::copy_from_slice(self.hasher.finalize().as_bytes()));
        }
        Ok(std::mem::take(&mut self.ready))
    }

    fn begin(&mut self, mut header: Header) -> io::Result<()> {
        let size = |parts: &VecDeque<Bytes>| parts.iter().map(Bytes::len).sum::<usize>();
        while size(&self.ready) <= self.lookahead_bytes && self.push_page()? {}
        let is_whole = size(&self.ready) <= self.lookahead_bytes;
        if !self.ready.is_empty() {
            self.ready.push_front(Bytes::from_static(HISTORY_MAGIC));
            self.ready.extend(is_whole.then(|| Bytes::from_static(&[0; LENGTH_BYTES])));
        }
        if is_whole {
            let state = self.take_state();
            self.ready.push_back(state);
            header.bytes = size(&self.ready) as u64;
        }
        let header = HEADER.encode(&header);
        self.ready.push_front([MAGIC, &length(&header)?, &header].concat().into());
        Ok(())
    }

    /// Queues the next page of the history, with its length. Returns false if there is none left.
    fn push_page(&mut self) -> io::Result<bool> {
        let Some(page) = self.pages.next().transpose()? else { return Ok(false) };
        self.ready.extend([Bytes::copy_from_slice(&length(&page)?), page]);
        Ok(true)
    }

    fn take_state(&mut self) -> Bytes {
        self.view.take().map_or_default(|view| view.snapshot().into())
    }
}

fn length(part: &[u8]) -> io::Result<[u8; LENGTH_BYTES]> {
    u32::try_from(part.len()).map(u32::to_le_bytes).map_err(io::Error::other)
}

/// A file whose checksum matches.
pub(super) struct Verified {
    pub(super) header: Header,
    pub(super) state: StateMachine,
    pub(super) checksum: blake3::Hash,
    /// The offset after the checksum.
    pub(super) end: u64,
}

/// Reads a file up to its checkpoints. `visit` gets the writes that store each page of the history, before the checksum is known.
pub(super) fn read(source: impl Read, mut visit: impl FnMut(&[Op]) -> io::Result<()>) -> io::Result<Verified> {
    let mut input = Input { source, hasher: blake3::Hasher::new(), position: 0 };
    let magic = input.at_most(MAGIC.len() as u64)?;
    if magic.is_empty() || !MAGIC.starts_with(&magic) {
        return Err(io::Error::other("it is not a cluster snapshot, or its header is damaged"));
    }
    let header: Header = HEADER.decode(&input.with_length(MAX_HEADER_BYTES)?).map_err(io::Error::other)?;
    let body_start = input.position;
    let mut state = input.exactly(header.bytes.min(HISTORY_MAGIC.len() as u64), MAX_STATE_BYTES)?;
    if state == HISTORY_MAGIC {
        state.clear();
        loop {
            let page = input.with_length(MAX_PAGE_BYTES)?;
            if page.is_empty() {
                break;
            }
            visit(&pages::puts(&page).map_err(|_| damaged("a page of its history cannot be decoded"))?)?;
        }
    }
    let rest = match header.bytes {
        STREAMED => u64::from_le_bytes(input.array()?),
        bytes => bytes.checked_sub(input.position - body_start).ok_or_else(|| damaged("its history is too long"))?,
    };
    input.append(&mut state, rest, MAX_STATE_BYTES)?;
    let checksum = input.hasher.finalize();
    if checksum != input.array::<CHECKSUM_BYTES>()? {
        return Err(damaged("its checksum does not match"));
    }
    let end = input.position;
    let next = input.at_most(CHECKPOINTS.len() as u64)?;
    if !next.is_empty() && next != CHECKPOINTS {
        return Err(damaged("unknown data follows its checksum"));
    }
    Ok(Verified { header, state: StateMachine::restore(&state).map_err(io::Error::other)?, checksum, end })
}

fn damaged(reason: &str) -> io::Error {
    io::Error::other(format!("it is damaged: {reason}"))
}

/// Hashes and counts the bytes that are read.
struct Input<R> {
    source: R,
    hasher: blake3::Hasher,
    position: u64,
}

impl<R: Read> Input<R> {
    fn read_into(&mut self, buffer: &mut Vec<u8>, bytes: u64) -> io::Result<u64> {
        let read = (&mut self.source).take(bytes).read_to_end(buffer)?;
        self.hasher.update(&buffer[buffer.len() - read..]);
        self.position += read as u64;
        Ok(read as u64)
    }

    fn at_most(&mut self, bytes: u64) -> io::Result<Vec<u8>> {
        let mut buffer = Vec::new();
        self.read_into(&mut buffer, bytes).map(|_| buffer)
    }

    fn append(&mut self, buffer: &mut Vec<u8>, bytes: u64, limit: u64) -> io::Result<()> {
        if bytes > limit {
            return Err(damaged("a length in it is too large"));
        }
        let expected = self.position + bytes;
        if self.read_into(buffer, bytes)? < bytes {
            let found = self.position;
            return Err(io::Error::other(format!("it is truncated: it has {found} of at least {expected} bytes")));
        }
        Ok(())
    }

    fn exactly(&mut self, bytes: u64, limit: u64) -> io::Result<Vec<u8>> {
        let mut buffer = Vec::new();
        self.append(&mut buffer, bytes, limit).map(|()| buffer)
    }

    fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let bytes = self.exactly(N as u64, N as u64)?;
        Ok(std::array::from_fn(|at| bytes[at]))
    }

    fn with_length(&mut self, limit: u64) -> io::Result<Vec<u8>> {
        let bytes = u32::from_le_bytes(self.array()?);
        self.exactly(bytes.into(), limit)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::cell::Cell;

    use super::*;

    fn page(number: u8) -> Bytes {
        pages::page([(vec![2, number], Bytes::from(vec![number; 20]))])
    }

    fn header() -> Header {
        Header::new("test".to_owned(), Some(ClusterIdentity::of_byte(7)), 41)
    }

    pub(in crate::backup) fn saved(state: &StateMachine, pages: u8, lookahead_bytes: usize) -> Vec<u8> {
        let mut writer =
            FileWriter::new(header(), state.state().clone(), (0..pages).map(page).map(Ok), lookahead_bytes);
        let parts = std::iter::from_fn(|| Some(writer.next_parts().expect("written")).filter(|it| !it.is_empty()));
        parts.flatten().flatten().collect()
    }

    /// Three backup files: without a history, with one whose size is in the header, and with a streamed one.
    fn files() -> [(u8, Vec<u8>); 3] {
        [(0, 0), (3, 1_000), (3, 40)].map(|(pages, ahead)| (pages, saved(&StateMachine::default(), pages, ahead)))
    }

    fn refused(bytes: &[u8]) -> String {
        read(bytes, |_| Ok(())).map(|file| file.header).expect_err("not what was written").to_string()
    }

    #[test]
    fn a_backup_round_trips() {
        for (pages, bytes) in files() {
            let mut writes = Vec::new();
            let keep = |page: &[Op]| {
                writes.push(page.to_vec());
                Ok(())
            };
            let file = read(&[&bytes, CHECKPOINTS, b"more"].concat()[..], keep).expect("as it was written");
            assert_eq!((file.header.cluster.as_str(), file.header.index, file.end), ("test", 41, bytes.len() as u64));
            assert_eq!(file.state, StateMachine::default());
            assert_eq!(writes, (0..pages).map(|it| pages::puts(&page(it)).expect("a page")).collect::<Vec<_>>());
        }
    }

    #[test]
    fn a_small_backup_has_the_format_of_earlier_releases() {
        let records = Format::wire("history records", 1).encode(&vec![(vec![2_u8, 0], vec![0_u8; 20])]);
        let machine = StateMachine::default();
        let body =
            [HISTORY_MAGIC, &length(&records).expect("small"), &records, &[0; 4], &machine.state().snapshot()].concat();
        let header = HEADER.encode(&Header { bytes: body.len() as u64, ..header() });
        let mut file = [MAGIC, &length(&header).expect("small"), &header, &body].concat();
        file.extend(blake3::hash(&file).as_bytes());
        assert_eq!(saved(&machine, 1, 1_000), file);
    }

    #[test]
    fn a_large_history_is_read_only_as_it_is_sent() {
        let produced = Cell::new(0);
        let pages = std::iter::repeat_with(|| Ok(page(0))).inspect(|_| produced.set(produced.get() + 1));
        let mut writer = FileWriter::new(header(), StateMachine::default().state().clone(), pages, 40);
        for sent in 2..100 {
            assert!(!writer.next_parts().expect("written").is_empty());
            assert_eq!(produced.get(), sent);
        }
    }

    #[test]
    fn every_flipped_bit_and_truncation_is_detected() {
        for (_, saved) in files() {
            for at in 0..saved.len() {
                for bit in 0..8 {
                    let mut changed = saved.clone();
                    changed[at] ^= 1 << bit;
                    refused(&changed);
                }
                refused(&saved[..at]);
            }
            refused(&[saved.as_slice(), b"\0"].concat());
        }
    }

    #[test]
    fn the_error_names_the_kind_of_damage() {
        assert!(refused(b"{}").contains("not a cluster snapshot,"));
        assert!(refused(b"").contains("not a cluster snapshot,"));
        for (_, saved) in files() {
            assert!(refused(&saved[..saved.len() - CHECKSUM_BYTES - 1]).contains("it is truncated: it has"));
            let mut damaged = saved.clone();
            damaged[saved.len() - CHECKSUM_BYTES - 1] ^= 1;
            assert!(refused(&damaged).contains("it is damaged"));
            let mut newer = saved[..saved.len() - CHECKSUM_BYTES].to_vec();
            newer[MAGIC.len() + LENGTH_BYTES] += 1;
            newer.extend(blake3::hash(&newer).as_bytes());
            assert!(refused(&newer).contains("format version 2"), "{}", refused(&newer));
        }
    }
}
