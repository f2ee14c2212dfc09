//! Detects that the agent and its workers are near a shared memory limit at which the kernel would kill all of them together, and chooses
//! one worker to kill instead.
//!
//! Kubernetes sets `memory.oom.group` on a container's cgroup and mounts it read-only, so workers cannot get cgroups of their own. The
//! keeper therefore kills the largest worker shortly before the limit. One that allocates faster than the keeper polls still takes
//! the container with it.

use std::time::Duration;

use rekindle_os::read_proc;

use crate::groups::Cgroup;
use crate::{limits, process_tree};

/// A process touches new pages at a few GiB per second at most.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The keeper acts when less than this part of the limit is free.
const RESERVE_DIVISOR: u64 = 10;
const MAX_RESERVE_BYTES: u64 = 256 << 20;
/// The entries of `memory.stat` that the kernel frees before it kills.
const RECLAIMABLE: [&str; 3] = ["active_file", "inactive_file", "slab_reclaimable"];

#[derive(Debug)]
pub(crate) struct SharedLimit(Cgroup);

impl SharedLimit {
    /// `None` unless the cgroup has a limit and is killed as a whole.
    pub(crate) fn of(group: Cgroup) -> Option<Self> {
        let is_killed_whole = group.read("memory.oom.group")?.trim() == "1";
        (is_killed_whole && limits::memory(&group).is_some()).then_some(SharedLimit(group))
    }

    /// The unit to kill, if the limit is near. Each unit is given with the process id of its leader.
    pub(crate) fn victim(&self, units: impl Iterator<Item = (u64, i32)>) -> Option<u64> {
        // A pod can be resized while it runs.
        let limit = limits::memory(&self.0)?;
        let threshold = limit - (limit / RESERVE_DIVISOR).min(MAX_RESERVE_BYTES);
        let used = self.0.read("memory.current")?.trim().parse().ok().filter(|used: &u64| *used > threshold)?;
        let reclaimable: u64 = RECLAIMABLE.iter().filter_map(|name| self.0.value("memory.stat", name)).sum();
        if used.saturating_sub(reclaimable) <= threshold {
            return None;
        }
        units.max_by_key(|(_, leader)| resident_pages(*leader)).map(|(number, _)| number)
    }
}

/// The resident pages of a process and its descendants.
fn resident_pages(leader: i32) -> u64 {
    let pids = process_tree::descendants(&[leader]).into_iter().map(|process| process.pid).chain([leader]);
    pids.filter_map(|pid| read_proc(format!("/proc/{pid}/statm")).ok()?.split(' ').nth(1)?.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_unit_is_killed_before_the_kernel_kills_the_container() {
        let directory = tempfile::tempdir().expect("a directory");
        let group = Cgroup::at(directory.path().to_owned());
        let write = |file, value| group.write(file, value).expect("writable");
        write("memory.max", "1000\n");
        write("memory.oom.group", "0\n");
        assert!(SharedLimit::of(group.clone()).is_none(), "the kernel kills one process");
        write("memory.oom.group", "1\n");
        let limit = SharedLimit::of(group.clone()).expect("a shared limit");

        let own = i32::try_from(std::process::id()).expect("a pid");
        let victim = || limit.victim([(1, i32::MAX), (2, own), (3, i32::MAX)].into_iter());
        write("memory.current", "890\n");
        assert_eq!(victim(), None);
        write("memory.current", "990\n");
        write("memory.stat", "anon 800\ninactive_file 150\nactive_file 40\n");
        assert_eq!(victim(), None, "the page cache gives way");
        write("memory.stat", "anon 950\ninactive_file 40\n");
        assert_eq!(victim(), Some(2));
    }
}
