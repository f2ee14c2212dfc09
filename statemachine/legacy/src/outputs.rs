//! Holds a role's outputs, and releases each once no failure can undo it: when the stable line has passed it, or the session has completed.
//!
//! Invariants
//! * outputs are numbered consecutively from 1, and a released output never changes;
//! * every output that a role emitted before a position is recorded here before the log knows the role at that
//!   position.

use std::collections::VecDeque;

use rekindle_model::cluster::features::{Feature, Level};
use rekindle_model::reply::Rejection;
use rekindle_model::shared::Shared;
use serde::{Deserialize, Serialize};

use crate::limits;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outputs {
    /// The retained outputs, in order.
    kept: VecDeque<Shared<Output>>,
    /// The number of leading outputs that were deleted, all after their release.
    forgotten: u64,
    /// The number of retained outputs that are released.
    released: usize,
    released_bytes: usize,
    /// The number of outputs, including deleted ones, at the role's last restart. Stored so that later outputs, also
    /// those emitted during replay, do not change the directive that started the process.
    surviving: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Output {
    /// The lowest position from which a restarted process would not emit this output again.
    stands_from: u64,
    /// JSON text.
    data: Vec<u8>,
}

/// What a role's next process must know about the outputs that the role has already emitted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartOutputs {
    /// The number of outputs before the position at which the process starts.
    pub before: u64,
    /// The number of outputs that survive the rollback. The process may repeat some of them.
    pub surviving: u64,
    /// How many of them are not released, and their size.
    pub waiting: (u64, u64),
}

impl Outputs {
    /// Records the output with this number. A duplicate is ignored.
    pub(crate) fn push(&mut self, number: u64, stands_from: u64, data: &[u8]) -> Result<(), Rejection> {
        if data.len() > limits::OUTPUT_BYTES {
            return Err(Rejection::limit("bytes of an output", limits::OUTPUT_BYTES));
        }
        let next = self.forgotten + self.kept.len() as u64 + 1;
        if number > next {
            return Err(Rejection::Early { next, named: number });
        }
        if number == next {
            // A replaying worker may emit more outputs than before; keep the positions sorted.
            let last = self.kept.back().map_or(0, |output| output.stands_from);
            let stands_from = stands_from.max(last);
            self.kept.push_back(Shared::new(Output { stands_from, data: data.to_vec() }));
        }
        Ok(())
    }

    /// Rolls back to this position.
    pub(crate) fn undo(&mut self, position: u64) {
        self.kept.truncate(self.surviving_at(position).max(self.released));
        self.surviving = self.forgotten + self.kept.len() as u64;
    }

    /// Releases the outputs up to the stable line.
    pub(crate) fn release_until(&mut self, stable: u64, level: Level) {
        let count = self.surviving_at(stable).saturating_sub(self.released);
        if !level.has(Feature::OutputRetention) {
            self.release(count);
            self.trim(limits::OUTPUTS_BYTES);
        } else if count > 0 {
            // Trim first: no reader has had a chance to read the new ones.
            self.trim(limits::OUTPUTS_BYTES);
            self.release(count);
        }
    }

    /// The session has ended. Unreleased outputs are released if it completed, and discarded otherwise.
    pub(crate) fn end(&mut self, completed: bool, level: Level) {
        if !completed {
            self.kept.truncate(self.released);
        }
        self.release(self.kept.len() - self.released);
        if !level.has(Feature::OutputRetention) {
            self.trim(limits::OUTPUTS_LEFT_BYTES);
        }
    }

    /// The checkpoint at `position` includes the outputs up to number `last`: a process that starts there does not repeat them.
    pub(crate) fn cover(&mut self, last: u64, position: u64) {
        let covered = usize::try_from(last.saturating_sub(self.forgotten)).unwrap_or(usize::MAX);
        let surviving = self.surviving_at(position);
        for output in self.kept.iter_mut().take(covered).skip(surviving) {
            output.to_mut().stands_from = position;
        }
    }

