//! The keeper itself: one thread that decides, one that hears the supervisor, one that watches the guard, and one for each
//! process, which starts it and waits for its end.
//!
//! Invariants
//! * past the end of the lease no process runs, but for the moment that it takes to stop them. The guard sees to that;
//! * the leader of a group is reaped when nothing else of its unit is left: until then its id is nobody else's;
//! * an orphan is reaped only while no process is being started: it might be one that could not be, which its thread reaps.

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

use crate::deadline::Deadline;
use crate::frames;
use crate::groups::Groups;
use crate::launcher::Launcher;
use crate::lineage;
use crate::messages::{End, Event, Obstacle, Order, Program, since_boot};
use crate::oom_kills::Starvation;
use crate::pacing::Pacer;
use crate::process_tree::{self, Process};
use crate::stopped::Stopped;
use crate::worker::{self, Born, Start};

/// How often the lease is looked at. The machine may have been suspended, which no timer notices.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How often it is looked whether killed processes are gone.
const KILL_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How often it is looked whether those have ended that were asked to.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How often orphans that have ended are buried.
const ROUND: Duration = Duration::from_millis(500);
/// A process that was killed so long ago hangs.
const LINGERS: Duration = Duration::from_secs(2);
/// Concurrent starts. Hundreds would leave the keeper no CPU time to process lease renewals. One more is allowed every [`LEASE_CHECK_INTERVAL`], because
/// a start may hang.
const STARTS: usize = 16;
/// Launchers that wait for the next processes, while there are others: a crash may take several with it.
const LAUNCHERS: usize = 2;
/// They are started once nothing else has been for so long.
const IDLE_DELAY: Duration = Duration::from_millis(30);
const LONGEST_CALM: Duration = Duration::from_secs(5);
/// How long the end of killed processes is waited for at the end.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// What the keeper hears.
enum Heard {
    /// The supervisor has an order, which may come with open files.
    Order(Order, Vec<OwnedFd>),
    /// The supervisor is gone, or the guard.
    Alone,
    /// A process was started, or not.
    Born(u64, Result<Box<Born>, Obstacle>),
    /// The leader of a unit has ended.
    Dead(u64),
}

/// A process and what it started.
struct Unit {
    marks: BTreeMap<String, String>,
    /// Once it runs.
    leader: Option<Box<Born>>,
    /// Its leader has ended.
    dead: bool,
    /// That was when the kernel killed somebody for want of memory.
    starved: bool,
    /// Since when it is to be no more.
    killed: Option<Instant>,
    /// Whether it was told that it hangs.
    told: bool,
    /// When the time is over that it was given to end.
    deadline: Option<Instant>,
}

struct Keeper {
    /// Told to the supervisor by a thread of its own: one that does not listen keeps nobody from the end of the lease.
    events: Sender<Event>,
    heard: Sender<Heard>,
    units: BTreeMap<u64, Unit>,
    /// Processes that are being started.
    under_way: usize,
    /// Where the kernel has such groups.
    groups: Option<Arc<Groups>>,
    launchers: Vec<Launcher>,
    /// Number of the next group.
    next_group: u64,
    last_start: Instant,
    /// After which time without a start one more is started: longer each time that none can be.
    calm: Duration,
    /// On the clock of [`since_boot`].
    lease: Option<Duration>,
    /// The same for the guard, as long as anything runs.
    deadline: Deadline,
    starvation: Starvation,
    pacer: Pacer,
    /// Outside of any group and stopped because the lease was over, each with when it started.
    stopped: Option<Stopped>,
    /// To be started when the lease stands, and it is their turn.
    waiting: VecDeque<(u64, Program, Vec<OwnedFd>)>,
    last_round: Instant,
}

/// Serves the supervisor at the other end of a socket until it is gone, or the guard.
pub(crate) fn run(supervisor: OwnedFd, guard: i32, groups: Option<Groups>, deadline: Deadline) {
    let socket = Arc::new(UnixStream::from(supervisor));
    let (heard, inbox) = channel();
    let (orders, from) = (heard.clone(), Arc::clone(&socket));
    std::thread::spawn(move || listen(&from, &orders));
    let alone = heard.clone();
    std::thread::spawn(move || {
        outlive(guard);
        // The keeper has ended if nobody hears it.
        let _ = alone.send(Heard::Alone);
    });
    let (events, untold) = channel();
    std::thread::spawn(move || tell(&socket, &untold));
    let groups = groups.map(Arc::new);
    let keeper = Keeper {
        events,
        heard,
        units: BTreeMap::new(),
        under_way: 0,
        groups: groups.clone(),
        launchers: Vec::new(),
        next_group: 1,
        last_start: Instant::now(),
        calm: IDLE_DELAY,
        lease: None,
        deadline,
        starvation: Starvation::begin(),
        pacer: Pacer::new(),
        stopped: None,
        waiting: VecDeque::new(),
        last_round: Instant::now(),
    };
    keeper.run(&inbox);
    process_tree::end_all(KILL_TIMEOUT);
    // A process may be being started, with them: then the guard removes what is left.
    if let Some(groups) = groups.and_then(Arc::into_inner) {
        groups.remove();
    }
}

