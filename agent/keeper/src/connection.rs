//! Implements the agent's end of the socket to the keeper: starts the keeper, sends it orders, and receives its events.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::messages::{Event, Order, Program};
use crate::stage::Stage;
use crate::{frames, process_tree};

/// A running keeper. Dropping it ends the keeper and every process that it started.
///
/// Sending an order has no timeout, because a partly written one would corrupt the stream.
#[derive(Debug)]
pub struct Connection {
    socket: UnixStream,
    /// Serializes the sending of orders.
    sending: Mutex<()>,
    guard: Mutex<Child>,
}

impl Connection {
    /// Starts a keeper. `command` is a program, with arguments, that calls [`run`](crate::run). The keeper holds `held`
    /// open, and thus any lock on that file, until all its processes have exited. The variables in `without` are
    /// removed from the environment.
    pub fn start(command: &[OsString], held: Option<&File>, without: &[&str]) -> io::Result<Self> {
        let (program, arguments) =
            command.split_first().ok_or_else(|| io::Error::other("the keeper's command is empty"))?;
        let output = held.map(File::try_clone).transpose()?.map_or_else(Stdio::null, Stdio::from);
        let mut guard = Command::new(program);
        for variable in without {
            guard.env_remove(variable);
        }
        let ours = Stage::Guard.send_to(&mut guard, &[])?;
        let guard = guard
            .args(arguments)
            .stdout(output)
            // A separate process group, so that terminal signals reach only the agent.
            .process_group(0)
            .spawn()?;
        Ok(Connection { socket: ours, sending: Mutex::new(()), guard: Mutex::new(guard) })
    }

    /// Starts a process with `files` as its standard input, output and error. The socket of its template may follow them.
    pub fn launch(&self, number: u64, program: Program, files: &[OwnedFd]) -> io::Result<()> {
        let _sending = self.sending.lock().unwrap_or_else(PoisonError::into_inner);
        frames::send(
            &self.socket,
            &Order::Start { number, program: Box::new(program) },
            &files.iter().map(AsFd::as_fd).collect::<Vec<_>>(),
        )
    }

    /// Sends an order without file descriptors.
    pub fn order(&self, order: &Order) -> io::Result<()> {
        let _sending = self.sending.lock().unwrap_or_else(PoisonError::into_inner);
        frames::send(&self.socket, order, &[])
    }

    /// Waits for the next event; `None` once the keeper and all its processes have exited.
    pub fn next(&self) -> Option<Event> {
        if let Ok(Some((event, _))) = frames::receive(&self.socket) {
            return Some(event);
        }
        self.end();
        None
    }

    /// Resumes the guard in case it was stopped. The guard resumes the keeper.
    pub fn wake(&self) {
        // If the lock is held, its holder has already resumed the guard and is waiting for it to exit.
        if let Ok(mut guard) = self.guard.try_lock() {
            wake(&mut guard);
        }
    }

    /// Tells the keeper to exit with all its processes. [`Connection::next`] reports when it has.
    pub fn hang_up(&self) {
        // The keeper may already have exited.
        let _ = self.socket.shutdown(std::net::Shutdown::Both);
    }

    fn end(&self) {
        self.hang_up();
        let mut guard = self.guard.lock().unwrap_or_else(PoisonError::into_inner);
        wake(&mut guard);
        let _ = guard.wait();
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.end();
    }
}

fn wake(guard: &mut Child) {
    // The pid of a reaped process may have been reused.
    if matches!(guard.try_wait(), Ok(None)) {
        let _ = kill(Pid::from_raw(process_tree::pid(guard)), Signal::SIGCONT);
    }
}
