//! The logs of all processes that ran here, in segments of bounded size.
//!
//! Invariants
//! * a role's newest process uses at most half of the role's capacity, and all earlier ones at most the other half, so
//!   output after a restart never displaces the end of the previous process's log;
//! * all logs together stay within the total capacity; the oldest segments are deleted first;
//! * lines that cannot be written are dropped, which leaves a gap in their numbers.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use rekindle_proto::v1;
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::ids::{Incarnation, SessionKey};

use super::Process;
use super::line::{self, millis};
use super::medium::{FoundSegment, Medium, SegmentKey, SegmentPath, label};

/// Buffered lines are written when they reach this size.
const FLUSH_BYTES: u64 = 64 << 10;
/// Charged for each segment in addition to its content, because an empty log takes space too.
const SEGMENT_OVERHEAD_BYTES: u64 = 16 << 10;
/// Maximum size of the text in one reply.
const MAX_PAGE_BYTES: usize = 64 << 10;

/// Retention limits. Sizes are in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capacity {
    /// The most bytes per role.
    pub(super) role: u64,
    /// The most bytes in total.
    pub(super) total: u64,
    /// The most exited processes whose logs are kept. Each has at least one file.
    pub(super) exited: usize,
}

#[derive(Debug)]
pub(super) struct Logs {
    medium: Medium,
    capacity: Capacity,
    processes: BTreeMap<Process, Log>,
    /// Processes with lines that are not written yet.
    unwritten: Vec<Process>,
    /// The total size of all segments, including overhead.
    cost: u64,
    /// A write error was logged. Suppresses further warnings until a write succeeds.
    failing: bool,
}

/// The log of one process.
#[derive(Debug, Default)]
struct Log {
    label: String,
    /// Oldest first.
    segments: VecDeque<SegmentInfo>,
    /// The number of its next line. For a log left by an earlier agent, it is looked up on demand.
    next: Option<u64>,
    /// Lines that are not written yet, and the number of the first.
    unwritten: (u64, Vec<u8>),
    /// Its last segment may end in the middle of a line.
    torn: bool,
    /// The process logs nothing more.
    over: bool,
}

/// Metadata of one segment of a log.
#[derive(Debug)]
struct SegmentInfo {
    first: u64,
    bytes: u64,
    written_ms: u64,
}

