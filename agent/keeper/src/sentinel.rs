//! Starts the *sentinel*, a process that kills the workers' cgroups if the keeper and its parent (the *guard*) die together.
//!
//! The kernel then kills each worker's process group automatically (see [`KillSwitch`](rekindle_os::KillSwitch)). The
//! sentinel covers descendants that have left that group. It is a shell, so that killing every `rekindle` process
//! spares it. It waits for the end of a pipe whose write end only guard and keeper hold.

use std::io::{self, PipeWriter};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use crate::groups::Cgroups;

/// The guard's end of the pipe. The guard kills and reaps the shell with its other descendants.
pub(crate) struct Sentinel(PipeWriter);

impl Sentinel {
    /// Fails on a host without `/bin/sh`.
    pub(crate) fn start(groups: &Cgroups) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", "read -r line; echo 1 > cgroup.kill"]).current_dir(groups.directory()).env_clear();
        shell.stdin(reader).stderr(Stdio::null()).process_group(0).spawn()?;
        Ok(Sentinel(writer))
    }

    /// The descriptor that the guard passes to the keeper.
    pub(crate) fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
