//! Runs the keeper's thread for one worker process, which starts that process and waits for its exit.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use nix::errno::Errno;
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;

use crate::groups::Cgroups;
use crate::launcher::{Launcher, LauncherError};
use crate::messages::{Origin, Program, SpawnError};
use crate::process_tree::pid;
use crate::spawned::Spawned;
use crate::{fork, limits};

/// Small, because the thread does little.
const STACK_BYTES: usize = 128 << 10;
const STANDARD_STREAMS: usize = 3;

/// The parameters for starting a process.
pub(crate) struct Start {
    pub(crate) program: Program,
    pub(crate) files: Vec<OwnedFd>,
    /// A spare launcher, if there is one.
    pub(crate) launcher: Option<Launcher>,
    /// The cgroup number to use if there is no spare launcher.
    pub(crate) group: u64,
    pub(crate) groups: Option<Arc<Cgroups>>,
    pub(crate) nice: i32,
}

/// Starts a process on a thread of its own. `on_start` returns whether the keeper still listens.
pub(crate) fn start(
    start: Start,
    on_start: impl FnOnce(Result<Box<Spawned>, SpawnError>) -> bool + Send + 'static,
    on_exit: impl FnOnce() + Send + 'static,
) -> io::Result<()> {
    let thread = std::thread::Builder::new().name(start.program.name.clone()).stack_size(STACK_BYTES);
    thread.spawn(move || {
        let spawned = spawn(start);
        let pid = spawned.as_ref().ok().map(|spawned| spawned.pid);
        if !on_start(spawned.map(Box::new)) {
            return;
        }
        if let Some(pid) = pid {
            // Wait without reaping. Any result other than `EINTR` means that there is nothing left to wait for.
            while waitid(Id::Pid(Pid::from_raw(pid)), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT) == Err(Errno::EINTR)
            {
            }
            on_exit();
        }
    })?;
    Ok(())
}

fn spawn(start: Start) -> Result<Spawned, SpawnError> {
    let Start { program, mut files, launcher, group, groups, nice } = start;
    let template = files.split_off(files.len().min(STANDARD_STREAMS)).pop().map(UnixStream::from);
    if let (Some(template), Origin::Forked(variables)) = (template, &program.origin)
        && let Ok(spawned) = fork::spawn(&template, (&program, variables), &files, (groups.as_deref(), group))
    {
        return Ok(spawned);
    }
    let own = launcher.or_else(|| Launcher::start_in(groups.as_deref(), group, nice).ok());
    let group = own.as_ref().and_then(Launcher::group).cloned();
    let mut unlimited = limits::set(&program.limits, groups.as_deref().zip(group.as_ref()));
    let mut launched = own.map_or(Err(LauncherError::NotInCgroup), |own| own.launch(&program, &files));
    if matches!(launched, Err(LauncherError::NotInCgroup)) {
        unlimited = limits::set(&program.limits, None);
        let outside = Launcher::start(None, nice);
        let outside =
            outside.map_err(|error| SpawnError::transient(format!("cannot create a process for it: {error}")))?;
        launched = outside.launch(&program, &files);
    }
    let (process, group, kill_switch) = launched.map_err(|failed| match failed {
        LauncherError::SpawnError(spawn_error) => spawn_error,
        LauncherError::NotInCgroup => SpawnError::transient("its launcher process has exited"),
    })?;
    let pid = pid(&process);
    unlimited.extend(limits::set_of_processes(pid, &program.limits, group.as_ref()));
    Ok(Spawned { pid, process: Some(process), group, unlimited, _kill_switches: vec![kill_switch] })
}
