//! Applies resource limits to a worker and its descendants, which together are called a *unit*.
//!
//! Memory, CPU and the number of processes are limited for the whole unit by its cgroup. Without one, memory is limited
//! per process, and the other limits are reported as unenforced.

use std::hint::black_box;

use rustix::process::{Resource, Rlimit, getrlimit, prlimit, setrlimit};

use crate::groups::{Cgroup, Cgroups};
use crate::messages::Limits;

/// The period of the CPU quota, in microseconds.
const PERIOD_US: u64 = 100_000;
/// The smallest quota that the kernel accepts.
const MIN_QUOTA_US: u64 = 1_000;

/// Memory reserved for `exec`: several times the kernel's limit on arguments and environment.
const EXEC_RESERVE_BYTES: usize = 8 << 20;
/// A size that the allocator retains when it is freed, as long as memory above it is in use.
const RESERVE_CHUNK_BYTES: usize = 64 << 10;

/// Describes the fallback for a memory limit, which some runtimes do not tolerate.
const ADDRESS_SPACE_WARNING: &str = "; the address space of each process is limited instead, and programs that reserve more than they use, \
                             as Java and Node.js do, may not start";

/// Applies limits to a unit's cgroup. Returns those that this host cannot enforce, each with the reason.
pub(crate) fn set(limits: &Limits, place: Option<(&Cgroups, &Cgroup)>) -> Vec<String> {
    let mut unlimited = Vec::new();
    let mut set = |key: &str, controller: &str, file: &str, value: Option<String>| {
        let Some(value) = value else { return };
        let outcome = match place {
            Some((groups, group)) => groups.enable(controller).and_then(|()| {
                group.write(file, &value).map_err(|error| format!("its cgroup rejects `{value}`: {error}"))
            }),
            None => Err("the agent is not permitted to create cgroups (cgroup v2) here".to_owned()),
        };
        if let Err(why) = outcome {
            unlimited.push(format!("`{key}`: {why}"));
        }
    };
    let quota = |thousandths: u64| (thousandths * PERIOD_US / 1_000).max(MIN_QUOTA_US);
    set("cpu", "cpu", "cpu.max", limits.cpu_thousandths.map(|share| format!("{} {PERIOD_US}", quota(share))));
    set("processes", "pids", "pids.max", limits.processes.map(|most| most.to_string()));
    set("memory", "memory", "memory.max", limits.memory_bytes.map(|most| most.to_string()));
    if let Some((_, group)) = place.filter(|(_, group)| memory(group).is_some()) {
        // Disable swap, and make the OOM killer kill the whole unit. Not every kernel has these files.
        let _ = group.write("memory.swap.max", "0");
        let _ = group.write("memory.oom.group", "1");
    }
    if let Some(warning) = unlimited.iter_mut().find(|warning| warning.starts_with("`memory`")) {
        warning.push_str(ADDRESS_SPACE_WARNING);
    }
    unlimited
}

/// Permanently applies per-process limits to `pid` and its future children. Returns a warning if `open_files` cannot be
/// granted.
pub(crate) fn set_of_processes(pid: i32, limits: &Limits, group: Option<&Cgroup>) -> Option<String> {
    limit(pid, Resource::As, address_space(limits, group));
    let hard = getrlimit(Resource::Nofile).maximum;
    if let (Some(usual), None) = (limits.usual_open_files, limits.open_files) {
        set_limit(pid, Resource::Nofile, Rlimit { current: Some(usual), maximum: hard });
    }
    let is_set = limit(pid, Resource::Nofile, limits.open_files);
    let (wanted, hard) = limits.open_files.zip(hard).filter(|(wanted, hard)| !is_set && wanted > hard)?;
    set_limit(pid, Resource::Nofile, Rlimit { current: Some(hard), maximum: Some(hard) });
    Some(format!(
        "`open_files`: {wanted} is above the agent's hard limit of {hard}, which applies instead; raise that limit (`ulimit -Hn`, or \
         `LimitNOFILE` in a systemd unit)"
    ))
}

/// Calls `exec` with the limits applied, so that the program has them from the start. Restores the old limits if it
/// returns.
pub(crate) fn while_limited<T>(limits: &Limits, group: Option<&Cgroup>, exec: impl FnOnce() -> T) -> T {
    let most = [(Resource::As, address_space(limits, group)), (Resource::Nofile, limits.open_files)];
    let usual = most.map(|(resource, _)| (resource, getrlimit(resource)));
    // This process already exceeds most memory limits and cannot grow under them, so reserve heap space first.
    let reserve: Vec<Vec<u8>> =
        (0..EXEC_RESERVE_BYTES / RESERVE_CHUNK_BYTES).map(|_| Vec::with_capacity(RESERVE_CHUNK_BYTES)).collect();
    let above = black_box(Vec::<u8>::with_capacity(RESERVE_CHUNK_BYTES));
    drop(black_box(reserve));
    for (resource, most) in most {
        let Some(most) = most else { continue };
        let hard = getrlimit(resource).maximum;
        // Raising the hard limit needs a privilege. Without it, the worker gets the hard limit.
        if setrlimit(resource, Rlimit { current: Some(most), maximum: hard.map(|hard| hard.max(most)) }).is_err() {
            let _ = setrlimit(resource, Rlimit { current: hard, maximum: hard });
        }
    }
    let outcome = exec();
    for (resource, usual) in usual {
        // This only restores the earlier value.
        let _ = setrlimit(resource, usual);
    }
    drop(above);
    outcome
}

/// The address space limit per process; `None` if the cgroup limits memory.
fn address_space(limits: &Limits, group: Option<&Cgroup>) -> Option<u64> {
    limits.memory_bytes.filter(|_| group.and_then(memory).is_none())
}

/// A cgroup's memory limit; `None` if it has none of its own.
pub(crate) fn memory(group: &Cgroup) -> Option<u64> {
    group.read("memory.max")?.trim().parse().ok()
}

/// Returns whether the limit was set.
fn limit(pid: i32, resource: Resource, most: Option<u64>) -> bool {
    most.is_some() && set_limit(pid, resource, Rlimit { current: most, maximum: most })
}

/// Fails above the hard limit without a privilege, and if the process is gone.
fn set_limit(pid: i32, resource: Resource, limit: Rlimit) -> bool {
    rustix::process::Pid::from_raw(pid).is_some_and(|pid| prlimit(Some(pid), resource, limit).is_ok())
}
