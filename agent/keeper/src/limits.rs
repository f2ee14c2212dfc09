//! What a unit may take of its host.
//!
//! Memory, processors and the number of processes are limited for the whole unit, by its control group. Where there is none, memory
//! is limited for each process; the others cannot be, and that is said.

use std::hint::black_box;

use rustix::process::{Resource, Rlimit, getrlimit, prlimit, setrlimit};

use crate::groups::{Cgroup, Cgroups};
use crate::messages::Limits;

/// Over so many microseconds the time on processors is counted.
const PERIOD_US: u64 = 100_000;
/// The smallest quota that the kernel accepts.
const MIN_QUOTA_US: u64 = 1_000;

/// Bytes that a process may need to become another: several times what the kernel takes as arguments and environment.
const EXEC_RESERVE_BYTES: usize = 8 << 20;
/// A size that the allocator retains when it is freed, as long as memory above it is in use.
const RESERVE_CHUNK_BYTES: usize = 64 << 10;

/// Describes the fallback for a memory limit, which some runtimes do not tolerate.
const ADDRESS_SPACE_WARNING: &str = "; the address space of each process is limited instead, and programs that reserve more than they use, \
                             as Java and Node.js do, may not start";

/// Limits the unit that is to run in this group. Gives the limits that this host cannot keep to, each with the reason.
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
        // Neither is there on every kernel: what does not fit is not to be swapped, and nobody is killed alone.
        let _ = group.write("memory.swap.max", "0");
        let _ = group.write("memory.oom.group", "1");
    }
    if let Some(warning) = unlimited.iter_mut().find(|warning| warning.starts_with("`memory`")) {
        warning.push_str(ADDRESS_SPACE_WARNING);
    }
    unlimited
}

/// Limits each process of a unit, beginning with this one, for good. Returns a warning if `open_files` cannot be granted.
pub(crate) fn set_of_processes(pid: i32, limits: &Limits, group: Option<&Cgroup>) -> Option<String> {
    limit(pid, Resource::As, address_space(limits, group));
    let hard = getrlimit(Resource::Nofile).maximum;
    if let (Some(usual), None) = (limits.usual_open_files, limits.open_files) {
        set_limit(pid, Resource::Nofile, Rlimit { current: Some(usual), maximum: hard });
    }
    let is_set = limit(pid, Resource::Nofile, limits.open_files);
    let (wanted, hard) = limits.open_files.zip(hard).filter(|(wanted, hard)| !is_set && wanted > hard)?;
    Some(format!(
        "`open_files`: {wanted} is above the agent's hard limit of {hard}, which applies instead; raise that limit (`ulimit -Hn`, or \
         `LimitNOFILE` in a systemd unit)"
    ))
}

/// Has this process become another, which has its limits from its first moment on. If it cannot, it has none again.
pub(crate) fn while_limited<T>(limits: &Limits, group: Option<&Cgroup>, exec: impl FnOnce() -> T) -> T {
    let most = [(Resource::As, address_space(limits, group)), (Resource::Nofile, limits.open_files)];
    let usual = most.map(|(resource, _)| (resource, getrlimit(resource)));
    // This process has more memory than most limits allow, and gets no more then: what it needs has to be there.
    let reserve: Vec<Vec<u8>> =
        (0..EXEC_RESERVE_BYTES / RESERVE_CHUNK_BYTES).map(|_| Vec::with_capacity(RESERVE_CHUNK_BYTES)).collect();
    let above = black_box(Vec::<u8>::with_capacity(RESERVE_CHUNK_BYTES));
    drop(black_box(reserve));
    for (resource, most) in most {
        let Some(most) = most else { continue };
        let hard = getrlimit(resource).maximum;
        // Raising the hard limit needs a privilege. Without it the worker gets as much as there is.
        if setrlimit(resource, Rlimit { current: Some(most), maximum: hard.map(|hard| hard.max(most)) }).is_err() {
            let _ = setrlimit(resource, Rlimit { current: hard, maximum: hard });
        }
    }
    let outcome = exec();
    for (resource, usual) in usual {
        // It was so before.
        let _ = setrlimit(resource, usual);
    }
    drop(above);
    outcome
}

/// Most address space of each process; `None` if the group limits memory.
fn address_space(limits: &Limits, group: Option<&Cgroup>) -> Option<u64> {
    limits.memory_bytes.filter(|_| group.and_then(memory).is_none())
}

/// Most memory of a group; `None` if it has no limit of its own.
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
