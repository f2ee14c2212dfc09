//! Numbers a worker's outputs, and tracks which the cluster has stored and which wait for the stable line.

use std::collections::VecDeque;

use rekindle_statemachine::effect::RestartOutputs;
use rekindle_statemachine::limits::{OUTPUTS, OUTPUTS_BYTES};

use super::load::Load;

/// Output bookkeeping of one process.
#[derive(Debug)]
pub(crate) struct Outputs {
    /// Number of the last output of this process, counting those from before its base.
    emitted: u64,
    /// Number of the last output that stands. A process that replays repeats some of them.
    surviving: u64,
    /// Number of the last output that is committed in the cluster's log.
    committed: u64,
    /// Number of the last output that a checkpoint of this process includes.
    saved: u64,
    /// Unreleased outputs, in order. The first entry stands for all that earlier processes emitted.
    waiting: VecDeque<Waiting>,
    /// Their number and size.
    count: u64,
    bytes: u64,
    /// Position at which the process last started, checkpointed or asked at a border. A restart there repeats later outputs.
    mark: u64,
    /// Position from which the last output stands.
    last: u64,
}

#[derive(Clone, Copy, Debug)]
struct Waiting {
    /// Number of the output; 0 for those of earlier processes.
    number: u64,
    /// It is released when the stable line is here.
    stands_from: u64,
    count: u64,
    bytes: u64,
}

impl Outputs {
    /// For a process that starts at `base`.
    pub(crate) fn new(emitted: RestartOutputs, base: u64) -> Self {
        let (count, bytes) = emitted.waiting;
        Outputs {
            emitted: emitted.before,
            surviving: emitted.surviving,
            committed: emitted.surviving,
            saved: emitted.before,
            waiting: VecDeque::from([Waiting { number: 0, stands_from: base, count, bytes }]),
            count,
            bytes,
            mark: base,
            last: 0,
        }
    }

    /// Whether the process has emitted an output at this position that a restart from an earlier checkpoint there would repeat.
    pub(crate) fn come_after(&self, position: u64) -> bool {
        self.last > position
    }

    /// Whether there is such an output that no checkpoint includes yet.
    pub(crate) fn are_unsaved(&self, position: u64) -> bool {
        self.come_after(position) && self.saved < self.emitted
    }

    /// The process has asked at a border, or offered a checkpoint, at this position.
    pub(crate) fn mark(&mut self, position: u64) {
        self.mark = position;
    }

    /// The process has saved a state that includes all its outputs so far.
    pub(crate) fn save(&mut self, position: u64) {
        (self.mark, self.saved) = (position, self.emitted);
    }

    /// Number of the last output of the process.
    pub(crate) fn emitted(&self) -> u64 {
        self.emitted
    }

    /// Number of the last output that the cluster has committed.
    pub(crate) fn committed(&self) -> u64 {
        self.committed
    }

    /// The cluster has committed the outputs up to this one.
    pub(crate) fn commit(&mut self, number: u64) {
        self.committed = self.committed.max(number);
    }

    /// Whether the next output of the process repeats one that stands. If so, it is counted.
    pub(crate) fn repeats(&mut self, position: u64, bytes: usize) -> bool {
        if self.emitted >= self.surviving {
            return false;
        }
        // Its position is known now, so it gets an entry of its own.
        if let Some(earlier) = self.waiting.front_mut().filter(|first| first.number == 0 && first.count > 0) {
            let bytes = earlier.bytes.min(bytes as u64);
            (earlier.count, earlier.bytes) = (earlier.count - 1, earlier.bytes - bytes);
            (self.count, self.bytes) = (self.count - 1, self.bytes - bytes);
        }
        self.push(position, bytes);
        true
    }

    /// How close the unreleased outputs are to their limits.
    pub(crate) fn load(&self) -> Load {
        Load::of(self.count, OUTPUTS).max(Load::of(self.bytes, OUTPUTS_BYTES))
    }

    /// The process emits an output at this position. Returns its number and the position from which it stands.
    pub(crate) fn push(&mut self, position: u64, bytes: usize) -> (u64, u64) {
        let stands_from = position + u64::from(self.mark == position);
        self.last = stands_from;
        self.emitted += 1;
        self.surviving = self.surviving.max(self.emitted);
        self.waiting.push_back(Waiting { number: self.emitted, stands_from, count: 1, bytes: bytes as u64 });
        (self.count, self.bytes) = (self.count + 1, self.bytes + bytes as u64);
        (self.emitted, stands_from)
    }

    /// A checkpoint at `position` that includes the outputs up to number `last` is stored.
    pub(crate) fn cover(&mut self, last: u64, position: u64) {
        let later = self.waiting.iter_mut().rev().take_while(|waiting| waiting.stands_from > position);
        later.filter(|waiting| waiting.number <= last).for_each(|waiting| waiting.stands_from = position);
    }

    /// The stable line is here.
    pub(crate) fn release(&mut self, stable: u64) {
        while let Some(first) = self.waiting.pop_front_if(|first| first.stands_from <= stable) {
            (self.count, self.bytes) = (self.count - first.count, self.bytes - first.bytes);
        }
    }
}
