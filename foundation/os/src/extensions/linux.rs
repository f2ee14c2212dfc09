//! The extensions as Linux has them.

#![allow(clippy::missing_errors_doc, reason = "the errors are those of the system calls")]

use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net;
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

const SOCKET_TABLE: &str = "/proc/net/tcp";

/// A path that starts the running executable, even if its file has been replaced since, as by an upgrade.
pub fn executable() -> PathBuf {
    "/proc/self/exe".into()
}

/// The address of a Unix socket that has no file.
pub fn abstract_address(name: &str) -> io::Result<net::SocketAddr> {
    net::SocketAddr::from_abstract_name(name)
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

/// Whether [`connection_owner`] can answer on this host.
pub fn knows_connection_owners() -> bool {
    File::open(SOCKET_TABLE).is_ok()
}

/// The user who owns the client end of a local TCP connection. The kernel's socket table has one line for each end.
pub fn connection_owner(from: SocketAddr, to: SocketAddr) -> Option<u32> {
    let table = fs::read_to_string(format!("{SOCKET_TABLE}{}", if from.is_ipv4() { "" } else { "6" })).ok()?;
    let ends = [table_address(from), table_address(to)];
    let mut lines = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let line = lines.find(|fields| fields.get(1..3).is_some_and(|listed| listed == ends))?;
    line.get(7)?.parse().ok()
}

/// Native-endian 32-bit words in hexadecimal, then the port.
fn table_address(address: SocketAddr) -> String {
    let octets = match address.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let words: Vec<_> =
        octets.as_chunks::<4>().0.iter().map(|word| format!("{:08X}", u32::from_ne_bytes(*word))).collect();
    format!("{}:{:04X}", words.concat(), address.port())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_owner_of_a_local_connection_is_found() {
        assert!(knows_connection_owners());
        for address in ["127.0.0.1:0", "[::1]:0"] {
            // Not every machine has both IPv4 and IPv6.
            let Ok(listener) = TcpListener::bind(address) else { continue };
            let to = listener.local_addr().expect("an address");
            let stream = TcpStream::connect(to).expect("connected");
            let from = stream.local_addr().expect("an address");
            assert_eq!(connection_owner(from, to), Some(crate::user_id()));
            assert_eq!(connection_owner(to, to), None);
        }
    }
}
