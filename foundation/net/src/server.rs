//! Binds a server's listening socket, and groups the modules that limit its connections and memory for all callers.
//!
//! * [`descriptors`]: the open file limit, and the share of it that connections may use.
//! * [`incoming`]: the number of connections, and how soon a new one must send data.
//! * [`owner`]: which local users a server without a secret admits.
//! * [`slots`]: which connections stay when there are too many.
//! * [`request_limits`]: the memory for partly received messages.

pub mod descriptors;
pub mod incoming;
pub mod request_limits;
pub mod slots;

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::net::{TcpListener, ToSocketAddrs};

/// Listens on `address`. The error names the cause and the remedy; `purpose` follows the address in it.
pub fn bind(address: impl ToSocketAddrs + Display, purpose: &str) -> io::Result<TcpListener> {
    TcpListener::bind(&address).map_err(|error| {
        let hint = match error.kind() {
            ErrorKind::AddrInUse => "is another program using that port?",
            ErrorKind::PermissionDenied => {
                "ports below 1024 need the capability CAP_NET_BIND_SERVICE; choose a higher port"
            }
            _ => "use an address of this host, as HOST:PORT",
        };
        io::Error::new(error.kind(), format!("cannot listen on {address}{purpose}: {error}\nhint: {hint}"))
    })
}
