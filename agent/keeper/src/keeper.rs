//! Implements the keeper's main loop, which starts and kills workers on the agent's orders, reports their exits, and freezes them while the
//! lease is expired. One thread decides, one reads from the agent, one watches the guard (the keeper's parent), one waits for the end of
//! the lease, and one per process starts it and waits for its exit.
//!
//! Invariants
//! * no process runs past the end of the lease, except for the moment that it takes to stop it; the guard enforces
//!   this;
//! * a process group's leader is reaped only after the rest of its unit is gone, so its pid cannot be reused until
//!   then;
//! * orphans are reaped only while no process is being started, because a failed start looks like one and is reaped by
//!   its own thread.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{Pid, getppid};
use rekindle_os::load::Load;
use rustix::process::{PidfdFlags, pidfd_open};

use crate::alarm::Alarm;
use crate::deadline::Deadline;
use crate::frames;
use crate::groups::{Cgroup, Cgroups};
use crate::launcher::Launcher;
use crate::lineage;
use crate::messages::{End, Event, Order, Origin, Program, SpawnError, since_boot};
use crate::oom_kills::OomKills;
use crate::pacing::Pacer;
use crate::process_tree::{self, Process};
use crate::shared_limit::{self, SharedLimit};
use crate::spawned::Spawned;
use crate::stopped::Stopped;
use crate::worker::{self, Start};

/// The interval between checks while processes wait to start, and between lease checks on a system without an [`Alarm`].
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The interval between checks whether killed processes are gone.
const KILL_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How often exited orphans are reaped.
const REAP_INTERVAL: Duration = Duration::from_millis(500);
/// A process that still exists this long after it was killed counts as hung.
const HANG_THRESHOLD: Duration = Duration::from_secs(2);
/// Concurrent starts. Hundreds would leave the keeper no CPU time to process lease renewals. One more is allowed every [`LEASE_CHECK_INTERVAL`], because
/// a start may hang.
const MAX_CONCURRENT_STARTS: usize = 16;
/// Idle launchers that are kept ready while other processes run, because a crash may restart several at once.
const SPARE_LAUNCHERS: usize = 2;
/// Spare launchers are started after this long without another start.
const IDLE_DELAY: Duration = Duration::from_millis(30);
const MAX_IDLE_DELAY: Duration = Duration::from_secs(5);
/// How long to wait at shutdown for killed processes to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// An input of the keeper's main loop.
enum Input {
    /// An order from the agent, with any file descriptors attached to it.
    Order(Order, Vec<OwnedFd>),
    /// The agent or the guard has exited.
    PeerGone,
    /// The result of starting a process.
    Spawned(u64, Result<Box<Spawned>, SpawnError>),
    /// The leader of a unit has exited.
    Exited(u64),
    /// The lease may have ended.
    Alarm,
}

/// A worker process and all its descendants.
struct Unit {
    marks: BTreeMap<String, String>,
    origin: Origin,
    /// The worker process, once it runs.
    leader: Option<Box<Spawned>>,
    /// Whether its leader has exited.
    exited: bool,
    /// Whether the leader exited right after an OOM kill on this host, or was killed at the shared memory limit.
    oom_killed: bool,
    /// When the unit was killed.
    killed: Option<Instant>,
    /// Whether the unit has been reported to the agent as hung.
    hang_reported: bool,
}

struct Keeper {
    /// Sent to the agent by a separate thread, so that an agent that does not read cannot delay enforcing the lease.
    events: Sender<Event>,
    inputs: Sender<Input>,
    units: BTreeMap<u64, Unit>,
    /// Number of processes that are being started.
    in_flight: usize,
    /// `None` if cgroups are unavailable.
    groups: Option<Arc<Cgroups>>,
    launchers: Vec<Launcher>,
    /// The nice value of the agent, which workers get instead of the keeper's.
    worker_nice: i32,
    /// The number of the next cgroup.
    next_group: u64,
    last_start: Instant,
    /// How long after the last start a spare launcher is started. The delay grows each time that starting one fails.
    idle_delay: Duration,
    /// The end of the lease, on the clock of [`since_boot`].
    lease: Option<Duration>,
    /// Set to the end of the lease.
    alarm: Option<Alarm>,
    /// The guard's copy of the lease's end, set while anything runs.
    deadline: Deadline,
    oom_kills: OomKills,
    shared_limit: Option<SharedLimit>,
    pacer: Pacer,
    /// `Some` while the lease is expired: the processes outside any cgroup that were stopped with `SIGSTOP`.
    stopped: Option<Stopped>,
    /// Processes that wait for a valid lease, or for their turn to start.
    waiting: VecDeque<(u64, Program, Vec<OwnedFd>)>,
    last_reap: Instant,
}

