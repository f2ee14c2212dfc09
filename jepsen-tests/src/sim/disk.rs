//! A node's simulated disk. Synced writes always survive; some unsynced writes may.
//!
//! The real database has checksums, so corrupt data causes a read error and is never returned.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::{Bound, ControlFlow};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use rekindle_node::{Disk as NodeDisk, Durability, FreeSpace, Op, Table, Visit, Volume};
use rekindle_state::history::is_record_key;

use super::machine::Time;
use super::network::Net;
use super::setting::{Span, within};
use crate::schedule::SeededRng;

type Pairs = BTreeMap<(Table, Bytes), Bytes>;

const SIZE: u64 = 1 << 40;
/// The error for a read of corrupted data.
pub(super) const CORRUPTION_ERROR: &str = "checksum mismatch";

/// Clones share the same disk.
#[derive(Clone)]
pub(super) struct Disk {
    time: Time,
    /// Used to silence the disk's machine when a write fails.
    net: Net,
    machine: usize,
    state: Arc<Mutex<State>>,
}

struct State {
    dice: SeededRng,
    /// The contents as the running node sees them.
    pairs: Pairs,
    /// The contents that are durable.
    synced: Pairs,
    /// Writes that are not durable yet, each with the time at which its sync completes, if one was requested.
    journal: VecDeque<(Vec<Op>, Option<Duration>)>,
    /// When the last sync completes.
    busy: Duration,
    sync: Span,
    /// Extra latency of each sync.
    slow: Duration,
    full: bool,
    fails: bool,
    failed: bool,
    damage: Damage,
}

#[derive(Default)]
struct Damage {
    /// The key-value pair that is unreadable until it is overwritten.
    pair: Option<((Table, Bytes), Bytes)>,
    /// Whether the current process has tried to read it.
    shown: bool,
}

fn apply(pairs: &mut Pairs, ops: &[Op]) {
    for op in ops {
        match op {
            Op::Put { table, key, value } => drop(pairs.insert((*table, key.clone()), value.clone())),
            Op::Delete { table, key } => drop(pairs.remove(&(*table, key.clone()))),
            Op::DeleteRange { table, from, to } if from < to => {
                let range = (*table, from.clone())..(*table, to.clone());
                let gone: Vec<_> = pairs.range(range).map(|(key, _)| key.clone()).collect();
                for key in gone {
                    pairs.remove(&key);
                }
            }
            Op::DeleteRange { .. } => {}
        }
    }
}

impl Damage {
    /// Fails if the pair being read is the corrupt one.
    fn read(&mut self, table: Table, key: &[u8], value: &[u8]) -> io::Result<()> {
        if self.pair.as_ref().is_some_and(|((of, at), its)| (*of, &at[..], &its[..]) == (table, key, value)) {
            self.shown = true;
            return Err(io::Error::new(io::ErrorKind::InvalidData, CORRUPTION_ERROR));
        }
        Ok(())
    }
}

impl State {
    /// Applies the syncs that have completed by `now`.
    fn settle(&mut self, now: Duration) {
        let over = |synced: &Option<Duration>| synced.is_some_and(|at| at <= now);
        let Some(last) = self.journal.iter().rposition(|(_, synced)| over(synced)) else { return };
        for (ops, _) in self.journal.drain(..=last) {
            apply(&mut self.synced, &ops);
        }
    }
}

