//! Merges the logs of several processes by time.
//!
//! Invariants
//! * a line is emitted only once every process's next line is known, so output is in time order; clocks differ between
//!   hosts, and one process's lines keep their order whatever its clock does;
//! * at most one page per process is buffered;
//! * dropped lines are counted, and reported where they were.

use std::collections::{BTreeMap, VecDeque};

use rekindle_proto::v1;

/// Identifies a process by its role index and incarnation.
pub(super) type Process = (u32, u64);

/// A line of a worker log, or a gap in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogContent {
    /// One line.
    Line(v1::LogLine),
    /// This many lines were dropped.
    Missing(u64),
}

#[derive(Debug, Default)]
pub(super) struct Merge {
    logs: BTreeMap<Process, Log>,
}

#[derive(Debug)]
struct Log {
    /// The agent that stores the log.
    agent: String,
    /// Number of the line that is wanted next.
    next: u64,
    /// Entries that were read but not emitted yet, each with its time.
    ready: VecDeque<(u64, LogContent)>,
    /// The last read found no more lines.
    drained: bool,
    /// Its agent did not respond to the last request.
    cut: bool,
    /// The process's log is finished: no more lines will be added.
    over: bool,
}

impl Merge {
    /// Adds a process, to be read from line `from`, unless it is already known.
    pub(super) fn add(&mut self, process: Process, agent: &str, from: u64) {
        let (agent, ready) = (agent.to_owned(), VecDeque::new());
        self.logs.entry(process).or_insert(Log { agent, next: from, ready, drained: false, cut: false, over: false });
    }

    /// Per agent, the positions that must be read before the next entry can be emitted.
    pub(super) fn wanted(&self) -> BTreeMap<String, Vec<v1::LogPlace>> {
        let mut wanted: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for ((role, incarnation), log) in self.logs.iter().filter(|(_, log)| log.ready.is_empty() && !log.drained) {
            let place = v1::LogPlace { role: *role, incarnation: *incarnation, line: log.next };
            wanted.entry(log.agent.clone()).or_default().push(place);
        }
        wanted
    }

    /// Adds a page of a process's log.
    pub(super) fn take(&mut self, read: v1::ProcessLog) {
        let Some(log) = self.logs.get_mut(&(read.role, read.incarnation)) else { return };
        let mut at = 0;
        let ends = read.lines.is_empty();
        let wanted = log.next;
        for line in read.lines.into_iter().filter(|line| line.number >= wanted) {
            at = line.at_ms;
            if line.number > log.next {
                log.ready.push_back((at, LogContent::Missing(line.number - log.next)));
            }
            log.next = line.number + 1;
            log.ready.push_back((at, LogContent::Line(line)));
        }
        if ends && read.next > log.next {
            log.ready.push_back((at, LogContent::Missing(read.next - log.next)));
            log.next = read.next;
        }
        // Also stop if the page had nothing new; otherwise the same request would repeat forever.
        log.drained = log.next >= read.next || log.ready.is_empty();
        (log.cut, log.over) = (false, read.over);
    }

    /// Skips the logs of an agent that does not answer, for now.
    pub(super) fn skip_agent(&mut self, agent: &str) {
        for log in self.logs.values_mut().filter(|log| log.agent == agent && !log.drained) {
            (log.drained, log.cut) = (true, true);
        }
    }

    /// Applies a new listing of the processes. Logs that may have grown are read again, including those whose agent was
    /// not queried.
    pub(super) fn refresh(&mut self, seen: &BTreeMap<Process, (u64, bool)>) {
        for (process, log) in &mut self.logs {
            match seen.get(process) {
                Some((next, over)) => (log.drained, log.over) = (*next <= log.next, *over),
                None => log.drained = log.over,
            }
        }
    }

    /// Removes and returns the earliest buffered entry.
    pub(super) fn pop(&mut self) -> Option<(Process, String, LogContent)> {
        let ready = self.logs.iter().filter_map(|(process, log)| Some((log.ready.front()?.0, *process)));
        let (_, process) = ready.min()?;
        let log = self.logs.get_mut(&process)?;
        let (_, content) = log.ready.pop_front()?;
        Some((process, log.agent.clone(), content))
    }

    /// Whether every process's log is finished and completely read.
    pub(super) fn is_complete(&self) -> bool {
        self.logs.values().all(Log::is_complete)
    }

    /// Whether one process's log is finished and completely read.
    pub(super) fn has_all_of(&self, process: Process) -> bool {
        self.logs.get(&process).is_some_and(Log::is_complete)
    }

    /// The roles whose logs may be incomplete because this agent did not answer.
    pub(super) fn incomplete_roles(&self, agent: &str) -> impl Iterator<Item = u32> {
        self.logs.iter().filter(move |(_, log)| log.agent == agent && log.cut).map(|((role, _), _)| *role)
    }
}

impl Log {
    fn is_complete(&self) -> bool {
        self.over && self.drained && !self.cut
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(number: u64, at_ms: u64) -> v1::LogLine {
        v1::LogLine { number, at_ms, text: String::new() }
    }

    fn read(role: u32, next: u64, lines: &[v1::LogLine]) -> v1::ProcessLog {
        v1::ProcessLog { role, incarnation: 1, first: 1, next, over: true, lines: lines.to_vec() }
    }

    /// Role and number of each line, `-n` for n that are missing.
    fn told(merge: &mut Merge) -> Vec<(u32, i64)> {
        let number = |content| match content {
            LogContent::Line(line) => i64::try_from(line.number).expect("small"),
            LogContent::Missing(count) => -i64::try_from(count).expect("small"),
        };
        std::iter::from_fn(|| merge.pop().map(|((role, _), _, content)| (role, number(content)))).collect()
    }

    #[test]
    fn lines_come_by_time_and_missing_ones_are_counted_in_their_place() {
        let mut merge = Merge::default();
        merge.add((0, 1), "east", 1);
        merge.add((1, 1), "west", 3);
        assert_eq!(merge.wanted().len(), 2);
        merge.take(read(0, 6, &[line(1, 10), line(4, 30)]));
        merge.take(read(1, 4, &[line(3, 20)]));
        assert!(merge.wanted().is_empty() && !merge.is_complete());
        assert_eq!(told(&mut merge), [(0, 1), (1, 3), (0, -2), (0, 4)]);
        // The last line was dropped.
        assert_eq!(merge.wanted()["east"], [v1::LogPlace { role: 0, incarnation: 1, line: 5 }]);
        merge.take(read(0, 6, &[]));
        assert_eq!(told(&mut merge), [(0, -1)]);
        assert!(merge.wanted().is_empty() && merge.is_complete());
    }

    #[test]
    fn an_unresponsive_agent_blocks_nothing_and_is_retried() {
        let mut merge = Merge::default();
        merge.add((0, 1), "east", 1);
        merge.skip_agent("east");
        assert!(merge.wanted().is_empty() && !merge.is_complete());
        merge.refresh(&BTreeMap::from([((0, 1), (2, true))]));
        assert_eq!(merge.wanted().len(), 1);
        merge.take(read(0, 2, &[line(1, 10)]));
        merge.refresh(&BTreeMap::new());
        assert!(merge.is_complete());
    }
}
