//! Paces worker starts on an overloaded host.
//!
//! Workers that start together share the little CPU time that there is, so none of them gets ready for minutes. Started a few at a
//! time, the first sessions run while later ones wait.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use rekindle_os::load::Load;

use crate::process_tree::Process;

/// Starts are at least this far apart per unit of slowdown.
const START_INTERVAL: Duration = Duration::from_millis(10);
/// A worker that has not slept for this long is computing, not starting.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
const STARTS_PER_CPU: usize = 2;

/// Tracks the workers that have not yet waited for anything since they started.
#[derive(Debug)]
pub(crate) struct Pacer {
    starting: VecDeque<(i32, Instant)>,
    limit: usize,
}

impl Pacer {
    pub(crate) fn new() -> Self {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        Pacer { starting: VecDeque::new(), limit: STARTS_PER_CPU * cpus }
    }

    pub(crate) fn started(&mut self, pid: i32) {
        while self.starting.pop_front_if(|(_, since)| since.elapsed() >= STARTUP_TIMEOUT).is_some() {}
        self.starting.push_back((pid, Instant::now()));
    }

    /// Whether another worker may start. `since_last` is the time since the previous start, and `launching` counts the
    /// workers that have no process yet.
    pub(crate) fn allows(&mut self, load: Load, launching: usize, since_last: Duration) -> bool {
        if !load.is_overload() || since_last >= STARTUP_TIMEOUT {
            return true;
        }
        if since_last < START_INTERVAL * load.slowdown() {
            return false;
        }
        let is_busy = |pid: i32| Process::find(pid).is_some_and(|process| matches!(process.state, 'R' | 'D'));
        self.starting.retain(|(pid, since)| since.elapsed() < STARTUP_TIMEOUT && is_busy(*pid));
        launching + self.starting.len() < self.limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_overloaded_host_waits_for_workers_that_are_still_starting() {
        let (second, busy) = (Duration::from_secs(1), Load(20));
        // The thread that reads its own state is running.
        let thread = std::fs::read_link("/proc/thread-self").expect("this thread");
        let running = thread.file_name().and_then(|id| id.to_str()?.parse().ok()).expect("its id");
        let mut pacer = Pacer { starting: VecDeque::new(), limit: 2 };
        pacer.started(i32::MAX);
        assert!(pacer.allows(busy, 1, second), "a worker that has exited does not count");
        assert!(!pacer.allows(busy, 0, Duration::ZERO));
        pacer.starting.push_back((running, Instant::now() + Duration::from_hours(1)));
        assert!(pacer.allows(busy, 0, second) && !pacer.allows(busy, 1, second));
        assert!(pacer.allows(Load(2), 100, Duration::ZERO));
        assert!(pacer.allows(busy, 100, STARTUP_TIMEOUT), "a start that hangs does not block the others");
    }
}
