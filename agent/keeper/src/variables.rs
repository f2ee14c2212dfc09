//! The environment variables by which the guard, the keeper and launchers start each other.

/// Marks a launcher, and names the cgroup that it enters; empty for none.
pub(crate) const LAUNCHER_CGROUP: &str = "REKINDLE_ENTERS";
/// Marks the keeper, and names its guard's process id.
pub(crate) const GUARDED_BY: &str = "REKINDLE_GUARDED_BY";
/// The directory in which the keeper creates cgroups.
pub(crate) const GROUPS: &str = "REKINDLE_GROUPS";
/// The descriptor to which the keeper writes the lease deadline.
pub(crate) const DEADLINE: &str = "REKINDLE_DEADLINE";
/// The descriptor that the keeper holds open for the sentinel.
pub(crate) const SENTINEL: &str = "REKINDLE_SENTINEL";
/// The nice value of the agent, which workers get instead of the keeper's.
pub(crate) const WORKER_NICE: &str = "REKINDLE_WORKER_NICE";
/// Variables that workers do not inherit.
pub(crate) const ALL: [&str; 6] = [GUARDED_BY, GROUPS, DEADLINE, SENTINEL, WORKER_NICE, LAUNCHER_CGROUP];
