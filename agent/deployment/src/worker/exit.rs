//! How a worker exited, and the resources that it used.

use rekindle_deployment_core::Exit;
use rekindle_keeper::messages::{End, Usage};
use rekindle_statemachine::command::truncate_front;

/// The keeper's report of a process's exit. `None` if the keeper was killed first, and the process with it.
pub(super) type ExitReport = Option<(End, Usage)>;

pub(super) fn exit(report: ExitReport) -> Exit {
    match report {
        Some((End::Status(status), _)) => Exit::Status(status),
        Some((End::Signal(signal), _)) => Exit::Signal(signal),
        Some((End::OutOfMemory { .. }, _)) => Exit::OutOfMemory,
        None => Exit::WithItsKeeper,
    }
}

/// Appends a line about the worker's resource usage to its stderr tail.
pub(super) fn append_usage(stderr_tail: String, report: ExitReport) -> String {
    if report.is_none() {
        let cause = "[killed because the keeper process on its host exited; the agent's log has details]";
        return truncate_front(format!("{stderr_tail}\n{cause}").trim_start());
    }
    let Some((end, used)) = report.filter(|(_, used)| *used != Usage::default()) else { return stderr_tail };
    let mut line =
        format!("[it used at most {} of memory and {} of CPU time", size(used.memory_bytes), time(used.cpu_ms));
    if let End::OutOfMemory { limit_bytes: Some(limit) } = end {
        line.push_str(&format!("; it was killed at its limit of {} of memory", size(limit)));
    }
    line.push(']');
    truncate_front(&if stderr_tail.is_empty() { line } else { format!("{stderr_tail}\n{line}") })
}

#[allow(clippy::cast_precision_loss, reason = "for people")]
fn size(bytes: u64) -> String {
    let mib = bytes as f64 / f64::from(1 << 20);
    if mib < 1_024.0 { format!("{mib:.0} MiB") } else { format!("{:.1} GiB", mib / 1_024.0) }
}

#[allow(clippy::cast_precision_loss, reason = "for people")]
fn time(ms: u64) -> String {
    if ms < 1_000 { format!("{ms} ms") } else { format!("{:.1} s", ms as f64 / 1_000.0) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_usage_follows_the_stderr_tail() {
        let used = Usage { memory_bytes: 3 << 30, cpu_ms: 1_234 };
        let took = "it used at most 3.0 GiB of memory and 1.2 s of CPU time";
        assert_eq!(append_usage("oh\nno".to_owned(), Some((End::Status(1), used))), format!("oh\nno\n[{took}]"));
        let end = End::OutOfMemory { limit_bytes: Some(64 << 20) };
        let killed = "it was killed at its limit of 64 MiB of memory";
        assert_eq!(append_usage(String::new(), Some((end, used))), format!("[{took}; {killed}]"));
        assert_eq!(append_usage("oh".to_owned(), Some((End::Signal(9), Usage::default()))), "oh");
    }

    #[test]
    fn resource_usage_survives_a_long_stderr_tail() {
        let used = Usage { memory_bytes: 1, cpu_ms: 1 };
        assert!(append_usage("x".repeat(10_000), Some((End::Status(1), used))).ends_with("CPU time]"));
    }
}
