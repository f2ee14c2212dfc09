//! The guard: the keeper's parent process. If the keeper dies, it adopts the keeper's workers and kills them.
//!
//! The keeper can be stopped or starved of CPU while its workers run. So the guard watches the lease deadline too. When the keeper
//! misses it, the guard freezes the workers, and thaws them once the keeper has a valid lease again. It kills only a keeper that cannot
//! be resumed, that hangs for minutes, or that outlives its agent.

use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Child;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl::set_child_subreaper;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, setsid};
use rekindle_os::priority;
use rustix::process::{PidfdFlags, pidfd_open};

use crate::deadline::Deadline;
use crate::groups::Cgroups;
use crate::process_tree::Process;
use crate::sentinel::Sentinel;
use crate::stage::{self, Stage};
use crate::stopped::Stopped;
use crate::{frames, keeper, launcher, process_tree};

/// How long to wait for killed processes to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between checks while the keeper is late or the workers are frozen.
const SHORT_INTERVAL: Duration = Duration::from_millis(50);
const LONG_INTERVAL: Duration = Duration::from_millis(500);

// Checks are counted instead of time, because the host may have been suspended together with both processes.
/// Checks of a late keeper before the guard freezes the workers.
const FREEZE_AFTER_CHECKS: u32 = 2;
/// Checks between two scans for processes outside the cgroups. A scan reads all of `/proc`.
const SCAN_EVERY_CHECKS: u32 = 10;
/// Checks before a keeper is killed that stays stopped in spite of `SIGCONT`, or whose agent is gone.
const KILL_AFTER_CHECKS: u32 = 6;
/// Checks before any other late keeper is killed: at least two minutes.
const HANG_AFTER_CHECKS: u32 = 2_400;

/// Runs a guard with its keeper until the agent at the other end of standard input is gone.
///
/// The keeper is started as this program was, with the same arguments, which have to lead here again.
pub fn run() -> io::Result<()> {
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    match frames::receive(&socket)? {
        Some((Stage::Guard, _)) => run_guard(&socket),
        Some((Stage::Keeper { guard, groups, worker_nice }, files)) => run_keeper(guard, groups, worker_nice, files),
        Some((Stage::Launcher { group, nice }, _)) => {
            priority::set(nice);
            launcher::run(&socket, group);
            Ok(())
        }
        None => Ok(()),
    }
}

fn run_keeper(guard: i32, groups: Option<PathBuf>, worker_nice: i32, files: Vec<OwnedFd>) -> io::Result<()> {
    // Otherwise init would adopt orphans, and their worker could not be identified.
    set_child_subreaper(true)?;
    // A controlling terminal would silently stop a worker that reads from it.
    setsid()?;
    let mut files = files.into_iter();
    let (Some(agent), Some(deadline), _sentinel) = (files.next(), files.next(), files.next()) else {
        return Err(io::Error::other("its guard has not passed its descriptors"));
    };
    // The original stays open, so that the agent sees the end of the socket only after the last worker has exited.
    keeper::run(agent.try_clone()?, (guard, worker_nice), groups.and_then(Cgroups::join), Deadline::join(deadline));
    Ok(())
}

fn run_guard(agent: &UnixStream) -> io::Result<()> {
    // The workers of a killed keeper become children of the guard.
    set_child_subreaper(true)?;
    // The keeper inherits the priority: it competes for the CPU with all of its workers.
    let worker_nice = priority::raise();
    let groups = Cgroups::make();
    let sentinel = groups.as_ref().and_then(|groups| Sentinel::start(groups).ok());
    let deadline = Deadline::make()?;
    let files: Vec<_> =
        [agent.as_fd(), deadline.as_fd()].into_iter().chain(sentinel.as_ref().map(Sentinel::as_fd)).collect();
    let directory = groups.as_ref().map(|groups| groups.directory().to_owned());
    let first = Stage::Keeper { guard: Pid::this().as_raw(), groups: directory, worker_nice };
    let mut command = stage::own_command();
    let keeper = first.send_to(&mut command, &files).and_then(|_socket| command.spawn());
    // Descriptors in an unread message stay open as long as the command's end of the socket does.
    drop(command);
    let outcome = keeper.and_then(|keeper| watch(keeper, &deadline, groups.as_ref()));
    process_tree::end_all(EXIT_TIMEOUT);
    if let Some(groups) = groups {
        groups.remove();
    }
    if let Ok(Some(reason)) = outcome {
        // Only now: a full pipe on standard error must not delay killing the workers.
        let _ = writeln!(io::stderr(), "rekindle: killed the keeper and its workers: {reason}");
    }
    outcome.map(drop)
}

