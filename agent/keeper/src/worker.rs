//! The thread for one process, which starts it and waits for its exit.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use rekindle_os::KillSwitch;
use rustix::process::{WaitOptions, waitpid};
use wait4::{ResourceUsage, Wait4};

use crate::groups::{Cgroup, Cgroups};
use crate::launcher::{Launcher, LauncherError};
use crate::messages::{End, Origin, Program, SpawnError, Usage};
use crate::process_tree::pid;
use crate::{fork, limits};

/// Small, because the thread does little.
const STACK_BYTES: usize = 128 << 10;
const STANDARD_STREAMS: usize = 3;
const SIGKILL_NUMBER: i32 = Signal::SIGKILL as i32;

/// A process that was started.
#[derive(Debug)]
pub(crate) struct Spawned {
    /// Its id, and that of its process group.
    pub(crate) pid: i32,
    /// `None` if a template has forked it.
    pub(crate) process: Option<Child>,
    /// The cgroup of the process and its descendants, if cgroups are available.
    pub(crate) group: Option<Cgroup>,
    /// Descriptions of the limits that are not enforced.
    pub(crate) unlimited: Vec<String>,
    /// They kill it and its process group if the keeper dies.
    pub(crate) _kill_switches: Vec<KillSwitch>,
}

impl Spawned {
    /// Sends a signal to its group.
    pub(crate) fn signal(&self, signal: Signal) {
        match &self.group {
            Some(group) if signal == Signal::SIGKILL => group.kill(),
            Some(group) => group.signal(signal),
            None => {
                // A process group that is gone does not matter.
                let _ = killpg(Pid::from_raw(self.pid), signal);
            }
        }
    }

    /// Reaps the exited leader and removes its cgroup. `oom_killed` is whether the kernel has just made an OOM kill on
    /// this host; it is used if the cgroup does not count them.
    pub(crate) fn reap(mut self, oom_killed: bool) -> (End, Usage) {
        let (status, used) = self.wait();
        let group = self.group.as_ref();
        let own = |file, name| group.and_then(|group| group.value(file, name));
        let used = used.as_ref();
        let cpu = used.map(|used| used.utime + used.stime).unwrap_or_default();
        let peak = group.and_then(|group| group.read("memory.peak")?.trim().parse().ok());
        let used = Usage {
            memory_bytes: peak.or(used.map(|used| used.maxrss)).unwrap_or_default(),
            cpu_ms: own("cpu.stat", "usage_usec")
                .map_or(cpu, Duration::from_micros)
                .as_millis()
                .try_into()
                .unwrap_or(u64::MAX),
        };
        let oom_killed = own("memory.events", "oom_kill").map_or(oom_killed, |kills| kills > 0);
        let limit_bytes = group.filter(|_| oom_killed).and_then(limits::memory);
        let end = match status.map(|status| (status.code(), status.signal())) {
            Some((Some(status), _)) => End::Status(status),
            Some((None, Some(SIGKILL_NUMBER))) if oom_killed => End::OutOfMemory { limit_bytes },
            Some((None, signal)) => End::Signal(signal.unwrap_or_default()),
            None => End::Signal(0),
        };
        if let Some(group) = group {
            group.remove();
        }
        (end, used)
    }

    /// Only its cgroup knows what a forked process has used.
    fn wait(&mut self) -> (Option<ExitStatus>, Option<ResourceUsage>) {
        if let Some(process) = &mut self.process {
            return process.wait4().ok().map(|reaped| (reaped.status, reaped.rusage)).unzip();
        }
        let pid = rustix::process::Pid::from_raw(self.pid);
        let reaped = pid.and_then(|pid| waitpid(Some(pid), WaitOptions::empty()).ok().flatten());
        (reaped.map(|(_, status)| ExitStatus::from_raw(status.as_raw())), None)
    }
}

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
