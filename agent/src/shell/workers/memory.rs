//! Measures the resident memory of a worker and its descendants through `/proc`, so that it can be replaced at `restart_above`.

use std::fs;

/// A worker with more descendants is measured only in part.
const MAX_PROCESSES: usize = 256;

/// The resident memory of a process and its descendants, since a command may be a wrapper around the worker.
pub(crate) fn resident_bytes(pid: u32) -> u64 {
    let (mut pids, mut kib) = (vec![pid], 0);
    for _ in 0..MAX_PROCESSES {
        let Some(pid) = pids.pop() else { break };
        // The name of a program need not be UTF-8.
        let read = |file: &str| {
            String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default()).into_owned()
        };
        let status = read("status");
        let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next());
        kib += resident.and_then(|kib| kib.parse::<u64>().ok()).unwrap_or(0);
        pids.extend(read(&format!("task/{pid}/children")).split(' ').filter_map(|child| child.parse::<u32>().ok()));
    }
    kib << 10
}