/// Returns when the keeper has exited, with the reason if it had to be killed while its agent was running.
fn watch(mut keeper: Child, deadline: &Deadline, groups: Option<&Cgroups>) -> io::Result<Option<&'static str>> {
    let pid = process_tree::pid(&keeper);
    let known = pidfd_open(rustix::process::Pid::from_child(&keeper), PidfdFlags::empty())?;
    let agent = io::stdin();
    let mut freezer = Freezer { keeper: pid, groups, stopped: None };
    let (mut late, mut stopped, mut agent_gone, mut killed) = (0_u32, 0_u32, false, None);
    loop {
        let left = if agent_gone { Some(Duration::ZERO) } else { deadline.left()? };
        if left == Some(Duration::ZERO) {
            late = late.saturating_add(1);
            let is_stopped = late > 1 && Process::find(pid).is_some_and(|keeper| keeper.is_stopped());
            stopped = if is_stopped { stopped.saturating_add(1) } else { 0 };
            // Harmless for a running keeper. The id stays valid until this process reaps it.
            let _ = kill(Pid::from_raw(pid), Signal::SIGCONT);
        } else {
            (late, stopped) = (0, 0);
        }
        if let Some(checks) =
            late.checked_sub(FREEZE_AFTER_CHECKS).filter(|checks| checks.is_multiple_of(SCAN_EVERY_CHECKS))
        {
            freezer.freeze(groups.is_none() || checks > 0);
        } else if late == 0 && left.is_some() && freezer.thaw() && deadline.left()?.is_none_or(|left| left.is_zero()) {
            // The lease ended during the thaw, and the keeper skips processes that it finds stopped.
            freezer.freeze(true);
        }
        if stopped > KILL_AFTER_CHECKS {
            killed = Some("the keeper is stopped by a debugger or a frozen cgroup, and the lease has expired");
        } else if late > HANG_AFTER_CHECKS {
            killed = Some("the keeper has not responded for two minutes after the lease expired");
        }
        if killed.is_some() || (agent_gone && late > KILL_AFTER_CHECKS) {
            keeper.kill()?;
        }
        let wait = if freezer.stopped.is_some() { SHORT_INTERVAL } else { left.unwrap_or(LONG_INTERVAL) };
        let timeout = PollTimeout::try_from(wait.clamp(SHORT_INTERVAL, LONG_INTERVAL)).unwrap_or(PollTimeout::ZERO);
        // A hang-up is reported without being requested, and on every call.
        let mut watched =
            [PollFd::new(known.as_fd(), PollFlags::POLLIN), PollFd::new(agent.as_fd(), PollFlags::empty())];
        let count = if agent_gone { 1 } else { 2 };
        if poll(&mut watched[..count], timeout).is_err() {
            continue;
        }
        if watched[0].any() == Some(true) {
            return keeper.wait().map(|_| killed);
        }
        agent_gone |= watched[1].any() == Some(true);
    }
}

/// Freezes the workers of a late keeper.
struct Freezer<'a> {
    keeper: i32,
    groups: Option<&'a Cgroups>,
    /// `Some` while the workers are frozen.
    stopped: Option<Stopped>,
}

impl Freezer<'_> {
    /// Freezes the cgroups. With `scan`, also stops the processes outside them.
    fn freeze(&mut self, scan: bool) {
        let stopped = self.stopped.get_or_insert_default();
        if let Some(groups) = self.groups {
            groups.freeze(true);
        }
        if scan {
            // The keeper blocks until a launcher that it spawns has called `exec`, so stopping one could deadlock it.
            let command = |pid: i32| std::fs::read(format!("/proc/{pid}/cmdline")).ok();
            let own = command(self.keeper);
            let is_launcher = |process: &Process| process.parent == self.keeper && command(process.pid) == own;
            stopped.stop_descendants(self.keeper, self.groups, is_launcher);
        }
    }

    /// Returns whether anything was frozen.
    fn thaw(&mut self) -> bool {
        let Some(stopped) = self.stopped.take() else { return false };
        if let Some(groups) = self.groups {
            groups.freeze(false);
        }
        stopped.resume();
        true
    }
}