impl Logs {
    /// Opens the logs, including those that an earlier agent left.
    pub(super) fn open(medium: Medium, capacity: Capacity) -> Self {
        let found = medium.found().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the worker logs of an earlier agent");
            Vec::new()
        });
        let mut logs =
            Logs { medium, capacity, processes: BTreeMap::new(), unwritten: Vec::new(), cost: 0, failing: false };
        for FoundSegment { content, bytes, written_ms } in found {
            let SegmentKey { session, role, label, incarnation, first } = content;
            let log = logs.processes.entry(Process { session: Arc::new(session), role, incarnation }).or_default();
            log.segments.push_back(SegmentInfo { first, bytes, written_ms });
            (log.label, log.over) = (label, true);
            logs.cost += bytes + SEGMENT_OVERHEAD_BYTES;
        }
        for log in logs.processes.values_mut() {
            log.segments.make_contiguous().sort_by_key(|segment| segment.first);
        }
        logs.enforce_total_capacity();
        logs.limit_exited();
        logs
    }

    /// The sessions that have archived logs.
    pub(super) fn sessions(&self) -> impl Iterator<Item = &Arc<SessionKey>> {
        self.processes.keys().map(|process| &process.session)
    }

    /// Creates the log of a new process, so that it is listed even if it never logs anything.
    pub(super) fn begin(&mut self, process: &Process, role: &str) {
        let log = self.processes.entry(process.clone()).or_default();
        log.over = false;
        if log.segments.is_empty() {
            log.label = label(role);
            let next = *log.next.get_or_insert(1);
            self.write(process, next, &[]);
            self.enforce_role_capacity(process);
        }
    }

    /// Appends a line. Lines that arrive after their session was deleted are ignored.
    pub(super) fn add(&mut self, process: &Process, at_ms: u64, text: &str) {
        let next = self.next(process);
        let Some(log) = self.processes.get_mut(process) else { return };
        let (first, lines) = &mut log.unwritten;
        if lines.is_empty() {
            *first = next;
            self.unwritten.push(process.clone());
        }
        line::write(lines, next, at_ms, text);
        log.next = Some(next + 1);
        if lines.len() as u64 >= FLUSH_BYTES.min(self.capacity.segment()) {
            self.flush();
        }
    }

    /// Skips the numbers of dropped lines.
    pub(super) fn skip(&mut self, process: &Process, lines: u64) {
        let next = self.next(process);
        if let Some(log) = self.processes.get_mut(process) {
            log.next = Some(next + lines);
        }
    }

    /// Marks a process's log as finished.
    pub(super) fn end(&mut self, process: &Process) {
        if let Some(log) = self.processes.get_mut(process) {
            log.over = true;
        }
        self.limit_exited();
    }

    /// Deletes a session's logs.
    pub(super) fn forget(&mut self, session: &Arc<SessionKey>) {
        let gone: Vec<_> = self.processes.range(Process::all_of(session)).map(|(process, _)| process.clone()).collect();
        for process in gone {
            while self.drop_oldest(&process) {}
            self.processes.remove(&process);
        }
    }

    /// Writes the buffered lines.
    pub(super) fn flush(&mut self) {
        for process in std::mem::take(&mut self.unwritten) {
            let Some(log) = self.processes.get_mut(&process) else { continue };
            let (first, lines) = std::mem::take(&mut log.unwritten);
            self.write(&process, first, &lines);
            self.enforce_role_capacity(&process);
        }
        self.enforce_total_capacity();
    }

    /// Reads one page of lines from the given positions; without positions, lists the processes. Processes that do not
    /// fit in the page are omitted.
    pub(super) fn read(&mut self, session: &Arc<SessionKey>, from: &[v1::LogPlace]) -> Vec<v1::ProcessLog> {
        self.flush();
        if from.is_empty() {
            let all: Vec<_> =
                self.processes.range(Process::all_of(session)).map(|(process, _)| process.clone()).collect();
            return all.iter().map(|process| self.describe(process)).collect();
        }
        let (mut capacity, mut answer) = (MAX_PAGE_BYTES, Vec::new());
        for place in from {
            let role = RoleId(u16::try_from(place.role).unwrap_or(u16::MAX));
            let process = Process { session: Arc::clone(session), role, incarnation: Incarnation(place.incarnation) };
            let mut log = self.describe(&process);
            log.lines = self.lines(&process, place.line, &mut capacity);
            answer.push(log);
            if capacity == 0 {
                break;
            }
        }
        answer
    }

    fn describe(&mut self, process: &Process) -> v1::ProcessLog {
        let next = self.next(process);
        let log = self.processes.get(process);
        v1::ProcessLog {
            role: process.role.0.into(),
            incarnation: process.incarnation.0,
            first: log.and_then(|log| log.segments.front()).map_or(next, |segment| segment.first),
            next,
            over: log.is_none_or(|log| log.over),
            lines: Vec::new(),
        }
    }

    /// Reads a process's lines from number `from` on, from the first segment that has any.
    fn lines(&self, process: &Process, from: u64, capacity: &mut usize) -> Vec<v1::LogLine> {
        let Some(log) = self.processes.get(process).filter(|log| log.next.is_none_or(|next| from < next)) else {
            return Vec::new();
        };
        // The line can only be in the last segment that starts at or before it.
        let begin = log.segments.partition_point(|segment| segment.first <= from).saturating_sub(1);
        let mut lines = Vec::new();
        for segment in log.segments.range(begin..) {
            let bytes = self.bytes_of(process, log, segment);
            for (number, rest) in line::numbered(&bytes).skip_while(|(number, _)| *number < from) {
                if rest.len() > *capacity && !lines.is_empty() {
                    *capacity = 0;
                    break;
                }
                lines.extend(line::read(number, rest));
                *capacity = capacity.saturating_sub(rest.len());
            }
            if !lines.is_empty() {
                break;
            }
        }
        lines
    }

    fn bytes_of(&self, process: &Process, log: &Log, segment: &SegmentInfo) -> Vec<u8> {
        // The last write may take a segment past its nominal size.
        let longest = 2 * (self.capacity.segment() + FLUSH_BYTES);
        self.medium.read(&name(process, log, segment.first), longest).unwrap_or_else(|error| {
            tracing::warn!(%error, session = %process.session.0, "cannot read a segment of a worker log");
            Vec::new()
        })
    }

    /// Number of the next line of a process.
    fn next(&mut self, process: &Process) -> u64 {
        let Some(log) = self.processes.get(process) else { return 1 };
        if let Some(next) = log.next {
            return next;
        }
        let next = log.segments.back().map_or(1, |segment| {
            let bytes = self.bytes_of(process, log, segment);
            line::numbered(&bytes).last().map_or(segment.first, |(number, _)| number + 1)
        });
        if let Some(log) = self.processes.get_mut(process) {
            log.next = Some(next);
        }
        next
    }

    /// Appends lines to the last segment of a log, or to a new one.
    fn write(&mut self, process: &Process, first: u64, lines: &[u8]) {
        let Some(log) = self.processes.get_mut(process) else { return };
        let fits = |segment: &SegmentInfo| !log.torn && segment.bytes < self.capacity.segment();
        let at = log.segments.back().filter(|segment| fits(segment)).map_or(first, |segment| segment.first);
        let place = name(process, log, at);
        let written = if self.medium.has_free_space() {
            self.medium.append(&place, lines)
        } else {
            Err(io::Error::new(io::ErrorKind::StorageFull, "the disk is nearly full"))
        };
        log.torn = written.is_err();
        let was_failing = std::mem::replace(&mut self.failing, written.is_err());
        let (bytes, written_ms) = match written {
            Ok(bytes) => (bytes as u64, millis(SystemTime::now())),
            Err(_) if was_failing => return,
            Err(error) => return tracing::warn!(%error, "worker logs are temporarily not stored"),
        };
        if let Some(segment) = log.segments.back_mut().filter(|segment| segment.first == at) {
            (segment.bytes, segment.written_ms) = (segment.bytes + bytes, written_ms);
        } else {
            log.segments.push_back(SegmentInfo { first: at, bytes, written_ms });
            self.cost += SEGMENT_OVERHEAD_BYTES;
        }
        self.cost += bytes;
    }

    /// Deletes a role's oldest segments until its logs fit their limit.
    fn enforce_role_capacity(&mut self, process: &Process) {
        let Process { session, role, .. } = process;
        loop {
            let mut all = self.processes.range(Process::all_in(session, *role));
            let Some((newest, log)) = all.next_back() else { return };
            let excess = if log.segments.len() > 1 && log.cost() > self.capacity.role / 2 {
                Some(newest.clone())
            } else {
                let earlier: u64 = all.clone().map(|(_, log)| log.cost()).sum();
                let oldest = all.find(|(_, log)| !log.segments.is_empty());
                oldest.filter(|_| earlier > self.capacity.role / 2).map(|(process, _)| process.clone())
            };
            let Some(excess) = excess else { return };
            self.drop_oldest(&excess);
        }
    }

    /// Deletes the oldest segments until all logs together fit their limit.
    fn enforce_total_capacity(&mut self) {
        while self.cost > self.capacity.total {
            let segments =
                self.processes.iter().filter_map(|(process, log)| Some((log.segments.front()?.written_ms, process)));
            let Some(oldest) = segments.min().map(|(_, process)| process.clone()) else { return };
            self.drop_oldest(&oldest);
        }
    }

    /// Deletes the oldest logs of exited processes when there are too many. An eighth goes at once, so that sorting is rare.
    fn limit_exited(&mut self) {
        let exited = || self.processes.iter().filter(|(_, log)| log.over);
        if self.processes.len() <= self.capacity.exited || exited().count() <= self.capacity.exited {
            return;
        }
        let written = |log: &Log| {
            if log.unwritten.1.is_empty() {
                log.segments.back().map_or(0, |segment| segment.written_ms)
            } else {
                u64::MAX
            }
        };
        let mut oldest: Vec<_> =
            exited().map(|(process, log)| (written(log), process.session.1, process.clone())).collect();
        oldest.sort();
        oldest.truncate(oldest.len() - (self.capacity.exited - self.capacity.exited / 8));
        for (.., process) in oldest {
            while self.drop_oldest(&process) {}
            self.processes.remove(&process);
        }
    }

    /// Removes the oldest segment of a log, and a finished log along with its last segment. Returns whether there was
    /// one.
    fn drop_oldest(&mut self, process: &Process) -> bool {
        let Some(log) = self.processes.get_mut(process) else { return false };
        let Some(segment) = log.segments.pop_front() else { return false };
        self.cost -= segment.bytes + SEGMENT_OVERHEAD_BYTES;
        if let Err(error) = self.medium.remove(&name(process, log, segment.first)) {
            tracing::warn!(%error, session = %process.session.0, "cannot delete a segment of a worker log");
        }
        if log.segments.is_empty() && log.over {
            self.processes.remove(process);
        }
        true
    }
}

