//! Asks Linux which user owns the other end of a local TCP connection.
//!
//! Invariant: a socket that its process has closed has no owner. The kernel reports root for it.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::LazyLock;

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

const SOCKET_TABLE: &str = "/proc/net/tcp";
// From `linux/sock_diag.h` and `linux/inet_diag.h`. A reply's offsets include its netlink header.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const REQUEST_BYTES: u32 = 72;
const IPPROTO_TCP: u8 = 6;
const TCP_LISTEN: u8 = 10;
const STATE_OFFSET: usize = 17;
const USER_OFFSET: usize = 80;
const INODE_OFFSET: usize = 84;

/// Whether [`connection_owner`] is reliable on this host. Some sandboxes have no table of sockets, or an empty one.
pub fn knows_connection_owners() -> bool {
    static KNOWS: LazyLock<bool> = LazyLock::new(|| {
        let probe = || {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).ok()?;
            let to = listener.local_addr().ok()?;
            let stream = TcpStream::connect(to).ok()?;
            connection_owner(stream.local_addr().ok()?, to).ok()?
        };
        std::fs::File::open(SOCKET_TABLE).is_ok() && probe() == Some(crate::user_id())
    });
    *KNOWS
}

/// The user who owns the client end of a local TCP connection, or `None` if the client has closed it.
///
/// # Errors
/// The kernel cannot be asked, for example because the process has no free descriptor.
pub fn connection_owner(from: SocketAddr, to: SocketAddr) -> io::Result<Option<u32>> {
    let [from, to] = [from, to].map(|end| SocketAddr::new(end.ip().to_canonical(), end.port()));
    // The lookup takes microseconds, and the table milliseconds. A kernel may lack the first.
    let found = look_up(from, to).map_or_else(|| in_tables(from, to), |found| Ok(Some(found)))?;
    Ok(found.filter(|(_, inode)| *inode != 0).map(|(user, _)| user))
}

/// The socket's user and inode, according to `sock_diag(7)`.
fn look_up(from: SocketAddr, to: SocketAddr) -> Option<(u32, u32)> {
    let family = if from.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let padded = |end: SocketAddr| {
        let mut octets = octets(end.ip());
        octets.resize(16, 0);
        octets
    };
    let (sequence_and_port, all_states, any_interface, no_cookie) = ([0; 8], [u8::MAX; 4], [0; 4], [u8::MAX; 8]);
    let request: [&[u8]; 12] = [
        &REQUEST_BYTES.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_port,
        &[u8::try_from(family.as_raw()).ok()?, IPPROTO_TCP, 0, 0],
        &all_states,
        &from.port().to_be_bytes(),
        &to.port().to_be_bytes(),
        &padded(from),
        &padded(to),
        &any_interface,
        &no_cookie,
    ];
    let (kind, protocol) = (SocketType::DGRAM, Some(netlink::SOCK_DIAG));
    let socket = rustix::net::socket_with(AddressFamily::NETLINK, kind, SocketFlags::CLOEXEC, protocol).ok()?;
    rustix::net::send(&socket, &request.concat(), SendFlags::empty()).ok()?;
    // The kernel has queued its reply when `send` returns.
    let mut reply = [0_u8; 512];
    rustix::net::recv(&socket, &mut reply[..], RecvFlags::DONTWAIT).ok()?;
    let word = |offset: usize| reply[offset..].first_chunk().copied().map(u32::from_ne_bytes);
    // Without such a connection, the kernel describes a listener on that port.
    let is_found = reply[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes() && reply[STATE_OFFSET] != TCP_LISTEN;
    word(USER_OFFSET).zip(word(INODE_OFFSET)).filter(|_| is_found)
}

/// The same from the tables in `/proc`. An IPv6 socket with an IPv4 connection, as gRPC opens it, is in the table of IPv6.
fn in_tables(from: SocketAddr, to: SocketAddr) -> io::Result<Option<(u32, u32)>> {
    let mapped = |end: SocketAddr| match end.ip() {
        IpAddr::V4(ip) => SocketAddr::new(ip.to_ipv6_mapped().into(), end.port()),
        IpAddr::V6(_) => end,
    };
    for (suffix, ends) in [("", [from, to]), ("6", [from, to].map(mapped))] {
        let table = match std::fs::read_to_string(format!("{SOCKET_TABLE}{suffix}")) {
            // A kernel without IPv6 lacks that table.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            table => table?,
        };
        let ends = ends.map(table_address);
        let mut lines = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        if let Some(line) = lines.find(|fields| fields.get(1..3).is_some_and(|listed| listed == ends)) {
            let number = |index: usize| line.get(index)?.parse().ok();
            return Ok(number(7).zip(number(9)));
        }
    }
    Ok(None)
}

/// Native-endian 32-bit words in hexadecimal, then the port.
fn table_address(address: SocketAddr) -> String {
    let octets = octets(address.ip());
    let words: Vec<_> =
        octets.as_chunks::<4>().0.iter().map(|word| format!("{:08X}", u32::from_ne_bytes(*word))).collect();
    format!("{}:{:04X}", words.concat(), address.port())
}

fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_open_local_connection_has_an_owner() {
        assert!(knows_connection_owners());
        for (address, host) in [("127.0.0.1:0", "127.0.0.1"), ("[::1]:0", "::1"), ("127.0.0.1:0", "::ffff:127.0.0.1")] {
            // Not every machine has both IPv4 and IPv6.
            let Ok(listener) = TcpListener::bind(address) else { continue };
            let to = listener.local_addr().expect("an address");
            let Ok(client) = TcpStream::connect((host, to.port())) else { continue };
            let (_server, from) = listener.accept().expect("connected");
            let owner = |from| connection_owner(from, to).expect("a lookup");
            assert_eq!(owner(from), Some(crate::user_id()), "{host}");
            assert_eq!(owner(to), None);
            drop(client);
            assert_eq!(owner(from), None, "{host}");
        }
    }
}
