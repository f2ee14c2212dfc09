//! A role has at most one live process: when a new one starts, no other is running on any agent.

use rekindle_protocol::image::RoleId;

use super::broken;

/// Checks a process that is starting. `running` yields the agent and incarnation of each running process of the role.
pub(crate) fn check(role: RoleId, incarnation: u64, newest: u64, running: impl Iterator<Item = (usize, u64)>) {
    let others: Vec<(usize, u64)> = running.collect();
    if !others.is_empty() {
        broken(
            "incarnations",
            format!("process {incarnation} of {role:?} starts while {others:?} run (agent, process)"),
        );
    }
    if incarnation <= newest {
        broken("incarnations", format!("process {incarnation} of {role:?} starts after process {newest}"));
    }
}