impl Capacity {
    /// Size at which a segment is full.
    fn segment(self) -> u64 {
        self.role / 8
    }
}

impl Log {
    fn cost(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes + SEGMENT_OVERHEAD_BYTES).sum()
    }
}

fn name(process: &Process, log: &Log, first: u64) -> SegmentPath {
    let (session, label) = (SessionKey::clone(&process.session), log.label.clone());
    SegmentKey { session, role: process.role, label, incarnation: process.incarnation, first }.segment()
}

#[cfg(test)]
mod tests {
    use rekindle_statemachine::ids::{Generation, SessionId};

    use super::*;

    const CAPACITY: Capacity = Capacity { role: 2 << 20, total: 1 << 30, exited: 16 };

    fn process(role: u16, incarnation: u64) -> Process {
        let session = Arc::new((SessionId("s".to_owned()), Generation(7)));
        Process { session, role: RoleId(role), incarnation: Incarnation(incarnation) }
    }

    fn in_memory(capacity: Capacity) -> Logs {
        Logs::open(Medium::Memory(std::collections::HashMap::new()), capacity)
    }

    /// Logs `lines` lines of 1 KiB for a process, and ends it.
    fn write_lines(logs: &mut Logs, process: &Process, lines: u64) {
        logs.begin(process, "Buyer");
        for number in 1..=lines {
            logs.add(process, number, &format!("{number:01000}"));
        }
        logs.flush();
        logs.end(process);
    }

