//! A process that becomes a worker's. It enters the group of its unit before it knows what it is to run, and limits itself before
//! it runs that, so that nothing of the unit was ever outside or unlimited. Entering takes the kernel milliseconds: launchers are
//! started before they are needed.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::errno::Errno;
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use rekindle_os::KillSwitch;

use crate::frames;
use crate::groups::{Group, Groups};
use crate::limits;
use crate::lineage;
use crate::messages::{Obstacle, Program};
use crate::process_tree;
use crate::variables::ENTERS;

/// A launcher that waits for its program.
#[derive(Debug)]
pub(crate) struct Launcher {
    process: Child,
    socket: UnixStream,
    group: Option<Group>,
    kill_switch: KillSwitch,
}

/// What a launcher is told.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub(crate) enum Failed {
    /// It is not in its group, and has run nothing.
    Outside,
    /// The program does not start.
    Obstacle(Obstacle),
}

impl Launcher {
    /// Starts one for this group, or for none.
    pub(crate) fn start(group: Option<Group>) -> io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        let mut command = Command::new("/proc/self/exe");
        command.args(std::env::args_os().skip(1)).env(ENTERS, group.as_ref().map_or(Path::new(""), Group::folder));
        let started = command.stdin(Stdio::from(OwnedFd::from(theirs))).process_group(0).spawn();
        // Armed before the launcher receives its program, so no worker ever runs without it.
        let armed = started.and_then(|mut process| match KillSwitch::arm(process_tree::pid(&process)) {
            Ok(kill_switch) => Ok((process, kill_switch)),
            Err(error) => process.kill().and_then(|()| process.wait()).and(Err(error)),
        });
        match armed {
            Ok((process, kill_switch)) => Ok(Launcher { process, socket: ours, group, kill_switch }),
            Err(error) => {
                group.iter().for_each(Group::remove);
                Err(error)
            }
        }
    }

    /// The same in a new group of this number, where there are any.
    pub(crate) fn start_in(groups: Option<&Groups>, number: u64) -> io::Result<Self> {
        Self::start(groups.and_then(|groups| groups.unit(number).ok()))
    }

    pub(crate) fn pid(&self) -> i32 {
        process_tree::pid(&self.process)
    }

    /// The group that it enters.
    pub(crate) fn group(&self) -> Option<&Group> {
        self.group.as_ref()
    }

    /// Has it become this program, with these files as its standard input, output and error.
    pub(crate) fn launch(
        mut self,
        program: &Program,
        files: &[OwnedFd],
    ) -> Result<(Child, Option<Group>, KillSwitch), Failed> {
        let files: Vec<_> = files.iter().map(AsFd::as_fd).collect();
        let answer = frames::send(&self.socket, program, &files).and_then(|()| frames::receive(&self.socket));
        match answer {
            // Its end of the socket is closed as the program takes its place.
            Ok(None) => Ok((self.process, self.group, self.kill_switch)),
            Ok(Some((failed, _))) => {
                // It ends by itself.
                let _ = self.process.wait();
                self.group.iter().for_each(Group::remove);
                Err(failed)
            }
            Err(_) => {
                self.end();
                Err(Failed::Outside)
            }
        }
    }

    /// It is not needed.
    pub(crate) fn end(mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        self.group.iter().for_each(Group::remove);
    }
}

/// Is a launcher. Comes back only if it is not needed, or if the program does not start.
pub(crate) fn run(socket: OwnedFd, group: PathBuf) {
    // Covers a worker that joins another process group. The keeper's thread that started it lives as long as it does.
    let _ = set_pdeathsig(Signal::SIGKILL);
    let socket = UnixStream::from(socket);
    let group = Some(group).filter(|group| !group.as_os_str().is_empty()).map(Group::at);
    let entered = group.as_ref().map_or(Ok(()), Group::enter);
    lineage::begin();
    let Ok(Some((program, files))) = frames::receive::<Program>(&socket) else { return };
    let failed = match entered {
        Ok(()) => Failed::Obstacle(become_worker(&program, files, group.as_ref())),
        Err(_) => Failed::Outside,
    };
    // A keeper that is gone needs no answer.
    let _ = frames::send(&socket, &failed, &[]);
}

fn become_worker(program: &Program, files: Vec<OwnedFd>, group: Option<&Group>) -> Obstacle {
    match crate::program::command(program, files) {
        // The C library would have the shell run it, which it does nowhere else.
        Ok((path, _)) if crate::script::defect(&path).is_some() => {
            crate::program::obstacle(&path, &Errno::ENOEXEC.into())
        }
        Ok((path, mut command)) => {
            let error = limits::while_limited(&program.limits, group, || command.exec());
            crate::program::obstacle(&path, &error)
        }
        Err(obstacle) => obstacle,
    }
}