/// Serves the agent at the other end of the socket until the agent or the guard is gone.
pub(crate) fn run(agent: OwnedFd, (guard, worker_nice): (i32, i32), groups: Option<Cgroups>, deadline: Deadline) {
    let socket = Arc::new(UnixStream::from(agent));
    let (inputs, inbox) = channel();
    let (orders, from) = (inputs.clone(), Arc::clone(&socket));
    std::thread::spawn(move || receive_orders(&from, &orders));
    let guard_watch = inputs.clone();
    std::thread::spawn(move || {
        wait_for_guard_exit(guard);
        // Fails only if the keeper's loop has already ended.
        let _ = guard_watch.send(Input::PeerGone);
    });
    let alarms = inputs.clone();
    let alarm = Alarm::start(move || alarms.send(Input::Alarm).is_ok());
    let (events, outgoing) = channel();
    std::thread::spawn(move || send_events(&socket, &outgoing));
    let groups = groups.map(Arc::new);
    let keeper = Keeper {
        events,
        inputs,
        units: BTreeMap::new(),
        in_flight: 0,
        groups: groups.clone(),
        launchers: Vec::new(),
        worker_nice,
        next_group: 1,
        last_start: Instant::now(),
        idle_delay: IDLE_DELAY,
        lease: None,
        alarm,
        deadline,
        oom_kills: OomKills::begin(),
        shared_limit: Cgroup::here().and_then(SharedLimit::of),
        pacer: Pacer::new(),
        stopped: None,
        waiting: VecDeque::new(),
        last_reap: Instant::now(),
    };
    keeper.run(&inbox);
    process_tree::end_all(KILL_TIMEOUT);
    // A thread that is starting a process may still hold the cgroups; then the guard removes them.
    if let Some(groups) = groups.and_then(Arc::into_inner) {
        groups.remove();
    }
}

fn receive_orders(agent: &UnixStream, inputs: &Sender<Input>) {
    while let Ok(Some((order, files))) = frames::receive(agent) {
        if inputs.send(Input::Order(order, files)).is_err() {
            return;
        }
    }
    let _ = inputs.send(Input::PeerGone);
}

fn send_events(agent: &UnixStream, events: &Receiver<Event>) {
    for event in events {
        // An agent that has closed the socket is about to exit.
        let _ = frames::send(agent, &event, &[]);
    }
}

fn wait_for_guard_exit(guard: i32) {
    let Some(pid) = rustix::process::Pid::from_raw(guard) else { return };
    let Ok(known) = pidfd_open(pid, PidfdFlags::empty()) else { return };
    if getppid().as_raw() != guard {
        return;
    }
    let mut watched = [PollFd::new(known.as_fd(), PollFlags::POLLIN)];
    while poll(&mut watched, PollTimeout::NONE) == Err(nix::errno::Errno::EINTR) {}
}

impl Keeper {
    fn run(mut self, inbox: &Receiver<Input>) {
        loop {
            match inbox.recv_timeout(self.poll_timeout()) {
                Ok(Input::Order(order, files)) => self.handle_order(order, files),
                Ok(Input::Spawned(number, spawned)) => self.spawned(number, spawned),
                Ok(Input::Exited(number)) => {
                    if let Some(unit) = self.units.get_mut(&number) {
                        unit.exited = true;
                        unit.oom_killed |= unit.killed.is_none() && self.oom_kills.is_recent();
                    }
                    self.finish_unit(number);
                }
                Ok(Input::Alarm) | Err(RecvTimeoutError::Timeout) => {}
                Ok(Input::PeerGone) | Err(RecvTimeoutError::Disconnected) => return,
            }
            self.check_timers();
            self.check_memory();
            self.start_waiting();
        }
    }

