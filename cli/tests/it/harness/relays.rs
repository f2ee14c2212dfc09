//! TCP relays in front of nodes, which cut an agent off from them. Traffic is held back until the partition heals, as
//! with packet loss.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;

use nix::unistd::Pid;

#[derive(Clone, Default)]
pub(crate) struct Network(Arc<(Mutex<State>, Condvar)>);

/// The agent that is cut off, if any, and the sequence number of that partition.
#[derive(Clone, Copy, Default)]
struct State {
    cut: Option<Pid>,
    number: u64,
}

impl Network {
    /// Starts a relay to `to` for the rest of the test, and returns its address.
    pub(crate) fn relay(&self, to: SocketAddr) -> SocketAddr {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let network = self.clone();
        thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let network = network.clone();
                thread::spawn(move || network.carry(&client, to));
            }
        });
        address
    }

    /// Relays a connection until it closes.
    fn carry(&self, client: &TcpStream, to: SocketAddr) {
        let Ok(from) = client.peer_addr() else { return };
        // If nothing is listening, the client sees its connection close.
        let Ok(server) = TcpStream::connect(to) else { return };
        drop((client.set_nodelay(true), server.set_nodelay(true)));
        thread::scope(|scope| {
            scope.spawn(|| self.copy(from.port(), client, &server));
            self.copy(from.port(), &server, client);
        });
    }

    fn copy(&self, port: u16, mut from: &TcpStream, mut to: &TcpStream) {
        let mut buffer = vec![0; 64 << 10];
        let mut unhurt = 0;
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            self.pass(port, &mut unhurt);
            if to.write_all(&buffer[..count]).is_err() {
                break;
            }
        }
        // A partition also hides a process's exit.
        self.pass(port, &mut unhurt);
        // One of them may be closed already.
        drop((from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both)));
    }

    /// Blocks while the connection from `port` is partitioned. `unhurt` caches the last partition that did not affect
    /// it.
    fn pass(&self, port: u16, unhurt: &mut u64) {
        loop {
            let State { cut, number } = *self.state();
            let Some(cut) = cut.filter(|_| number != *unhurt) else { return };
            // This lookup is slow, so it must not delay unaffected connections.
            if !has_connection(cut, port) {
                *unhurt = number;
                return;
            }
            let lasts = |state: &mut State| state.cut.is_some() && state.number == number;
            drop(self.0.1.wait_while(self.state(), lasts).unwrap_or_else(PoisonError::into_inner));
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Cuts this agent off from all nodes, or ends the partition.
    pub(crate) fn set(&self, cut: Option<Pid>) {
        let mut state = self.state();
        *state = State { cut, number: state.number + 1 };
        drop(state);
        self.0.1.notify_all();
    }
}

/// Whether a process has a connection from this port of the loopback interface.
fn has_connection(process: Pid, port: u16) -> bool {
    let table = fs::read_to_string("/proc/net/tcp").unwrap_or_default();
    let own = format!("0100007F:{port:04X}");
    let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let sockets: Vec<String> = rows
        .filter(|row| row.get(1) == Some(&own.as_str()))
        .filter_map(|row| row.get(9).map(|inode| format!("socket:[{inode}]")))
        .collect();
    // The process may have exited.
    let open = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().filter_map(Result::ok);
    let mut open = open.filter_map(|file| fs::read_link(file.path()).ok());
    open.any(|file| sockets.iter().any(|socket| file.as_os_str() == socket.as_str()))
}
