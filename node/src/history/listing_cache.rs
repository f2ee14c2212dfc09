//! Caches what the search index has no terms for: the ids, times and versions of finished sessions, and whether they are roots. A search
//! by those then reads only the summaries that match.
//!
//! An index on disk would need a key for each position in each id. Here only searches fill the cache, so starts pay nothing.
//!
//! Invariant: a block has a row for every summary in its range that is on disk and no longer buffered.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use rekindle_model::ids::Generation;
use rekindle_model::revision::rollout::DEFAULT_VERSION;
use rekindle_model::session::provenance::{PARENT_LABEL, parent_id};
use rekindle_model::session::summary::Summary;
use rekindle_proto::v1;
use rekindle_state::history::{self, SUMMARIES_END, summary_generation, summary_key};

use super::HistoryStore;
use crate::runtime::{lock, memory};
use crate::state::history_buffer::Writes;
use crate::storage::corrupt;

/// The most sessions in a block.
pub(super) const BLOCK_SIZE: usize = if cfg!(test) { 16 } else { 1_024 };
/// Beside indexed filters, a search reads one block for this many candidates, which takes about as long as reading those.
const CANDIDATES_PER_BLOCK: usize = BLOCK_SIZE / 8;
/// The oldest blocks are dropped beyond this size, or beyond a fraction of the process's memory limit.
const MAX_BYTES: u64 = 64 << 20;
const MEMORY_DIVISOR: u64 = 64;
/// Follows each id. UTF-8 has no such byte, so no match spans two ids.
const SEPARATOR: u8 = u8::MAX;

/// Whether a session with these named versions matches a listing's `version`, which is the app's or `ROLE=VERSION`.
pub(crate) fn has_version(named: &BTreeMap<String, String>, wanted: &str) -> bool {
    let version_of = |role: &str| named.get(role).map_or(DEFAULT_VERSION, String::as_str);
    let is_of_role = || wanted.split_once('=').is_some_and(|(role, version)| version_of(role) == version);
    wanted.is_empty() || version_of("") == wanted || is_of_role()
}

struct Row {
    session: Generation,
    started_ms: u64,
    ended_ms: u64,
    /// Positions in the block's `ids` and `versions`.
    id_end: usize,
    versions: usize,
    is_root: bool,
}

/// The summaries in a range of generations.
#[derive(Default)]
struct Block {
    /// The lower end of the range.
    oldest: Generation,
    /// Newest first.
    rows: Vec<Row>,
    /// In lower case.
    ids: Vec<u8>,
    /// Without duplicates.
    versions: Vec<BTreeMap<String, String>>,
}

impl Block {
    fn push(&mut self, summary: Summary) {
        let Summary { id, generation: session, started, finished, labels, provenance, versions, .. } = summary;
        self.ids.extend(id.0.bytes().map(|byte| byte.to_ascii_lowercase()).chain([SEPARATOR]));
        let known = self.versions.iter().position(|known| *known == versions);
        self.rows.push(Row {
            session,
            started_ms: started.0,
            ended_ms: finished.map_or(0, |time| time.0),
            id_end: self.ids.len(),
            versions: known.unwrap_or(self.versions.len()),
            is_root: parent_id(&id, provenance.as_deref(), labels.get(PARENT_LABEL)).is_none(),
        });
        self.versions.extend(known.is_none().then_some(versions));
        self.oldest = session;
    }

    /// Newest first. A session may be repeated.
    fn matches(&self, request: &v1::AppListRequest) -> Vec<Generation> {
        let is_wanted: Vec<bool> = self.versions.iter().map(|named| has_version(named, &request.version)).collect();
        let check = |row: &Row| {
            let is_within = request.covers_times(row.started_ms, row.ended_ms);
            (is_within && is_wanted[row.versions] && (row.is_root || !request.roots)).then_some(row.session)
        };
        if request.search.is_empty() {
            return self.rows.iter().filter_map(check).collect();
        }
        let row_at = |position| &self.rows[self.rows.partition_point(|row| row.id_end <= position)];
        memchr::memmem::find_iter(&self.ids, &request.search.to_ascii_lowercase())
            .map(row_at)
            .filter_map(check)
            .collect()
    }
}

#[derive(Default)]
pub(super) struct ListingCache {
    /// By the upper end of their ranges, which are disjoint.
    blocks: BTreeMap<Generation, Arc<Block>>,
    /// The number of writes to summaries so far. A block that was read during one is not cached.
    writes: u64,
}

