//! Finds processes and their descendants through `/proc`, and signals or kills them, so that nothing that a worker started outlives it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Child;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use procfs_core::FromRead;
use procfs_core::process::Stat;
use rekindle_os::read_proc;

/// The fields of `/proc/PID/stat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    pub pid: i32,
    /// `R`, `S`, `D`, `T`, `Z` and others.
    pub state: char,
    /// The parent's pid.
    pub parent: i32,
    /// Its process group.
    pub group: i32,
    /// Its start time, in clock ticks since boot. Together with the pid, it identifies a process uniquely.
    pub started: u64,
    /// Its CPU time, in clock ticks.
    pub ticks: u64,
}

impl Process {
    /// `None` if there is no such process.
    pub fn find(pid: i32) -> Option<Self> {
        parse(&fs::read(format!("/proc/{pid}/stat")).ok()?)
    }

    /// All processes.
    pub fn all() -> impl Iterator<Item = Self> {
        let files = fs::read_dir("/proc").into_iter().flatten().flatten();
        files.filter_map(|file| Process::find(file.file_name().to_str()?.parse().ok()?))
    }

    /// Whether it has exited and has not been reaped.
    pub fn is_zombie(&self) -> bool {
        self.state == 'Z'
    }

    fn environment(&self) -> Vec<u8> {
        fs::read(format!("/proc/{}/environ", self.pid)).unwrap_or_default()
    }

    /// Whether the process started with all of these environment variables.
    pub fn is_marked(&self, marks: &BTreeMap<String, String>) -> bool {
        let mut environment = self.environment();
        // The environment is briefly empty during `exec`.
        for _ in 0..READ_ATTEMPTS {
            if !environment.is_empty() {
                break;
            }
            std::thread::sleep(Duration::from_millis(1));
            environment = self.environment();
        }
        let variables: BTreeSet<&[u8]> = environment.split(|&byte| byte == 0).collect();
        !marks.is_empty() && marks.iter().all(|(name, value)| variables.contains(format!("{name}={value}").as_bytes()))
    }
}

/// How often an empty environment is reread.
const READ_ATTEMPTS: u32 = 5;

/// Parses `/proc/PID/stat`, in which the program's name may contain any bytes.
fn parse(stat: &[u8]) -> Option<Process> {
    let stat = Stat::from_read(stat).ok()?;
    Some(Process {
        pid: stat.pid,
        // The state is that of the main thread, which may exit before the others.
        state: if stat.state == 'Z' && stat.num_threads > 1 { 'S' } else { stat.state },
        parent: stat.ppid,
        group: stat.pgrp,
        started: stat.starttime,
        ticks: stat.utime.saturating_add(stat.stime),
    })
}

/// All descendants of these processes, excluding themselves. Zombies are skipped, since their children have been
/// reparented.
pub(crate) fn descendants(ancestors: &[i32]) -> Vec<Process> {
    let mut children: BTreeMap<i32, Vec<Process>> = BTreeMap::new();
    for process in Process::all().filter(|process| !process.is_zombie()) {
        children.entry(process.parent).or_default().push(process);
    }
    let (mut next, mut found) = (ancestors.to_vec(), Vec::new());
    while let Some(parent) = next.pop() {
        let more = children.remove(&parent).unwrap_or_default();
        next.extend(more.iter().map(|child| child.pid));
        found.extend(more);
    }
    found
}

/// Sends a signal to each process, ignoring those that are gone.
pub(crate) fn signal_all(processes: &[Process], signal: Signal) {
    for process in processes {
        // Also ignore a process of another user, which cannot be signalled.
        let _ = kill(Pid::from_raw(process.pid), signal);
    }
}

/// The children of this process's main thread, which adopts the workers' orphans.
pub(crate) fn own_children() -> Vec<i32> {
    let me = std::process::id();
    match read_proc(format!("/proc/{me}/task/{me}/children")) {
        Ok(list) => list.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()).collect(),
        // Not every kernel provides the `children` file.
        Err(_) => Process::all()
            .filter(|process| u32::try_from(process.parent) == Ok(me))
            .map(|process| process.pid)
            .collect(),
    }
}

/// Kills and reaps all descendants of this process. Gives up after `timeout`: a survivor is stuck in the kernel, and
/// dies when it returns.
pub(crate) fn end_all(timeout: Duration) {
    let end = Instant::now() + timeout;
    let me = i32::try_from(std::process::id()).unwrap_or(i32::MAX);
    loop {
        let left = descendants(&[me]);
        signal_all(&left, Signal::SIGKILL);
        while waitpid(None, Some(WaitPidFlag::WNOHANG)).is_ok_and(|status| status.pid().is_some()) {}
        if left.is_empty() || Instant::now() > end {
            return;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

pub(crate) fn pid(process: &Child) -> i32 {
    // Linux pids are at most about 4 million.
    i32::try_from(process.id()).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stat(name: &[u8], state: char, threads: u32) -> Vec<u8> {
        let fields =
            format!(") {state} 1 77 42 0 -1 4194304 1 2 3 4 5 6 7 8 20 0 {threads} 0 123456{}\n", " 0".repeat(30));
        [b"42 (", name, fields.as_bytes()].concat()
    }

    #[test]
    fn a_name_may_contain_any_bytes() {
        let expected = Process { pid: 42, state: 'S', parent: 1, group: 77, started: 123_456, ticks: 11 };
        for name in [b"a) b (c)", &"обработчик".as_bytes()[..15], b"\xff\n) Z 9 9", b""] {
            assert_eq!(parse(&stat(name, 'S', 1)), Some(expected), "{name:?}");
        }
    }

    #[test]
    fn a_process_with_other_threads_is_no_zombie() {
        let is_zombie = |threads| parse(&stat(b"a", 'Z', threads)).map(|it| it.is_zombie());
        assert_eq!([1, 2].map(is_zombie), [Some(true), Some(false)]);
    }

    #[test]
    fn this_process_is_known() {
        let me = i32::try_from(std::process::id()).expect("an id");
        let found = Process::find(me).expect("this process");
        assert!(!found.is_zombie());
        assert!(descendants(&[found.parent]).iter().any(|process| process.pid == me));
        assert!(descendants(&[me]).iter().all(|process| process.pid != me));
    }
}
