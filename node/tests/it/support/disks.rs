//! In-memory disks: a reliable one, and one whose writes can be delayed and lost.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::{Arc, Condvar, Mutex};

use rekindle_node::{Disk, Durability, Environment, Op, Table, Visit};

/// Encoded entries by index.
pub(crate) type Log = BTreeMap<u64, Vec<u8>>;
type Pairs = BTreeMap<(Table, Vec<u8>), Vec<u8>>;

/// A disk that never loses data.
#[derive(Default)]
pub(crate) struct MemoryDisk(Mutex<Pairs>);

impl Disk for MemoryDisk {
    fn write(&self, ops: &[Op], _durability: Durability) -> io::Result<()> {
        let mut pairs = self.0.lock().expect("no panic");
        for op in ops {
            match op {
                Op::Put { table, key, value } => {
                    pairs.insert((*table, key.to_vec()), value.to_vec());
                }
                Op::Delete { table, key } => drop(pairs.remove(&(*table, key.to_vec()))),
                Op::DeleteRange { table, from, to } => {
                    pairs.retain(|(place, key), _| place != table || key < &from.to_vec() || key >= &to.to_vec());
                }
            }
        }
        Ok(())
    }

    fn get(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.lock().expect("no panic").get(&(table, key.to_vec())).cloned())
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], visit: Visit<'_>) -> io::Result<()> {
        let pairs = self.0.lock().expect("no panic");
        let range = (Bound::Included((table, from.to_vec())), Bound::Excluded((table, to.to_vec())));
        for ((_, key), value) in pairs.range(range) {
            if visit(key, value).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn last(&self, table: Table) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        let pairs = self.0.lock().expect("no panic");
        Ok(pairs.iter().rfind(|((place, _), _)| *place == table).map(|((_, key), value)| (key.clone(), value.clone())))
    }
}

impl Clone for MemoryDisk {
    /// Copies the current contents.
    fn clone(&self) -> Self {
        MemoryDisk(Mutex::new(self.0.lock().expect("no panic").clone()))
    }
}

impl MemoryDisk {
    /// Removes one pair. Returns whether it existed.
    pub(crate) fn forget(&self, table: Table, key: &[u8]) -> bool {
        self.0.lock().expect("no panic").remove(&(table, key.to_vec())).is_some()
    }

    fn log(&self) -> Log {
        let pairs = self.0.lock().expect("no panic");
        let entries = pairs.iter().filter(|((table, _), _)| *table == Table::Log);
        entries
            .map(|((_, key), value)| (u64::from_be_bytes(key.as_slice().try_into().expect("an index")), value.clone()))
            .collect()
    }
}

/// How a [`SlowDisk`] handles writes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Gate {
    Open,
    /// Writes block.
    Held,
    /// The node was killed, and blocked writes are discarded.
    Lost,
}

/// Wraps a `MemoryDisk` so that its writes can be delayed.
pub(crate) struct SlowDisk {
    stored: Arc<MemoryDisk>,
    gate: Mutex<Gate>,
    moved: Condvar,
}

impl SlowDisk {
    /// Initially, writes are not delayed.
    pub(crate) fn new(stored: Arc<MemoryDisk>) -> Self {
        SlowDisk { stored, gate: Mutex::new(Gate::Open), moved: Condvar::new() }
    }

    /// Blocks all further writes.
    pub(crate) fn hold(&self) {
        self.set(Gate::Held);
    }

    /// Unblocks writes.
    pub(crate) fn go_on(&self) {
        self.set(Gate::Open);
    }

    /// Discards all blocked and further writes. The node must have been killed.
    pub(crate) fn lose(&self) {
        self.set(Gate::Lost);
    }

    fn set(&self, gate: Gate) {
        *self.gate.lock().expect("no panic") = gate;
        self.moved.notify_all();
    }
}

impl Disk for SlowDisk {
    fn write(&self, ops: &[Op], durability: Durability) -> io::Result<()> {
        let gate = self.gate.lock().expect("no panic");
        let gate = self.moved.wait_while(gate, |gate| *gate == Gate::Held).expect("no panic");
        if *gate == Gate::Lost { Ok(()) } else { self.stored.write(ops, durability) }
    }

    fn get(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.stored.get(table, key)
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], visit: Visit<'_>) -> io::Result<()> {
        self.stored.scan(table, from, to, visit)
    }

    fn last(&self, table: Table) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        self.stored.last(table)
    }
}

/// A node's stored data, and the wrapper from its latest start.
type Mounted = (Arc<MemoryDisk>, Arc<SlowDisk>);

/// The disks of a cluster. Stored data outlives the nodes, and each start of a node wraps it in a new [`SlowDisk`].
#[derive(Clone, Default)]
pub(crate) struct Disks(Arc<Mutex<BTreeMap<u64, Mounted>>>);

impl Disks {
    /// The environment for a starting node.
    pub(crate) fn mount(&self, id: u64) -> Environment {
        let mut disks = self.0.lock().expect("no panic");
        let stored = disks.get(&id).map_or_else(Arc::default, |(stored, _)| Arc::clone(stored));
        let slow = Arc::new(SlowDisk::new(Arc::clone(&stored)));
        disks.insert(id, (stored, Arc::clone(&slow)));
        Environment { disk: Some(slow as Arc<dyn Disk>), ..Environment::default() }
    }

    /// The disk from a node's latest start.
    pub(crate) fn of(&self, id: u64) -> Arc<SlowDisk> {
        Arc::clone(&self.0.lock().expect("no panic")[&id].1)
    }

    /// A copy of what a node has stored.
    pub(crate) fn copy(&self, id: u64) -> MemoryDisk {
        MemoryDisk::clone(&self.0.lock().expect("no panic")[&id].0)
    }

    /// Replaces a node's stored data for its next start.
    pub(crate) fn put_back(&self, id: u64, copy: MemoryDisk) {
        self.0.lock().expect("no panic").get_mut(&id).expect("a known node").0 = Arc::new(copy);
    }

    /// The log of each node.
    pub(crate) fn logs(&self) -> BTreeMap<u64, Log> {
        self.0.lock().expect("no panic").iter().map(|(id, (stored, _))| (*id, stored.log())).collect()
    }
}
