//! Stops and resumes the workers' processes that are outside the keeper's cgroups with signals, for the time that the lease is expired. It
//! also tells whether a signal or a cgroup has stopped a process.

use std::collections::BTreeSet;

use nix::sys::signal::Signal;

use crate::groups::{Cgroup, Cgroups};
use crate::process_tree::{Process, descendants, signal_all};

impl Process {
    /// Whether it is stopped, by a signal or with its cgroup.
    pub fn is_stopped(&self) -> bool {
        matches!(self.state, 'T' | 't') || Cgroup::of(self.pid).is_some_and(|group| group.is_frozen())
    }
}

/// Processes that were sent `SIGSTOP`.
#[derive(Debug, Default)]
pub(crate) struct Stopped(BTreeSet<(i32, u64)>);

impl Stopped {
    /// Stops every running descendant of a process, except the members of `groups` and those that are `exempt`.
    pub(crate) fn stop_descendants(
        &mut self,
        ancestor: i32,
        groups: Option<&Cgroups>,
        exempt: impl Fn(&Process) -> bool,
    ) {
        // Repeats until no process has forked in the meantime.
        loop {
            let grouped: BTreeSet<i32> = groups.iter().flat_map(|groups| groups.members()).collect();
            let mut running = descendants(&[ancestor]);
            running.retain(|process| {
                !grouped.contains(&process.pid)
                    && !matches!(process.state, 'T' | 't')
                    && !exempt(process)
                    && self.add(process)
            });
            if running.is_empty() {
                return;
            }
            signal_all(&running, Signal::SIGSTOP);
        }
    }

    /// Records a process that the caller stops. Returns whether it is new.
    pub(crate) fn add(&mut self, process: &Process) -> bool {
        self.0.insert((process.pid, process.started))
    }

    /// Resumes the recorded processes that still exist.
    pub(crate) fn resume(self) {
        let same = |(pid, started)| Process::find(pid).filter(|process| process.started == started);
        signal_all(&self.0.into_iter().filter_map(same).collect::<Vec<_>>(), Signal::SIGCONT);
    }
}
