//! Loopback ports for servers that start later, or restart.

use std::net::{Ipv4Addr, SocketAddr};

use socket2::{Domain, Socket, Type};

/// Reserves a loopback address until this process exits.
///
/// A socket that is bound but does not listen keeps the kernel from assigning the port to any other process. Connections to it are
/// refused, and a server that sets `SO_REUSEADDR`, as the standard library does, can still listen on it.
pub fn reserve_address() -> SocketAddr {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.set_reuse_address(true).expect("a supported option");
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into()).expect("a free port");
    let address = socket.local_addr().expect("it is bound").as_socket().expect("an IP address");
    std::mem::forget(socket);
    address
}

/// The port of a new [reserved address](reserve_address).
pub fn reserve_port() -> u16 {
    reserve_address().port()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn no_port_is_handed_out_twice() {
        let ports: BTreeSet<u16> = (0..500).map(|_| reserve_port()).collect();
        assert_eq!(ports.len(), 500);
        for _ in 0..500 {
            let other = TcpListener::bind("127.0.0.1:0").expect("a free port");
            assert!(!ports.contains(&other.local_addr().expect("it is bound").port()));
        }
    }

    #[test]
    fn a_server_starts_and_restarts_on_a_reserved_port() {
        let address = reserve_address();
        for _ in 0..2 {
            TcpStream::connect(address).expect_err("no server listens");
            let _server = TcpListener::bind(address).expect("the reservation admits a server");
            TcpStream::connect(address).expect("the server listens");
        }
    }
}