    /// Reads all lines of a process page by page. Also returns the number of pages.
    fn read_all(logs: &mut Logs, process: &Process) -> (Vec<v1::LogLine>, usize) {
        let (mut lines, mut pieces, mut next) = (Vec::new(), 0, 1);
        loop {
            let place = v1::LogPlace { role: process.role.0.into(), incarnation: process.incarnation.0, line: next };
            let mut read = logs.read(&process.session, &[place]).remove(0);
            let Some(last) = read.lines.last() else { return (lines, pieces) };
            assert!(read.lines.iter().map(|line| line.text.len()).sum::<usize>() <= MAX_PAGE_BYTES);
            next = last.number + 1;
            lines.append(&mut read.lines);
            pieces += 1;
        }
    }

    #[test]
    fn a_verbose_process_does_not_displace_the_end_of_its_predecessors_log() {
        let mut logs = in_memory(CAPACITY);
        for incarnation in 1..=3 {
            write_lines(&mut logs, &process(0, incarnation), 10_000);
        }
        let known: Vec<_> = logs.read(&process(0, 1).session, &[]).iter().map(|log| log.incarnation).collect();
        assert!(known.ends_with(&[2, 3]) && logs.cost <= CAPACITY.role, "{known:?} in {} bytes", logs.cost);
        for incarnation in [2, 3] {
            let (lines, _) = read_all(&mut logs, &process(0, incarnation));
            assert_eq!(lines.last().map(|line| line.number), Some(10_000));
            let kept = lines.len() as u64 * 1_024;
            assert!(kept > CAPACITY.role / 4 && kept <= CAPACITY.role / 2, "{kept} of incarnation {incarnation}");
        }
    }

