//! Implements the system calls of `extensions` on Linux.

#![allow(clippy::missing_errors_doc, reason = "the errors are those of the system calls")]

use std::fs::{self, File};
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::SealFlags;
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::net::{RecvFlags, SendFlags};
use rustix::process::{Resource, getrlimit};

/// Whether a nice value belongs to a thread, and not to its whole process.
pub const HAS_THREAD_PRIORITIES: bool = true;
/// Keeps received descriptors from child processes.
pub const RECEIVE_FLAGS: RecvFlags = RecvFlags::CMSG_CLOEXEC;
/// Suppresses `SIGPIPE`.
pub const SEND_FLAGS: SendFlags = SendFlags::NOSIGNAL;

/// A path that starts the running executable, even if its file has been replaced since, as by an upgrade.
pub fn executable() -> PathBuf {
    "/proc/self/exe".into()
}

/// Makes all writes to the file system of this directory durable.
pub fn sync_file_system(directory: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open(directory)?)?)
}

/// Sends up to `count` bytes of a file without copying them. Returns how many were sent.
pub fn send_file(socket: BorrowedFd<'_>, file: BorrowedFd<'_>, mut offset: u64, count: usize) -> io::Result<usize> {
    Ok(rustix::fs::sendfile(socket, file, Some(&mut offset), count)?)
}

/// Whether no process can shrink this file.
pub fn is_sealed(file: BorrowedFd<'_>) -> bool {
    rustix::fs::fcntl_get_seals(file).is_ok_and(|seals| seals.contains(SealFlags::SHRINK))
}

/// A non-blocking descriptor that becomes readable when the directory is moved or loses an entry.
pub fn watch_removals(directory: &Path) -> io::Result<OwnedFd> {
    let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
    inotify::add_watch(&events, directory, WatchFlags::DELETE | WatchFlags::MOVED_FROM | WatchFlags::MOVE_SELF)?;
    Ok(events)
}

/// The least of the host's memory, the limits of this process's cgroups, and its own limits of data and address space.
pub fn memory_limit() -> Option<u64> {
    let host = crate::read_proc("/proc/meminfo").ok().and_then(|text| bytes_in(&text, "MemTotal:"));
    let own = [Resource::Data, Resource::As].map(|resource| getrlimit(resource).current);
    let groups = crate::read_proc("/proc/self/cgroup").unwrap_or_default();
    let of_groups = groups.lines().filter_map(|line| match line.splitn(3, ':').collect::<Vec<_>>()[..] {
        [_, "", path] => cgroup_limit("/sys/fs/cgroup", path, "memory.max"),
        [_, "memory", path] => cgroup_limit("/sys/fs/cgroup/memory", path, "memory.limit_in_bytes"),
        _ => None,
    });
    own.into_iter().flatten().chain(of_groups).chain(host).min()
}

/// The least number in this file of a cgroup and its ancestors.
fn cgroup_limit(root: &str, group: &str, file: &str) -> Option<u64> {
    let read = |group: &Path| fs::read_to_string(Path::new(root).join(group).join(file)).ok()?.trim().parse().ok();
    Path::new(group.trim_start_matches('/')).ancestors().filter_map(read).min()
}

/// This process's resident memory, without mapped files.
pub fn resident_bytes() -> Option<u64> {
    bytes_in(&crate::read_proc("/proc/self/status").ok()?, "RssAnon:")
}

/// Reads a line such as `MemTotal: 1024 kB`.
fn bytes_in(text: &str, name: &str) -> Option<u64> {
    let kib = text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next())?;
    Some(kib.parse::<u64>().ok()? << 10)
}