fn listen(supervisor: &UnixStream, heard: &Sender<Heard>) {
    while let Ok(Some((order, files))) = frames::receive(supervisor) {
        if heard.send(Heard::Order(order, files)).is_err() {
            return;
        }
    }
    let _ = heard.send(Heard::Alone);
}

fn tell(supervisor: &UnixStream, events: &Receiver<Event>) {
    for event in events {
        // A supervisor that does not listen any more is about to be gone.
        let _ = frames::send(supervisor, &event, &[]);
    }
}

/// Returns when the guard is gone.
fn outlive(guard: i32) {
    let Some(pid) = rustix::process::Pid::from_raw(guard) else { return };
    let Ok(known) = pidfd_open(pid, PidfdFlags::empty()) else { return };
    if getppid().as_raw() != guard {
        return;
    }
    let mut watched = [PollFd::new(known.as_fd(), PollFlags::POLLIN)];
    while poll(&mut watched, PollTimeout::NONE) == Err(nix::errno::Errno::EINTR) {}
}

impl Keeper {
    fn run(mut self, inbox: &Receiver<Heard>) {
        loop {
            match inbox.recv_timeout(self.patience()) {
                Ok(Heard::Order(order, files)) => self.obey(order, files),
                Ok(Heard::Born(number, born)) => self.born(number, born),
                Ok(Heard::Dead(number)) => {
                    if let Some(unit) = self.units.get_mut(&number) {
                        (unit.dead, unit.starved) = (true, unit.killed.is_none() && self.starvation.is_recent());
                    }
                    self.settle(number);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Ok(Heard::Alone) | Err(RecvTimeoutError::Disconnected) => return,
            }
            self.look_at_the_time();
            self.start_waiting();
        }
    }

    /// How long nothing needs to be looked at.
    fn patience(&self) -> Duration {
        if self.units.values().any(|unit| unit.killed.is_some()) {
            KILL_POLL_INTERVAL
        } else if self.units.values().any(|unit| unit.deadline.is_some()) {
            STOP_POLL_INTERVAL
        } else if self.lacks_launchers() && self.calm == IDLE_DELAY {
            IDLE_DELAY
        } else if (self.lease.is_some() || !self.waiting.is_empty()) && self.stopped.is_none() {
            LEASE_CHECK_INTERVAL
        } else {
            ROUND
        }
    }

    fn obey(&mut self, order: Order, files: Vec<OwnedFd>) {
        match order {
            Order::Start { number, program } => {
                let marks = program.marks.clone();
                let unit = Unit {
                    marks,
                    leader: None,
                    dead: false,
                    starved: false,
                    killed: None,
                    told: false,
                    deadline: None,
                };
                self.units.insert(number, unit);
                self.waiting.push_back((number, program, files));
            }
            Order::Kill { number } => self.kill(number),
            Order::Stop { number, grace_ms } => self.ask_to_end(number, Duration::from_millis(grace_ms)),
            Order::Lease { until_ms } => {
                let until = Duration::from_millis(until_ms);
                self.lease = Some(until);
                if since_boot() < until {
                    self.tell_guard(Some(until));
                    self.let_go_on();
                }
            }
        }
    }

    fn start_waiting(&mut self) {
        while self.stopped.is_none()
            && !self.waiting.is_empty()
            && self.pacer.allows(Load::current(), self.under_way, self.last_start.elapsed())
            && (self.under_way < STARTS || self.last_start.elapsed() >= LEASE_CHECK_INTERVAL)
            && let Some((number, program, files)) = self.waiting.pop_front()
        {
            self.start(number, program, files);
        }
    }

    fn start(&mut self, number: u64, program: Program, files: Vec<OwnedFd>) {
        self.under_way += 1;
        self.last_start = Instant::now();
        let launcher = self.launchers.pop();
        // If there is none, its thread starts one: a session begins with many at once.
        let start = Start { program, files, launcher, group: self.next_group, groups: self.groups.clone() };
        self.next_group += 1;
        let (born, dead) = (self.heard.clone(), self.heard.clone());
        let on_start = move |outcome| born.send(Heard::Born(number, outcome)).is_ok();
        if let Err(error) = worker::start(start, on_start, move || drop(dead.send(Heard::Dead(number)))) {
            self.born(number, Err(Obstacle::passing(format!("cannot start a thread for it: {error}"))));
        }
    }

    /// One for the next process, in a group of its own where there are any.
    fn launcher(&mut self) -> Option<Launcher> {
        let number = self.next_group;
        self.next_group += 1;
        Launcher::start_in(self.groups.as_deref(), number).ok()
    }

    fn lacks_launchers(&self) -> bool {
        let wanted = self.units.len().min(LAUNCHERS);
        self.launchers.len() < wanted && self.stopped.is_none()
    }

    fn born(&mut self, number: u64, born: Result<Box<Born>, Obstacle>) {
        self.under_way -= 1;
        match born {
            Ok(mut born) => {
                let (pid, unlimited) = (born.pid, std::mem::take(&mut born.unlimited));
                self.pacer.started(pid);
                self.tell(Event::Started { number, pid: u32::try_from(pid).unwrap_or_default(), unlimited });
                let Some(unit) = self.units.get_mut(&number) else { return };
                if unit.killed.is_some() {
                    born.signal(Signal::SIGKILL);
                } else if unit.deadline.is_some() {
                    born.signal(Signal::SIGTERM);
                }
                match (&mut self.stopped, &born.group) {
                    (Some(_), Some(group)) => group.freeze(true),
                    (Some(stopped), None) => {
                        born.signal(Signal::SIGSTOP);
                        if let Some(process) = Process::find(pid) {
                            stopped.add(&process);
                        }
                    }
                    (None, _) => {}
                }
                unit.leader = Some(born);
            }
            Err(obstacle) => {
                self.units.remove(&number);
                self.tell(Event::NotStarted { number, obstacle });
            }
        }
    }

    fn kill(&mut self, number: u64) {
        if let Some(at) = self.waiting.iter().position(|(waiting, ..)| *waiting == number) {
            self.waiting.remove(at);
            self.units.remove(&number);
            let obstacle = Obstacle::passing("it was stopped before it was started");
            return self.tell(Event::NotStarted { number, obstacle });
        }
        let Some(unit) = self.units.get_mut(&number) else { return };
        unit.killed.get_or_insert_with(Instant::now);
        unit.deadline = None;
        if let Some(leader) = unit.leader.as_ref().filter(|_| !unit.dead) {
            leader.signal(Signal::SIGKILL);
        }
    }

    /// What cannot run cannot end either: it is killed.
    fn ask_to_end(&mut self, number: u64, grace: Duration) {
        let can_run = self.stopped.is_none() && !grace.is_zero();
        let unit = self.units.get_mut(&number).filter(|unit| unit.killed.is_none() && can_run);
        let Some(unit) = unit else { return self.kill(number) };
        unit.deadline = Some(Instant::now() + grace);
        // One that is being started is asked once it runs.
        let Some(leader) = unit.leader.as_ref() else { return };
        leader.signal(Signal::SIGTERM);
        if leader.group.is_none() {
            let leader = leader.pid;
            let mut elsewhere = [process_tree::descendants(&[leader]), self.left_of(number, leader)].concat();
            elsewhere.retain(|process| process.group != leader);
            process_tree::signal_all(&elsewhere, Signal::SIGTERM);
        }
    }

    fn look_at_the_time(&mut self) {
        if self.stopped.is_none() && self.lease.is_some_and(|until| since_boot() >= until) {
            self.stop_all();
        }
        let now = Instant::now();
        let late = self.units.iter().filter(|(_, unit)| unit.deadline.is_some_and(|deadline| deadline <= now));
        for number in late.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.kill(number);
        }
        let ending = self.units.iter().filter(|(_, unit)| unit.dead || unit.killed.is_some());
        for number in ending.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.settle(number);
        }
        if self.under_way == 0
            && self.waiting.is_empty()
            && self.lacks_launchers()
            && self.last_start.elapsed() >= self.calm
        {
            let more = self.launcher();
            // Without one the next process waits for its own.
            self.calm = if more.is_some() { IDLE_DELAY } else { (self.calm * 2).min(LONGEST_CALM) };
            self.last_start = now;
            self.launchers.extend(more);
        }
        if now.duration_since(self.last_round) >= ROUND {
            self.last_round = now;
            self.starvation.look();
            self.bury_orphans();
        }
    }

    /// Goes on with the end of a unit: told once nothing of it is left. Whoever is asked to end has its time, also if its leader is
    /// gone: that may have been a script around it.
    fn settle(&mut self, number: u64) {
        let Some(unit) = self.units.get_mut(&number) else { return };
        let Some(leader) = unit.leader.as_ref().map(|leader| leader.pid) else { return };
        let lingers = unit.killed.is_some_and(|since| since.elapsed() >= LINGERS) && !unit.told;
        if !unit.dead {
            if lingers {
                unit.told = true;
                // It may have children that do not hang.
                process_tree::signal_all(&process_tree::descendants(&[leader]), Signal::SIGKILL);
                self.tell(Event::Lingers { number, pid: u32::try_from(leader).unwrap_or_default() });
            }
            return;
        }
        let (has_time, starved) = (unit.deadline.is_some(), unit.starved);
        let left = self.left_of(number, leader);
        if left.is_empty() {
            let Some(leader) = self.units.remove(&number).and_then(|unit| unit.leader) else { return };
            let (end, used) = leader.bury(starved);
            let comes_again = end != End::Status(0);
            self.tell(Event::Ended { number, end, used });
            if comes_again && self.launchers.is_empty() && self.stopped.is_none() {
                // It gets ready while the cluster decides.
                self.launchers = self.launcher().into_iter().collect();
            }
            return;
        }
        if has_time {
            return self.bury_orphans();
        }
        self.end_rest(number, &left);
        if let Some(process) = left.first().filter(|_| lingers) {
            self.units.entry(number).and_modify(|unit| unit.told = true);
            self.tell(Event::Lingers { number, pid: u32::try_from(process.pid).unwrap_or_default() });
        }
        self.bury_orphans();
    }

    /// Kills what is left of a unit whose leader has ended.
    fn end_rest(&mut self, number: u64, left: &[Process]) {
        let Some(unit) = self.units.get_mut(&number) else { return };
        unit.killed.get_or_insert_with(Instant::now);
        if let Some(group) = unit.leader.as_ref().and_then(|leader| leader.group.as_ref()) {
            group.kill();
        }
        process_tree::signal_all(left, Signal::SIGKILL);
    }

    /// What is left of a unit beside its leader and, unless it has a group, what descends from that.
    fn left_of(&self, number: u64, leader: i32) -> Vec<Process> {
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

    /// Whether another unit is older than an orphan. One that nothing tells apart ends with the last unit that may have started it.
    fn may_be_of_another(&self, number: u64, orphan: &Process) -> bool {
        let others = self.units.iter().filter(|(other, _)| **other != number);
        let mut leaders = others.filter_map(|(_, unit)| Process::find(unit.leader.as_ref()?.pid));
        // A process that is being started looks like an orphan.
        self.under_way > 0 || leaders.any(|leader| leader.started <= orphan.started)
    }

    /// Children of the keeper that it has not started.
    fn orphans(&self) -> impl Iterator<Item = Process> {
        let leaders = self.units.values().filter_map(|unit| Some(unit.leader.as_ref()?.pid));
        let started: BTreeSet<i32> = leaders.chain(self.launchers.iter().map(Launcher::pid)).collect();
        let children = process_tree::own_children().into_iter().filter(move |pid| !started.contains(pid));
        children.filter_map(Process::find)
    }

    fn bury_orphans(&self) {
        if self.under_way == 0 {
            for process in self.orphans().filter(Process::is_zombie) {
                // Whoever is no zombie any more was no orphan.
                let _ = waitpid(Pid::from_raw(process.pid), Some(WaitPidFlag::WNOHANG));
            }
        }
    }

    /// The lease is over, as far as anybody here can tell: nothing may act until it is known to stand.
    fn stop_all(&mut self) {
        self.freeze(true);
        let me = i32::try_from(std::process::id()).unwrap_or(i32::MAX);
        let mut stopped = Stopped::default();
        // Processes that are being started in a cgroup are frozen once they run.
        stopped.stop_descendants(me, self.groups.as_deref(), |_| false);
        self.stopped = Some(stopped);
        self.tell_guard(None);
    }

    /// Until when anything may run.
    fn tell_guard(&self, until: Option<Duration>) {
        // It is in memory: a guard that it does not reach takes this process for one that hangs.
        let _ = self.deadline.set(until);
    }

    /// Whatever has a group; others have to be found.
    fn freeze(&self, frozen: bool) {
        let groups = self.units.values().filter_map(|unit| unit.leader.as_ref()?.group.as_ref());
        groups.for_each(|group| group.freeze(frozen));
    }

    fn let_go_on(&mut self) {
        if let Some(stopped) = self.stopped.take() {
            self.freeze(false);
            stopped.resume();
        }
    }

    fn tell(&self, event: Event) {
        // The thread that takes them ends after this one.
        let _ = self.events.send(event);
    }
}