    #[test]
    fn the_total_size_is_bounded_and_the_oldest_logs_go_first() {
        let mut logs = in_memory(Capacity { total: 3 << 20, ..CAPACITY });
        for role in 0..8 {
            write_lines(&mut logs, &process(role, 1), 900);
            // Age the segments, since timestamps have only millisecond resolution.
            logs.processes.values_mut().flat_map(|log| &mut log.segments).for_each(|segment| segment.written_ms -= 1);
        }
        assert!(logs.cost <= 3 << 20, "{}", logs.cost);
        let known: Vec<_> = logs.read(&process(0, 1).session, &[]).iter().map(|log| log.role).collect();
        assert!(known.ends_with(&[6, 7]) && !known.contains(&0), "{known:?}");
    }

    #[test]
    fn the_next_agent_finds_the_logs_on_disk_and_can_delete_them() {
        let folder = tempfile::tempdir().expect("a folder");
        let open = || Logs::open(Medium::Directory(folder.path().to_owned(), None), CAPACITY);
        let (loud, silent) = (process(0, 1), process(1, 4));
        let mut logs = open();
        logs.begin(&silent, "Seller");
        write_lines(&mut logs, &loud, 500);
        logs.skip(&loud, 10);
        logs.add(&loud, 1_797_509_776_123, "after ten that are missing");
        logs.flush();
        drop(logs);

        let mut logs = open();
        let known = logs.read(&loud.session, &[]);
        let known: Vec<_> = known.iter().map(|log| (log.role, log.incarnation, log.next, log.over)).collect();
        assert_eq!(known, [(0, 1, 512, true), (1, 4, 1, true)]);
        let (lines, pieces) = read_all(&mut logs, &loud);
        assert!(pieces > 5, "{pieces}");
        let numbers: Vec<_> = lines.iter().map(|line| line.number).collect();
        assert_eq!(numbers, (1..=500).chain([511]).collect::<Vec<_>>());
        assert_eq!(lines[500].text, "after ten that are missing");

        logs.forget(&loud.session);
        assert_eq!((logs.cost, logs.sessions().count()), (0, 0));
        assert_eq!(std::fs::read_dir(folder.path()).expect("it is there").count(), 0);
    }

    #[test]
    fn the_number_of_files_does_not_grow_with_the_number_of_sessions() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut logs = Logs::open(Medium::Directory(folder.path().to_owned(), None), CAPACITY);
        let running = process(0, 1);
        logs.begin(&running, "Seller");
        let finished = |number| Process {
            session: Arc::new((SessionId(format!("s{number}")), Generation(number))),
            ..process(0, 1)
        };
        for number in 100..200 {
            write_lines(&mut logs, &finished(number), 1);
            assert!(std::fs::read_dir(folder.path()).expect("it is there").count() <= CAPACITY.exited + 1);
        }
        let kept = [running, finished(100), finished(199)].map(|process| logs.processes.contains_key(&process));
        assert_eq!(kept, [true, false, true]);
    }
}
