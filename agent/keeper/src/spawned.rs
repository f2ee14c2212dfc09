//! Holds the keeper's handle to a worker's main process, through which it signals the process and finally reaps it.

use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ExitStatus};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use rekindle_os::KillSwitch;
use rustix::process::{WaitOptions, waitpid};

use crate::groups::Cgroup;
use crate::limits;
use crate::messages::End;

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
    pub(crate) fn reap(mut self, oom_killed: bool) -> End {
        let status = self.wait();
        let group = self.group.as_ref();
        let kills = group.and_then(|group| group.value("memory.events", "oom_kill"));
        let oom_killed = kills.map_or(oom_killed, |kills| kills > 0);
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
        end
    }

    fn wait(&mut self) -> Option<ExitStatus> {
        if let Some(process) = &mut self.process {
            return process.wait().ok();
        }
        let pid = rustix::process::Pid::from_raw(self.pid);
        let reaped = pid.and_then(|pid| waitpid(Some(pid), WaitOptions::empty()).ok().flatten());
        reaped.map(|(_, status)| ExitStatus::from_raw(status.as_raw()))
    }
}