impl ListingCache {
    /// The block whose range has this session, and the upper end of that range.
    fn block_of(&self, session: Generation) -> Option<(Generation, Arc<Block>)> {
        let (newest, block) = self.blocks.range(session..).next()?;
        (block.oldest <= session).then(|| (*newest, Arc::clone(block)))
    }

    /// Drops the blocks that `writes` have outdated. The caller has written them, and has not yet cleared the buffer.
    pub(super) fn invalidate(&mut self, writes: &Writes) {
        for session in writes.records.range(..SUMMARIES_END.to_vec()).filter_map(|(key, _)| summary_generation(key)) {
            self.writes += 1;
            if let Some((newest, _)) = self.block_of(session) {
                self.blocks.remove(&newest);
            }
        }
    }

    pub(super) fn clear(&mut self) {
        *self = ListingCache { blocks: BTreeMap::new(), writes: self.writes + 1 };
    }

    fn insert(&mut self, newest: Generation, block: Arc<Block>, max_bytes: u64) {
        self.blocks.retain(|its_newest, other| *its_newest < block.oldest || other.oldest > newest);
        self.blocks.insert(newest, block);
        let size = |block: &Arc<Block>| (block.ids.capacity() + block.rows.capacity() * size_of::<Row>()) as u64;
        let mut bytes: u64 = self.blocks.values().map(size).sum();
        while bytes > max_bytes {
            bytes -= self.blocks.pop_first().map_or(bytes, |(_, block)| size(&block));
        }
    }
}

/// The sessions on disk that pass the cached filters of a request, newest first.
#[derive(Default)]
pub(crate) struct Sieve {
    ahead: VecDeque<Generation>,
    /// The lower end of the last block that was searched.
    searched: Option<Generation>,
    /// The number of candidates so far that were not cached.
    misses: usize,
    /// The number of summaries that it has read from the disk.
    pub(crate) reads: usize,
}

impl Sieve {
    /// `is_alone` means that no index narrows the search.
    pub(super) fn seek(
        &mut self,
        store: &HistoryStore,
        request: &v1::AppListRequest,
        newest: Generation,
        is_alone: bool,
    ) -> io::Result<Option<Generation>> {
        self.ahead.drain(..self.ahead.partition_point(|session| *session > newest));
        while self.ahead.is_empty() && self.searched != Some(Generation(0)) {
            let from = self.searched.map_or(newest, |oldest| newest.min(Generation(oldest.0 - 1)));
            let cached = lock(&store.listings).block_of(from).map(|(_, block)| block);
            let is_cached = cached.is_some();
            self.misses += usize::from(!is_cached);
            let block = match cached {
                Some(block) => block,
                None if is_alone || self.misses.is_multiple_of(CANDIDATES_PER_BLOCK) => store.read_block(from)?,
                None => return Ok(Some(from)),
            };
            self.reads += if is_cached { 0 } else { block.rows.len() };
            // After a read from the disk, the search gets a candidate with which to check its limits.
            let last = (!is_cached).then_some(block.oldest);
            self.ahead.extend(block.matches(request).into_iter().filter(|session| *session <= from).chain(last));
            self.searched = Some(block.oldest);
        }
        Ok(self.ahead.front().copied())
    }
}

impl HistoryStore {
    /// Reads the block that begins at `newest` from the disk, and caches it. Blocks.
    fn read_block(&self, newest: Generation) -> io::Result<Arc<Block>> {
        let (writes, next_block) = {
            let cache = lock(&self.listings);
            // Small blocks are read again, or each search under load would leave another one.
            let mut older = cache.blocks.range(..newest).rev();
            (cache.writes, older.find(|(_, block)| block.rows.len() >= BLOCK_SIZE / 2).map(|(newest, _)| *newest))
        };
        let end = next_block.map_or_else(|| SUMMARIES_END.to_vec(), summary_key);
        let mut block = Block { oldest: Generation(next_block.map_or(0, |next| next.0 + 1)), ..Block::default() };
        for (_, value) in self.scan_under(&Writes::default(), &summary_key(newest), &end, BLOCK_SIZE)? {
            match history::decode(&value) {
                // It begins the next block, so only a search that gets that far fails.
                Err(_) if !block.rows.is_empty() => break,
                summary => block.push(summary.map_err(corrupt)?),
            }
        }
        let block = Arc::new(block);
        let max_bytes = MAX_BYTES.min(memory::limit_bytes() / MEMORY_DIVISOR);
        let mut cache = lock(&self.listings);
        if cache.writes == writes {
            cache.insert(newest, Arc::clone(&block), max_bytes);
        }
        Ok(block)
    }
}