impl Disk {
    pub(super) fn new(time: Time, net: Net, machine: usize, dice: SeededRng, sync: Span) -> Self {
        let state = State {
            dice,
            pairs: Pairs::new(),
            synced: Pairs::new(),
            journal: VecDeque::new(),
            busy: Duration::ZERO,
            sync,
            slow: Duration::ZERO,
            full: false,
            fails: false,
            failed: false,
            damage: Damage::default(),
        };
        Disk { time, net, machine, state: Arc::new(Mutex::new(state)) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Simulates a power loss. A random prefix of the unsynced writes survives; torn writes do not.
    pub(super) fn lose_power(&self) {
        let mut state = self.state();
        state.settle(self.time.now());
        let most = state.journal.len() + 1;
        let survive = state.dice.below(most);
        let State { journal, synced, .. } = &mut *state;
        journal.drain(..).take(survive).for_each(|(ops, _)| apply(synced, &ops));
        state.pairs = state.synced.clone();
    }

    /// Returns a function that puts back the current contents.
    pub(super) fn back_up(&self) -> impl FnOnce() + use<> {
        let disk = self.clone();
        let pairs = self.state().pairs.clone();
        move || {
            let mut state = disk.state();
            state.journal.clear();
            state.synced.clone_from(&pairs);
            state.pairs = pairs;
        }
    }

    /// Erases the disk.
    pub(super) fn wipe(&self) {
        let mut state = self.state();
        (state.pairs, state.synced, state.journal, state.damage) = Default::default();
    }

    /// Corrupts a random pair, choosing the table uniformly first. Returns `false` if the disk is empty.
    pub(super) fn damage(&self, dice: &mut SeededRng) -> bool {
        let mut state = self.state();
        let mut tables: Vec<Table> = state.pairs.keys().map(|(table, _)| *table).collect();
        tables.dedup();
        let Some(table) = tables.get(dice.below(tables.len().max(1))) else { return false };
        let pairs: Vec<_> = state.pairs.iter().filter(|((of, _), _)| of == table).collect();
        let (key, value) = pairs[dice.below(pairs.len())];
        state.damage.pair = Some((key.clone(), value.clone()));
        true
    }

    /// Called when the node restarts.
    pub(super) fn open(&self) {
        self.state().damage.shown = false;
    }

    /// Whether the current process has read corrupt data.
    pub(super) fn has_shown_damage(&self) -> bool {
        self.state().damage.shown
    }

    /// Runs `look` with the corruption hidden, for invariant checks.
    pub(super) fn undamaged<T>(&self, look: impl FnOnce() -> T) -> T {
        let damaged = self.state().damage.pair.take();
        let seen = look();
        self.state().damage.pair = damaged;
        seen
    }

    /// Sets the extra latency of each sync.
    pub(super) fn slow(&self, by: Duration) {
        self.state().slow = by;
    }

    /// Sets whether the disk is full.
    pub(super) fn fill(&self, full: bool) {
        self.state().full = full;
    }

    /// Makes the next write fail.
    pub(super) fn fail(&self) {
        self.state().fails = true;
    }

    /// Whether a write has failed since the last call.
    pub(super) fn has_failed(&self) -> bool {
        std::mem::take(&mut self.state().failed)
    }

    /// Clears all faults.
    pub(super) fn heal(&self) {
        let mut state = self.state();
        (state.slow, state.full, state.fails, state.damage.pair) = (Duration::ZERO, false, false, None);
    }
}

impl NodeDisk for Disk {
    fn write(&self, ops: &[Op], durability: Durability) -> io::Result<()> {
        let mut state = self.state();
        let now = self.time.now();
        if std::mem::take(&mut state.fails) {
            state.failed = true;
            // A failed write may or may not have reached the disk.
            if state.dice.below(2) == 0 {
                apply(&mut state.pairs, ops);
                state.journal.push_back((ops.to_vec(), None));
            }
            drop(state);
            // A real node exits before any peer can observe it. This thread must continue, so silence the machine.
            self.net.darken(self.machine);
            panic!("a write fails");
        }
        state.settle(now);
        let synced = (durability == Durability::Synced).then(|| {
            let State { dice, sync, slow, busy, .. } = &mut *state;
            *busy = now.max(*busy) + within(dice, *sync) + *slow;
            *busy
        });
        apply(&mut state.pairs, ops);
        state.journal.push_back((ops.to_vec(), synced));
        Ok(())
    }

    fn settled(&self) -> BoxFuture<'static, ()> {
        let wait = self.state().busy.saturating_sub(self.time.now());
        Box::pin(async move {
            if !wait.is_zero() {
                tokio::time::sleep(wait).await;
            }
        })
    }

    fn get(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let mut state = self.state();
        let Some(value) = state.pairs.get(&(table, Bytes::copy_from_slice(key))).cloned() else { return Ok(None) };
        let was_shown = state.damage.shown;
        let read = state.damage.read(table, key, &value);
        // A node does not stop for the record of an offloaded session, but fetches it from a peer.
        if key.strip_prefix(b"history/").is_some_and(is_record_key) {
            state.damage.shown = was_shown;
        }
        read.map(|()| Some(value.to_vec()))
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], visit: Visit<'_>) -> io::Result<()> {
        let end = |key: &[u8]| (table, Bytes::copy_from_slice(key));
        if from < to {
            let State { pairs, damage, .. } = &mut *self.state();
            for ((_, key), value) in pairs.range((Bound::Included(end(from)), Bound::Excluded(end(to)))) {
                damage.read(table, key, value)?;
                if visit(key, value) == ControlFlow::Break(()) {
                    break;
                }
            }
        }
        Ok(())
    }

    fn last(&self, table: Table) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        let State { pairs, damage, .. } = &mut *self.state();
        // Greater than every key, because keys are shorter than this.
        let after = (table, Bytes::from_static(&[u8::MAX; 64]));
        let last = pairs.range(..after).next_back().filter(|((of, _), _)| *of == table);
        last.map(|((_, key), value)| damage.read(table, key, value).map(|()| (key.to_vec(), value.to_vec())))
            .transpose()
    }
}

impl FreeSpace for Disk {
    fn look(&self) -> io::Result<Volume> {
        Ok(Volume { total: SIZE, free: if self.state().full { 0 } else { SIZE } })
    }
}