    /// Whether any output waits for the stable line.
    pub(crate) fn has_unreleased(&self) -> bool {
        self.released < self.kept.len()
    }

    /// Size of the released outputs that are kept.
    pub(crate) fn released_bytes(&self) -> usize {
        self.released_bytes
    }

    /// Releases the next `count` outputs.
    fn release(&mut self, count: usize) {
        let sizes = self.kept.range(self.released..self.released + count).map(|output| output.data.len());
        self.released_bytes += sizes.sum::<usize>();
        self.released += count;
    }

    /// Deletes the oldest released outputs until the rest fit into `most_bytes` and the limit on their number.
    pub(crate) fn trim(&mut self, most_bytes: usize) {
        while self.released > limits::OUTPUTS || self.released_bytes > most_bytes {
            let Some(oldest) = self.kept.pop_front() else { return };
            self.released_bytes -= oldest.data.len();
            self.released -= 1;
            self.forgotten += 1;
        }
    }

    /// The number of retained outputs that a process which resumes at this position does not emit again.
    fn surviving_at(&self, position: u64) -> usize {
        self.kept.partition_point(|output| output.stands_from <= position)
    }

    /// The output state for a process that starts at `base`, with the role at its last event.
    pub(crate) fn for_restart(&self, base: u64) -> RestartOutputs {
        let known = usize::try_from(self.surviving.saturating_sub(self.forgotten)).unwrap_or(usize::MAX);
        let known = known.min(self.kept.len()).max(self.released);
        let waiting = self.kept.range(self.released..known).map(|output| output.data.len() as u64);
        RestartOutputs {
            before: self.forgotten + self.surviving_at(base).min(known) as u64,
            surviving: self.surviving,
            waiting: (waiting.len() as u64, waiting.sum()),
        }
    }

    /// The retained, released outputs after the first `after`, each with its number.
    pub(crate) fn released(&self, after: u64) -> impl Iterator<Item = (u64, &[u8])> {
        let known = usize::try_from(after.saturating_sub(self.forgotten)).unwrap_or(usize::MAX).min(self.released);
        let numbers = self.forgotten + known as u64 + 1..;
        numbers.zip(self.kept.range(known..self.released).map(|output| output.data.as_slice()))
    }

    /// The number of deleted outputs, and the retained ones that a process at this position does not emit again.
    pub(crate) fn before(&self, position: u64) -> (u64, impl Iterator<Item = &[u8]>) {
        let kept = self.kept.range(..self.surviving_at(position).max(self.released));
        (self.forgotten, kept.map(|output| output.data.as_slice()))
    }

