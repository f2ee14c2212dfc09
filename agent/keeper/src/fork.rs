//! Gets a worker from a template: a process that has loaded a program's libraries, and forks on request.
//!
//! 1. The keeper sends the template an empty message with a new socket.
//! 2. The template forks twice, so that the keeper adopts the new process. It then writes one line to that socket: the id of the
//!    process, which leads a process group.
//! 3. The keeper confines the process, and sends it its variables, separated by null bytes, with its standard streams.
//! 4. The process confirms with an empty line, and runs its program. It exits if the socket ends first.
//!
//! Invariant: a forked process runs nothing of its program until it has its cgroup, its limits and its kill switches.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, waitid, waitpid};
use nix::unistd::{Pid, getpgid};
use rekindle_os::KillSwitch;
use rekindle_os::load::Load;

use crate::groups::{Cgroup, Cgroups};
use crate::messages::Program;
use crate::spawned::Spawned;
use crate::{frames, limits, lineage};

/// How long a template or its process may take to answer, per unit of the host's slowdown.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_LINE_BYTES: u64 = 16;

/// Starts a program from the template at the other end of this socket. After an error, nothing of the attempt is left.
pub(crate) fn spawn(
    template: &UnixStream,
    (program, variables): (&Program, &BTreeMap<String, String>),
    streams: &[OwnedFd],
    (groups, number): (Option<&Cgroups>, u64),
) -> io::Result<Spawned> {
    let (link, pid) = request(template)?;
    let group = groups.and_then(|groups| groups.unit(number).ok());
    let started = confine(pid, program, groups.zip(group.as_ref())).and_then(|spawned| {
        let variables = variables.iter().chain(&program.marks).map(|(name, value)| format!("{name}={value}"));
        let streams: Vec<_> = streams.iter().map(AsFd::as_fd).collect();
        frames::send_bytes(&link, variables.collect::<Vec<_>>().join("\0").as_bytes(), &streams)?;
        read_line(&link).map(|_| spawned)
    });
    if started.is_err() {
        // The process is an unreaped child, so its id cannot have been reused.
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        let _ = waitpid(Pid::from_raw(pid), None);
        group.iter().for_each(Cgroup::remove);
    }
    started
}

/// Returns the socket to a new child of the keeper, and its id.
fn request(template: &UnixStream) -> io::Result<(UnixStream, i32)> {
    let (link, theirs) = UnixStream::pair()?;
    link.set_read_timeout(Some(ANSWER_TIMEOUT * Load::current().slowdown().max(1)))?;
    frames::send_bytes(template, &[], &[theirs.as_fd()])?;
    drop(theirs);
    let pid = Pid::from_raw(read_line(&link)?.parse().map_err(io::Error::other)?);
    // This fails unless the process is a child.
    waitid(Id::Pid(pid), WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT)?;
    if getpgid(Some(pid))? != pid {
        return Err(io::Error::other("the process leads no group"));
    }
    Ok((link, pid.as_raw()))
}

/// Does for a forked process what a [launcher](crate::launcher) does for itself.
fn confine(pid: i32, program: &Program, place: Option<(&Cgroups, &Cgroup)>) -> io::Result<Spawned> {
    // A fork does not inherit the signal for its parent's death, which reaches a worker even if it has joined another group.
    let kill_switches = vec![KillSwitch::arm(pid)?, KillSwitch::arm_for_process(pid)?];
    lineage::begin(pid);
    let (mut unlimited, group) = (limits::set(&program.limits, place), place.map(|(_, group)| group));
    group.map_or(Ok(()), |group| group.admit(pid))?;
    unlimited.extend(limits::set_of_processes(pid, &program.limits, group));
    Ok(Spawned { pid, process: None, group: group.cloned(), unlimited, _kill_switches: kill_switches })
}

/// Nothing follows a line until the keeper has sent something, so no buffered byte is lost.
fn read_line(link: &UnixStream) -> io::Result<String> {
    let mut text = String::new();
    BufReader::new(link.take(MAX_LINE_BYTES)).read_line(&mut text)?;
    text.strip_suffix('\n').map(str::to_owned).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}
