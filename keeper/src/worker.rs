//! The thread of one process: starts it, and waits for its end.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::process::Child;
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use rekindle_os::KillSwitch;
use wait4::Wait4;

use crate::groups::{Group, Groups};
use crate::launcher::{Failed, Launcher};
use crate::limits;
use crate::messages::{End, Obstacle, Program, Used};
use crate::process_tree::pid;

/// Of a thread that does little.
const STACK: usize = 128 << 10;
const KILLED: i32 = Signal::SIGKILL as i32;

/// A process that was started.
#[derive(Debug)]
pub(crate) struct Born {
    /// Its id, and that of its process group.
    pub(crate) pid: i32,
    pub(crate) process: Child,
    /// With all that it starts, where the kernel has such groups.
    pub(crate) group: Option<Group>,
    /// Limits that are not kept to, in words.
    pub(crate) unlimited: Vec<String>,
    /// Kills its process group if the keeper dies.
    _kill_switch: KillSwitch,
}

impl Born {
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

    /// Reaps the leader, which has ended, and removes its group. `starved`: the kernel has just killed somebody on this machine for
    /// want of memory, which says something where nobody counts that for the group.
    pub(crate) fn bury(mut self, starved: bool) -> (End, Used) {
        let reaped = self.process.wait4();
        let group = self.group.as_ref();
        let own = |file, name| group.and_then(|group| group.value(file, name));
        let used = reaped.as_ref().map(|reaped| &reaped.rusage).ok();
        let cpu = used.map(|used| used.utime + used.stime).unwrap_or_default();
        let peak = group.and_then(|group| group.read("memory.peak")?.trim().parse().ok());
        let used = Used {
            memory_bytes: peak.or(used.map(|used| used.maxrss)).unwrap_or_default(),
            cpu_ms: own("cpu.stat", "usage_usec")
                .map_or(cpu, Duration::from_micros)
                .as_millis()
                .try_into()
                .unwrap_or(u64::MAX),
        };
        let starved = own("memory.events", "oom_kill").map_or(starved, |kills| kills > 0);
        let limit_bytes = group.filter(|_| starved).and_then(limits::memory);
        let status = reaped.map(|reaped| reaped.status);
        let end = match status.as_ref().map(|status| (status.code(), status.signal())) {
            Ok((Some(status), _)) => End::Status(status),
            Ok((None, Some(KILLED))) if starved => End::OutOfMemory { limit_bytes },
            Ok((None, signal)) => End::Signal(signal.unwrap_or_default()),
            Err(_) => End::Signal(0),
        };
        if let Some(group) = group {
            group.remove();
        }
        (end, used)
    }
}

/// What a process is started with.
pub(crate) struct Start {
    pub(crate) program: Program,
    pub(crate) files: Vec<OwnedFd>,
    /// One that waits for it, if there is one.
    pub(crate) launcher: Option<Launcher>,
    /// Number of the group if there is none.
    pub(crate) group: u64,
    pub(crate) groups: Option<Arc<Groups>>,
}

/// Starts a process on a thread of its own. `on_start` returns whether the keeper still listens.
pub(crate) fn start(
    start: Start,
    on_start: impl FnOnce(Result<Box<Born>, Obstacle>) -> bool + Send + 'static,
    on_exit: impl FnOnce() + Send + 'static,
) -> io::Result<()> {
    let thread = std::thread::Builder::new().name(start.program.name.clone()).stack_size(STACK);
    thread.spawn(move || {
        let born = spawn(start);
        let pid = born.as_ref().ok().map(|born| born.pid);
        if !on_start(born.map(Box::new)) {
            return;
        }
        if let Some(pid) = pid {
            // Not reaped here. Any other answer than an interruption means that there is nothing to wait for.
            while waitid(Id::Pid(Pid::from_raw(pid)), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT) == Err(Errno::EINTR)
            {
            }
            on_exit();
        }
    })?;
    Ok(())
}

fn spawn(start: Start) -> Result<Born, Obstacle> {
    let Start { program, files, launcher, group, groups } = start;
    let own = launcher.or_else(|| Launcher::start_in(groups.as_deref(), group).ok());
    let group = own.as_ref().and_then(Launcher::group).cloned();
    let mut unlimited = limits::set(&program.limits, groups.as_deref().zip(group.as_ref()));
    let mut launched = own.map_or(Err(Failed::Outside), |own| own.launch(&program, &files));
    if matches!(launched, Err(Failed::Outside)) {
        unlimited = limits::set(&program.limits, None);
        let outside = Launcher::start(None);
        let outside = outside.map_err(|error| Obstacle::passing(format!("cannot create a process for it: {error}")))?;
        launched = outside.launch(&program, &files);
    }
    let (process, group, kill_switch) = launched.map_err(|failed| match failed {
        Failed::Obstacle(obstacle) => obstacle,
        Failed::Outside => Obstacle::passing("its launcher process has exited"),
    })?;
    let pid = pid(&process);
    unlimited.extend(limits::set_of_processes(pid, &program.limits, group.as_ref()));
    Ok(Born { pid, process, group, unlimited, _kill_switch: kill_switch })
}
