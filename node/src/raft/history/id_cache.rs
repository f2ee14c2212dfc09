//! Caches the ids of finished sessions in memory, so that a search for a part of an id reads only the summaries that match.
//!
//! An index on disk would need a key for each position in each id. Here only searches fill the cache, so starts pay nothing.
//!
//! Invariant: a block has the id of every summary in its range that is on disk and no longer buffered.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use rekindle_statemachine::apps::history::{self, SUMMARIES_END, summary_generation, summary_key};
use rekindle_statemachine::apps::summary::Summary;
use rekindle_statemachine::ids::Generation;

use super::HistoryStore;
use crate::raft::store::log_store::corrupt;
use crate::runtime::{lock, memory};
use crate::state::history_buffer::Writes;

/// The most sessions in a block.
pub(super) const BLOCK_SIZE: usize = if cfg!(test) { 16 } else { 1_024 };
/// The oldest blocks are dropped beyond this size, or beyond a fraction of the process's memory limit.
const MAX_BYTES: u64 = 64 << 20;
const MEMORY_DIVISOR: u64 = 64;
/// Follows each id. UTF-8 has no such byte, so no match spans two ids.
const SEPARATOR: u8 = u8::MAX;

/// The ids of the summaries in a range of generations.
pub(super) struct Block {
    /// The lower end of the range.
    pub(super) oldest: Generation,
    /// In lower case.
    ids: Box<[u8]>,
    /// Each session and the end of its id, newest first.
    sessions: Box<[(Generation, usize)]>,
}

impl Block {
    /// The sessions whose id contains `text`, newest first. A session may be repeated.
    pub(super) fn matches<'a>(&'a self, text: &'a str) -> impl Iterator<Item = Generation> + 'a {
        let session_at = |position| self.sessions[self.sessions.partition_point(|(_, end)| *end <= position)].0;
        memchr::memmem::find_iter(&self.ids, text).map(session_at)
    }

    fn bytes(&self) -> u64 {
        (size_of_val(&*self.ids) + size_of_val(&*self.sessions)) as u64
    }
}

#[derive(Default)]
pub(super) struct IdCache {
    /// By the upper end of their ranges, which are disjoint.
    blocks: BTreeMap<Generation, Arc<Block>>,
    /// The number of writes to summaries so far. A block that was read during one is not cached.
    writes: u64,
}

impl IdCache {
    /// The block whose range has this session, and the upper end of that range.
    pub(super) fn block_of(&self, session: Generation) -> Option<(Generation, Arc<Block>)> {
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

    fn insert(&mut self, newest: Generation, block: Arc<Block>, max_bytes: u64) {
        self.blocks.retain(|its_newest, other| *its_newest < block.oldest || other.oldest > newest);
        self.blocks.insert(newest, block);
        let mut bytes: u64 = self.blocks.values().map(|block| block.bytes()).sum();
        while bytes > max_bytes {
            bytes -= self.blocks.pop_first().map_or(bytes, |(_, block)| block.bytes());
        }
    }
}

impl HistoryStore {
    /// Reads the block that begins at `newest` from the disk, and caches it. Blocks.
    pub(super) fn read_ids(&self, newest: Generation) -> io::Result<Arc<Block>> {
        let (writes, next_block) = {
            let cache = lock(&self.ids);
            // Small blocks are read again, or each search under load would leave another one.
            let mut older = cache.blocks.range(..newest).rev();
            (cache.writes, older.find(|(_, block)| block.sessions.len() >= BLOCK_SIZE / 2).map(|(newest, _)| *newest))
        };
        let end = next_block.map_or_else(|| SUMMARIES_END.to_vec(), summary_key);
        let records = self.scan_under(&Writes::default(), &summary_key(newest), &end, BLOCK_SIZE)?;
        let mut ids = Vec::new();
        let mut sessions = Vec::new();
        for (_, value) in &records {
            let summary: Summary = history::decode(value).map_err(corrupt)?;
            ids.extend(summary.id.0.bytes().map(|byte| byte.to_ascii_lowercase()).chain([SEPARATOR]));
            sessions.push((summary.generation, ids.len()));
        }
        let oldest = match sessions.last() {
            Some((last, _)) => *last,
            None => next_block.map_or(Generation(0), |newest| Generation(newest.0 + 1)),
        };
        let block = Arc::new(Block { oldest, ids: ids.into(), sessions: sessions.into() });
        let max_bytes = MAX_BYTES.min(memory::limit_bytes() / MEMORY_DIVISOR);
        let mut cache = lock(&self.ids);
        if cache.writes == writes {
            cache.insert(newest, Arc::clone(&block), max_bytes);
        }
        Ok(block)
    }
}
