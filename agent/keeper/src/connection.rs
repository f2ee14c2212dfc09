//! The supervisor's end of the socket.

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
use crate::{frames, process_tree};

/// A running keeper. Dropping it ends the keeper and all that it started.
///
/// An order waits for as long as the keeper takes none: after half of one, no other would be understood.
#[derive(Debug)]
pub struct Connection {
    socket: UnixStream,
    /// One order at a time.
    sending: Mutex<()>,
    guard: Mutex<Child>,
}

impl Connection {
    /// Starts a keeper: `command` is a program, with arguments, that calls [`run`](crate::run). It keeps `held` open, and with it
    /// a lock on that file, until all that it started has ended. Nothing that it starts has the variables `without`.
    pub fn start(command: &[OsString], held: Option<&File>, without: &[&str]) -> io::Result<Self> {
        let (program, arguments) =
            command.split_first().ok_or_else(|| io::Error::other("the keeper's command is empty"))?;
        let (ours, theirs) = UnixStream::pair()?;
        let output = held.map(File::try_clone).transpose()?.map_or_else(Stdio::null, Stdio::from);
        let mut guard = Command::new(program);
        for variable in without {
            guard.env_remove(variable);
        }
        let guard = guard
            .args(arguments)
            .stdin(Stdio::from(OwnedFd::from(theirs)))
            .stdout(output)
            // What a terminal sends to the group of the supervisor is the supervisor's business.
            .process_group(0)
            .spawn()?;
        Ok(Connection { socket: ours, sending: Mutex::new(()), guard: Mutex::new(guard) })
    }

    /// Starts a process that has these as its standard input, output and error.
    pub fn launch(&self, number: u64, program: Program, files: &[OwnedFd; 3]) -> io::Result<()> {
        let _sending = self.sending.lock().unwrap_or_else(PoisonError::into_inner);
        frames::send(&self.socket, &Order::Start { number, program }, &files.each_ref().map(AsFd::as_fd))
    }

    /// Gives an order that comes with nothing.
    pub fn order(&self, order: &Order) -> io::Result<()> {
        let _sending = self.sending.lock().unwrap_or_else(PoisonError::into_inner);
        frames::send(&self.socket, order, &[])
    }

    /// Waits for the next event; `None` when the keeper has ended, with all that it started.
    pub fn next(&self) -> Option<Event> {
        if let Ok(Some((event, _))) = frames::receive(&self.socket) {
            return Some(event);
        }
        self.end();
        None
    }

    /// Wakes the guard, should somebody have stopped it. It wakes the keeper.
    pub fn wake(&self) {
        // Whoever has it waits for its end, and has woken it.
        if let Ok(mut guard) = self.guard.try_lock() {
            wake(&mut guard);
        }
    }

    /// Lets the keeper end, with all that it started. [`Connection::next`] tells when it has.
    pub fn hang_up(&self) {
        // It may have ended by itself.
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
    // The id of one that is reaped may be somebody else's.
    if matches!(guard.try_wait(), Ok(None)) {
        let _ = kill(Pid::from_raw(process_tree::pid(guard)), Signal::SIGCONT);
    }
}