    /// How long the main loop may sleep.
    fn poll_timeout(&self) -> Duration {
        let polls_lease = self.lease.is_some() && self.alarm.is_none();
        if self.units.values().any(|unit| unit.killed.is_some()) {
            KILL_POLL_INTERVAL
        } else if self.shared_limit.is_some() && !self.units.is_empty() {
            shared_limit::POLL_INTERVAL
        } else if self.lacks_launchers() && self.idle_delay == IDLE_DELAY {
            IDLE_DELAY
        } else if (polls_lease || !self.waiting.is_empty()) && self.stopped.is_none() {
            LEASE_CHECK_INTERVAL
        } else {
            REAP_INTERVAL.saturating_sub(self.last_reap.elapsed())
        }
    }

    fn handle_order(&mut self, order: Order, files: Vec<OwnedFd>) {
        match order {
            Order::Start { number, program } => {
                let marks = program.marks.clone();
                let unit = Unit {
                    marks,
                    origin: program.origin.clone(),
                    leader: None,
                    exited: false,
                    oom_killed: false,
                    killed: None,
                    hang_reported: false,
                };
                self.units.insert(number, unit);
                self.waiting.push_back((number, *program, files));
            }
            Order::Kill { number } => self.kill(number),
            Order::Lease { until_ms } => {
                let until = Duration::from_millis(until_ms);
                self.lease = Some(until);
                self.alarm.take_if(|alarm| alarm.set(until).is_err());
                if since_boot() < until {
                    self.set_guard_deadline(Some(until));
                    self.resume_all();
                }
            }
        }
    }

    fn start_waiting(&mut self) {
        while self.stopped.is_none()
            && !self.waiting.is_empty()
            && self.pacer.allows(Load::current(), self.in_flight, self.last_start.elapsed())
            && (self.in_flight < MAX_CONCURRENT_STARTS || self.last_start.elapsed() >= LEASE_CHECK_INTERVAL)
            && let Some((number, program, files)) = self.waiting.pop_front()
        {
            self.start(number, program, files);
        }
    }

    fn start(&mut self, number: u64, program: Program, files: Vec<OwnedFd>) {
        self.in_flight += 1;
        self.last_start = Instant::now();
        let launcher = self.launchers.pop_if(|_| !matches!(program.origin, Origin::Forked(_)));
        // Without a spare launcher, the process's own thread starts one, since a session starts many at once.
        let start = Start {
            program,
            files,
            launcher,
            group: self.next_group,
            groups: self.groups.clone(),
            nice: self.worker_nice,
        };
        self.next_group += 1;
        let (spawned, exited) = (self.inputs.clone(), self.inputs.clone());
        let on_start = move |outcome| spawned.send(Input::Spawned(number, outcome)).is_ok();
        if let Err(error) = worker::start(start, on_start, move || drop(exited.send(Input::Exited(number)))) {
            self.spawned(number, Err(SpawnError::transient(format!("cannot start a thread for it: {error}"))));
        }
    }

    /// Starts a spare launcher, in its own cgroup if cgroups are available.
    fn launcher(&mut self) -> Option<Launcher> {
        let number = self.next_group;
        self.next_group += 1;
        Launcher::start_in(self.groups.as_deref(), number, self.worker_nice).ok()
    }

    fn lacks_launchers(&self) -> bool {
        let wanted = self.units.len().min(SPARE_LAUNCHERS);
        self.launchers.len() < wanted && self.stopped.is_none()
    }

    fn spawned(&mut self, number: u64, spawned: Result<Box<Spawned>, SpawnError>) {
        self.in_flight -= 1;
        match spawned {
            Ok(mut spawned) => {
                let (pid, unlimited) = (spawned.pid, std::mem::take(&mut spawned.unlimited));
                self.pacer.started(pid);
                let is_forked = spawned.process.is_none();
                self.send_event(Event::Started { number, pid: pid.cast_unsigned(), unlimited, is_forked });
                let Some(unit) = self.units.get_mut(&number) else { return };
                if unit.killed.is_some() {
                    spawned.signal(Signal::SIGKILL);
                }
                match (&mut self.stopped, &spawned.group) {
                    (Some(_), Some(group)) => group.freeze(true),
                    (Some(stopped), None) => {
                        spawned.signal(Signal::SIGSTOP);
                        if let Some(process) = Process::find(pid) {
                            stopped.add(&process);
                        }
                    }
                    (None, _) => {}
                }
                unit.leader = Some(spawned);
            }
            Err(spawn_error) => {
                self.units.remove(&number);
                self.send_event(Event::NotStarted { number, spawn_error });
            }
        }
    }

