//! A launcher is a process that later executes a worker's program. It enters its unit's cgroup before it knows the
//! program, and applies its limits before `exec`, so no part of the unit ever runs outside them. Entering a cgroup
//! takes milliseconds, so launchers are started in advance.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Child;

use nix::errno::Errno;
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use rekindle_os::KillSwitch;

use crate::frames;
use crate::groups::{Cgroup, Cgroups};
use crate::limits;
use crate::lineage;
use crate::messages::{Program, SpawnError};
use crate::process_tree;
use crate::stage::{self, Stage};

/// A launcher that waits for its program.
#[derive(Debug)]
pub(crate) struct Launcher {
    process: Child,
    socket: UnixStream,
    group: Option<Cgroup>,
    kill_switch: KillSwitch,
}

/// Why a launcher did not run its program.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub(crate) enum LauncherError {
    /// The launcher is not in its cgroup, and has run nothing.
    NotInCgroup,
    /// The program cannot be started.
    SpawnError(SpawnError),
}

impl Launcher {
    /// Starts a launcher for this cgroup, if any.
    pub(crate) fn start(group: Option<Cgroup>, nice: i32) -> io::Result<Self> {
        let first = Stage::Launcher { group: group.as_ref().map(|group| group.directory().to_owned()), nice };
        let mut command = stage::own_command();
        let started =
            first.send_to(&mut command, &[]).and_then(|socket| Ok((command.process_group(0).spawn()?, socket)));
        // Armed before the launcher receives its program, so no worker ever runs without it.
        let armed = started.and_then(|(mut process, socket)| match KillSwitch::arm(process_tree::pid(&process)) {
            Ok(kill_switch) => Ok((process, socket, kill_switch)),
            Err(error) => process.kill().and_then(|()| process.wait()).and(Err(error)),
        });
        match armed {
            Ok((process, socket, kill_switch)) => Ok(Launcher { process, socket, group, kill_switch }),
            Err(error) => {
                group.iter().for_each(Cgroup::remove);
                Err(error)
            }
        }
    }

    /// Starts a launcher in a new cgroup with this number, if cgroups are available.
    pub(crate) fn start_in(groups: Option<&Cgroups>, number: u64, nice: i32) -> io::Result<Self> {
        Self::start(groups.and_then(|groups| groups.unit(number).ok()), nice)
    }

    pub(crate) fn pid(&self) -> i32 {
        process_tree::pid(&self.process)
    }

    /// The cgroup that the launcher enters.
    pub(crate) fn group(&self) -> Option<&Cgroup> {
        self.group.as_ref()
    }

    /// Makes the launcher execute this program, with `files` as its standard input, output and error.
    pub(crate) fn launch(
        mut self,
        program: &Program,
        files: &[OwnedFd],
    ) -> Result<(Child, Option<Cgroup>, KillSwitch), LauncherError> {
        let files: Vec<_> = files.iter().map(AsFd::as_fd).collect();
        let answer = frames::send(&self.socket, program, &files).and_then(|()| frames::receive(&self.socket));
        match answer {
            // A successful `exec` closes the launcher's end of the socket.
            Ok(None) => Ok((self.process, self.group, self.kill_switch)),
            Ok(Some((failed, _))) => {
                // The launcher exits after reporting the error.
                let _ = self.process.wait();
                self.group.iter().for_each(Cgroup::remove);
                Err(failed)
            }
            Err(_) => {
                self.end();
                Err(LauncherError::NotInCgroup)
            }
        }
    }

    /// Kills an unused launcher.
    pub(crate) fn end(mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        self.group.iter().for_each(Cgroup::remove);
    }
}

/// The launcher's main function. Returns only if it is not needed, or if the program cannot be started.
pub(crate) fn run(socket: &UnixStream, group: Option<PathBuf>) {
    // Kills even a worker that joins another process group. The signal is sent when the parent thread exits, and that thread of the keeper
    // lives as long as the worker.
    let _ = set_pdeathsig(Signal::SIGKILL);
    let group = group.map(Cgroup::at);
    let entered = group.as_ref().map_or(Ok(()), Cgroup::enter);
    lineage::begin(std::process::id().cast_signed());
    let Ok(Some((program, files))) = frames::receive::<Program>(socket) else { return };
    let failed = match entered {
        Ok(()) => LauncherError::SpawnError(become_worker(&program, files, group.as_ref())),
        Err(_) => LauncherError::NotInCgroup,
    };
    // If the keeper is gone, it needs no reply.
    let _ = frames::send(socket, &failed, &[]);
}

fn become_worker(program: &Program, files: Vec<OwnedFd>, group: Option<&Cgroup>) -> SpawnError {
    match crate::program::command(program, files) {
        // Report the defect here; otherwise the C library would fall back to running the file with the shell.
        Ok((path, _)) if crate::script::defect(&path).is_some() => {
            crate::program::spawn_error(&path, &Errno::ENOEXEC.into())
        }
        Ok((path, mut command)) => {
            let error = limits::while_limited(&program.limits, group, || command.exec());
            crate::program::spawn_error(&path, &error)
        }
        Err(spawn_error) => spawn_error,
    }
}
