//! Guard, keeper and launchers are the same program. The first message on a process's standard input selects which of them it runs as.

use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};

use crate::frames;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// Run as the guard. The socket is connected to the agent.
    Guard,
    /// Run as the keeper. Attached are the socket to the agent, the lease deadline and, if there is a sentinel, its pipe.
    Keeper {
        /// The guard's process id.
        guard: i32,
        /// The directory in which the keeper creates cgroups.
        groups: Option<PathBuf>,
        /// The nice value of the agent, which workers get instead of the keeper's.
        worker_nice: i32,
    },
    /// Run as a launcher. The socket is connected to the keeper.
    Launcher {
        /// The cgroup that it enters.
        group: Option<PathBuf>,
        nice: i32,
    },
}

impl Stage {
    /// Gives a command a socket as its standard input, on which this message is waiting. Returns the other end.
    pub(crate) fn send_to(&self, command: &mut Command, files: &[BorrowedFd<'_>]) -> io::Result<UnixStream> {
        let (ours, theirs) = UnixStream::pair()?;
        frames::send(&ours, self, files)?;
        command.stdin(Stdio::from(OwnedFd::from(theirs)));
        Ok(ours)
    }
}

/// This program with the same arguments. The path still works after an upgrade has replaced the binary.
pub(crate) fn own_command() -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.args(std::env::args_os().skip(1));
    command
}
