//! Kills a process group when this process dies.

use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use libc::c_int;

/// From `asm-generic/fcntl.h`. The `libc` crate does not export it for every target.
const F_SETSIG: c_int = 10;

/// Makes the kernel send `SIGKILL` to a process group when this value is dropped or this process dies, even by `SIGKILL`.
///
/// It holds both ends of a pipe, each set up for signal-driven I/O with the group as owner and `SIGKILL` as the signal. Closing one
/// end is an I/O event on the other. Unlike `PR_SET_PDEATHSIG`, this also reaches the children of the group's leader. The kernel holds
/// a reference to the group, not its number, so a later group with the same id is safe.
#[derive(Debug)]
pub struct KillSwitch {
    _pipe: (PipeReader, PipeWriter),
}

impl KillSwitch {
    /// Arms a switch for the process group with this id.
    ///
    /// # Errors
    /// The group does not exist, or this process is out of file descriptors.
    pub fn arm(group: i32) -> io::Result<Self> {
        Self::with_owner(-group)
    }

    /// Arms a switch for one process, in whichever group it is.
    ///
    /// # Errors
    /// The process does not exist, or this process is out of file descriptors.
    pub fn arm_for_process(pid: i32) -> io::Result<Self> {
        Self::with_owner(pid)
    }

    fn with_owner(owner: c_int) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        for end in [reader.as_fd(), writer.as_fd()] {
            set(end, libc::F_SETOWN, owner)?;
            set(end, F_SETSIG, libc::SIGKILL)?;
            set(end, libc::F_SETFL, libc::O_ASYNC)?;
        }
        Ok(KillSwitch { _pipe: (reader, writer) })
    }
}

#[allow(unsafe_code, reason = "`F_SETOWN` and `F_SETSIG` have no safe wrapper")]
fn set(file: BorrowedFd<'_>, command: c_int, value: c_int) -> io::Result<()> {
    // SAFETY: the descriptor is open, and each command that `with_owner` passes takes an integer and accesses no memory.
    if unsafe { libc::fcntl(file.as_raw_fd(), command, value) } == -1 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}