    fn kill(&mut self, number: u64) {
        if let Some(at) = self.waiting.iter().position(|(waiting, ..)| *waiting == number) {
            self.waiting.remove(at);
            self.units.remove(&number);
            let spawn_error = SpawnError::transient("it was stopped before it was started");
            return self.send_event(Event::NotStarted { number, spawn_error });
        }
        let Some(unit) = self.units.get_mut(&number) else { return };
        unit.killed.get_or_insert_with(Instant::now);
        if let Some(leader) = unit.leader.as_ref().filter(|_| !unit.exited) {
            leader.signal(Signal::SIGKILL);
        }
    }

    fn check_timers(&mut self) {
        if self.stopped.is_none() && self.lease.is_some_and(|until| since_boot() >= until) {
            self.stop_all();
        }
        let now = Instant::now();
        let ending = self.units.iter().filter(|(_, unit)| unit.exited || unit.killed.is_some());
        for number in ending.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.finish_unit(number);
        }
        if self.in_flight == 0
            && self.waiting.is_empty()
            && self.lacks_launchers()
            && self.last_start.elapsed() >= self.idle_delay
        {
            let more = self.launcher();
            // Back off on failure; without a spare, the next process just waits for its own launcher.
            self.idle_delay = if more.is_some() { IDLE_DELAY } else { (self.idle_delay * 2).min(MAX_IDLE_DELAY) };
            self.last_start = now;
            self.launchers.extend(more);
        }
        if now.duration_since(self.last_reap) >= REAP_INTERVAL {
            self.last_reap = now;
            self.oom_kills.sample();
            self.reap_orphans();
        }
    }

    /// Kills one unit at a time, because its memory is free only once it is gone.
    fn check_memory(&mut self) {
        let is_ending = |unit: &Unit| unit.killed.is_some() && !unit.hang_reported;
        let Some(limit) = self.shared_limit.as_ref().filter(|_| !self.units.values().any(is_ending)) else { return };
        let running = self.units.iter().filter(|(_, unit)| unit.killed.is_none());
        if let Some(number) =
            limit.victim(running.filter_map(|(number, unit)| Some((*number, unit.leader.as_ref()?.pid))))
        {
            self.units.entry(number).and_modify(|unit| unit.oom_killed = true);
            self.kill(number);
        }
    }

    /// Advances the end of a unit, and reports it once no process is left.
    fn finish_unit(&mut self, number: u64) {
        let Some(unit) = self.units.get_mut(&number) else { return };
        let Some(leader) = unit.leader.as_ref().map(|leader| leader.pid) else { return };
        let is_hung = unit.killed.is_some_and(|since| since.elapsed() >= HANG_THRESHOLD) && !unit.hang_reported;
        if !unit.exited {
            if is_hung {
                unit.hang_reported = true;
                // Its children may still be killable.
                process_tree::signal_all(&process_tree::descendants(&[leader]), Signal::SIGKILL);
                self.send_event(Event::Hung { number, pid: u32::try_from(leader).unwrap_or_default() });
            }
            return;
        }
        let oom_killed = unit.oom_killed;
        let left = self.remaining_processes(number, leader);
        if left.is_empty() {
            let Some(leader) = self.units.remove(&number).and_then(|unit| unit.leader) else { return };
            let end = leader.reap(oom_killed);
            let may_restart = end != End::Status(0);
            self.send_event(Event::Ended { number, end });
            if may_restart && self.launchers.is_empty() && self.stopped.is_none() {
                // Prepare a launcher for the restart while the cluster decides.
                self.launchers = self.launcher().into_iter().collect();
            }
            return;
        }
        self.kill_remaining(number, &left);
        if let Some(process) = left.first().filter(|_| is_hung) {
            self.units.entry(number).and_modify(|unit| unit.hang_reported = true);
            self.send_event(Event::Hung { number, pid: u32::try_from(process.pid).unwrap_or_default() });
        }
        self.reap_orphans();
    }

    /// Kills what is left of a unit whose leader has ended.
    fn kill_remaining(&mut self, number: u64, left: &[Process]) {
        let Some(unit) = self.units.get_mut(&number) else { return };
        unit.killed.get_or_insert_with(Instant::now);
        if let Some(group) = unit.leader.as_ref().and_then(|leader| leader.group.as_ref()) {
            group.kill();
        }
        process_tree::signal_all(left, Signal::SIGKILL);
    }

    /// The unit's remaining processes, except its leader and, without a cgroup, the leader's descendants.
    fn remaining_processes(&self, number: u64, leader: i32) -> Vec<Process> {
        let Some(unit) = self.units.get(&number) else { return Vec::new() };
        if let Some(group) = unit.leader.as_ref().and_then(|leader| leader.group.as_ref()).filter(|it| !it.is_empty()) {
            return group.members().into_iter().filter_map(Process::find).collect();
        }
        let belongs = |process: &Process| {
            process.group == leader
                || lineage::of(process.pid) == Some(leader)
                || process.is_marked(&unit.marks)
                || !self.may_be_of_another(number, process)
        };
        let mut left: Vec<Process> = self.orphans().filter(|process| !process.is_zombie()).filter(belongs).collect();
        if !left.is_empty() {
            left.extend(process_tree::descendants(&left.iter().map(|process| process.pid).collect::<Vec<_>>()));
        }
        left
    }

    /// Whether another unit is older than this orphan. An orphan that cannot be attributed is killed with the last unit
    /// that may have started it.
    fn may_be_of_another(&self, number: u64, orphan: &Process) -> bool {
        let others = self.units.iter().filter(|(other, unit)| **other != number && unit.origin != Origin::Template);
        let mut leaders = others.filter_map(|(_, unit)| Process::find(unit.leader.as_ref()?.pid));
        // A process that is being started looks like an orphan.
        self.in_flight > 0 || leaders.any(|leader| leader.started <= orphan.started)
    }

    /// The keeper's adopted children: those that it did not start.
    fn orphans(&self) -> impl Iterator<Item = Process> {
        let leaders = self.units.values().filter_map(|unit| Some(unit.leader.as_ref()?.pid));
        let started: BTreeSet<i32> = leaders.chain(self.launchers.iter().map(Launcher::pid)).collect();
        let children = process_tree::own_children().into_iter().filter(move |pid| !started.contains(pid));
        children.filter_map(Process::find)
    }

    fn reap_orphans(&self) {
        if self.in_flight == 0 {
            for process in self.orphans().filter(Process::is_zombie) {
                // If it is no longer a zombie, it was not an orphan.
                let _ = waitpid(Pid::from_raw(process.pid), Some(WaitPidFlag::WNOHANG));
            }
        }
    }

    /// Freezes all workers because the lease has expired on this host's clock. No worker may run until the lease is renewed.
    fn stop_all(&mut self) {
        self.freeze(true);
        let me = i32::try_from(std::process::id()).unwrap_or(i32::MAX);
        let mut stopped = Stopped::default();
        // Processes that are being started in a cgroup are frozen once they run.
        stopped.stop_descendants(me, self.groups.as_deref(), |_| false);
        self.stopped = Some(stopped);
        self.set_guard_deadline(None);
    }

    /// Publishes the time until which workers may run.
    fn set_guard_deadline(&self, until: Option<Duration>) {
        // The write goes to memory. Should it fail, the guard treats this process as hung.
        let _ = self.deadline.set(until);
    }

    /// Freezes or thaws the units that have a cgroup. The caller must find the other processes.
    fn freeze(&self, frozen: bool) {
        let groups = self.units.values().filter_map(|unit| unit.leader.as_ref()?.group.as_ref());
        groups.for_each(|group| group.freeze(frozen));
    }

    fn resume_all(&mut self) {
        if let Some(stopped) = self.stopped.take() {
            self.freeze(false);
            stopped.resume();
        }
    }

    fn send_event(&self, event: Event) {
        // The receiving thread outlives this one.
        let _ = self.events.send(event);
    }
}