    /// Whether the invariants hold.
    pub(crate) fn invariants_hold(&self) -> bool {
        self.released <= self.kept.len()
            && self.released_bytes == self.kept.range(..self.released).map(|output| output.data.len()).sum::<usize>()
            && self.kept.iter().is_sorted_by_key(|output| output.stands_from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(outputs: &Outputs, after: u64) -> Vec<(u64, String)> {
        let text = |(number, data): (u64, &[u8])| (number, String::from_utf8_lossy(data).into_owned());
        outputs.released(after).map(text).collect()
    }

    #[test]
    fn a_reader_can_get_all_outputs_of_a_release_and_of_the_end() {
        let (mut outputs, large) = (Outputs::default(), vec![b'1'; limits::OUTPUT_BYTES]);
        let batch = (limits::OUTPUTS_BYTES / large.len()) as u64 + 1;
        for number in 1..=2 * batch {
            assert_eq!(outputs.push(number, number.div_ceil(batch), &large), Ok(()));
        }
        outputs.release_until(1, Level::HIGHEST);
        assert_eq!(outputs.released(0).count() as u64, batch);
        outputs.end(true, Level::HIGHEST);
        assert_eq!(outputs.released(0).count() as u64, 2 * batch);
        assert!(outputs.invariants_hold());
    }

    #[test]
    fn outputs_that_a_checkpoint_covers_survive_a_rollback_to_it() {
        let mut outputs = Outputs::default();
        for number in 1..=3 {
            assert_eq!(outputs.push(number, 5, b"0"), Ok(()));
        }
        outputs.cover(2, 4);
        outputs.undo(4);
        assert_eq!(outputs.for_restart(4), RestartOutputs { before: 2, surviving: 2, waiting: (2, 2) });
    }

    #[test]
    fn outputs_that_a_failure_can_undo_are_not_released() {
        let mut outputs = Outputs::default();
        for (number, stands_from) in [(1, 1), (2, 2), (3, 2), (4, 3)] {
            assert_eq!(outputs.push(number, stands_from, number.to_string().as_bytes()), Ok(()));
        }
        assert_eq!(outputs.push(2, 9, b"again"), Ok(()));
        assert_eq!(outputs.push(6, 9, b"6"), Err(Rejection::Early { next: 5, named: 6 }));
        assert_eq!(read(&outputs, 0), []);
        outputs.release_until(1, Level(4));
        assert_eq!(read(&outputs, 0), [(1, "1".to_owned())]);
        outputs.undo(2);
        assert_eq!(outputs.for_restart(1), RestartOutputs { before: 1, surviving: 3, waiting: (2, 2) });
        assert_eq!(outputs.push(4, 3, b"another"), Ok(()));
        assert_eq!(outputs.for_restart(1).surviving, 3, "an order that is given stays as it is");
        outputs.release_until(3, Level(4));
        assert_eq!(read(&outputs, 3), [(4, "another".to_owned())]);
        assert_eq!(read(&outputs, 9), []);
        assert!(outputs.invariants_hold());
    }

    #[test]
    fn outputs_stay_ordered_when_a_replay_emits_different_ones() {
        let mut outputs = Outputs::default();
        for (number, stands_from) in [(1, 1), (2, 3), (3, 1)] {
            assert_eq!(outputs.push(number, stands_from, b"x"), Ok(()));
        }
        assert!(outputs.invariants_hold());
        outputs.release_until(2, Level(4));
        assert_eq!(read(&outputs, 0).len(), 1);
    }

    #[test]
    fn the_end_releases_outputs_only_if_the_session_completed() {
        for completed in [true, false] {
            let mut outputs = Outputs::default();
            (1..=3).for_each(|number| assert_eq!(outputs.push(number, number, b"x"), Ok(())));
            outputs.release_until(1, Level(4));
            outputs.end(completed, Level(4));
            assert_eq!(read(&outputs, 0).len(), if completed { 3 } else { 1 });
        }
    }

    #[test]
    fn old_outputs_are_deleted_without_renumbering() {
        let mut outputs = Outputs::default();
        let count = limits::OUTPUTS as u64 + 10;
        (1..=count).for_each(|number| assert_eq!(outputs.push(number, number, b"x"), Ok(())));
        outputs.release_until(count - 1, Level(4));
        assert_eq!(read(&outputs, 0).first(), Some(&(10, "x".to_owned())));
        assert_eq!(read(&outputs, count - 2), [(count - 1, "x".to_owned())]);
        outputs.undo(count);
        assert_eq!(outputs.for_restart(count), RestartOutputs { before: count, surviving: count, waiting: (1, 1) });
        let large = vec![b'x'; limits::OUTPUT_BYTES];
        let last = count + (limits::OUTPUTS_LEFT_BYTES / limits::OUTPUT_BYTES) as u64 + 2;
        (count + 1..=last).for_each(|number| assert_eq!(outputs.push(number, number, &large), Ok(())));
        outputs.end(true, Level(4));
        assert_eq!(read(&outputs, 0).len(), limits::OUTPUTS_LEFT_BYTES / limits::OUTPUT_BYTES);
        assert!(outputs.invariants_hold());
    }
}
