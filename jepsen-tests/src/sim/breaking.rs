//! Injecting and ending faults.

use std::time::Duration;

use super::faults::{Fault, PlannedFault};
use super::operator;
use super::world::World;
use crate::netns::cuts::{Hosts, pairs};
use crate::schedule::SeededRng;

/// The minimum time that an immediate restart takes.
const MIN_RESTART_DELAY: Duration = Duration::from_millis(2);
/// The delays of a slow network and of a slow disk.
const SLOW_NETWORK_DELAY: Duration = Duration::from_millis(40);
const SLOW_SYNC_DELAY: Duration = Duration::from_millis(300);
/// The sync delay of a hanging disk.
const HANGING_SYNC_DELAY: Duration = Duration::from_secs(3);
const CLOCK_JUMP: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// An action that ends a fault.
#[derive(Clone, Debug)]
pub(super) enum End {
    Mend(Vec<(usize, usize)>),
    FastNetwork,
    GoOn(usize),
    Start(usize),
    HealDisk(usize),
}

impl World {
    /// Injects a fault. Returns whether it had an effect.
    pub(super) fn do_fault(&mut self, planned: &PlannedFault) -> bool {
        let mut dice = SeededRng::new(planned.draw);
        let (nodes, leader) = (self.nodes.len(), self.leader());
        // Target the leader half of the time.
        let at = leader.filter(|_| dice.below(2) == 0).unwrap_or_else(|| dice.below(nodes));
        let runs = self.machines[at].runs();
        let end = self.now() + planned.lasts;
        self.trace.tell(self.time.now(), "FAULT", || format!("{planned}, n{}", at + 1));
        match planned.fault {
            Fault::Cut(shape) => {
                let hosts = Hosts { nodes, agents: 1, leader: leader.unwrap_or(at) };
                let Some((cut, words)) = pairs(shape, hosts, &mut dice) else { return false };
                self.trace.tell(self.time.now(), "FAULT", || words);
                self.net.cut(&cut);
                self.ends.push((end, End::Mend(cut)));
                true
            }
            Fault::Reconnect => self.net.tear(at) > 0,
            Fault::SlowNetwork => {
                self.net.slow(SLOW_NETWORK_DELAY);
                self.ends.push((end, End::FastNetwork));
                true
            }
            Fault::Pause => {
                self.machines[at].paused = true;
                self.ends.push((end, End::GoOn(at)));
                runs
            }
            Fault::Kill => self.kill(at, end),
            Fault::KillLeader => leader.is_some_and(|leader| self.kill(leader, self.now() + MIN_RESTART_DELAY)),
            Fault::KillAll => {
                // The old leader restarts first.
                let back = |at| self.now() + MIN_RESTART_DELAY * if Some(at) == leader { 1 } else { 5 };
                let backs: Vec<Duration> = (0..nodes).map(back).collect();
                backs.into_iter().enumerate().filter(|(at, back)| self.kill(*at, *back)).count() > 0
            }
            Fault::PowerLoss => self.lose_power(at, end),
            Fault::Blackout => (0..nodes).filter(|at| self.lose_power(*at, end)).count() > 0,
            Fault::SlowDisk => {
                self.nodes[at].disk.slow(if dice.below(3) == 0 { HANGING_SYNC_DELAY } else { SLOW_SYNC_DELAY });
                self.ends.push((end, End::HealDisk(at)));
                runs
            }
            Fault::FullDisk => {
                self.nodes[at].disk.fill(true);
                self.ends.push((end, End::HealDisk(at)));
                runs
            }
            Fault::FailingWrite => {
                self.nodes[at].disk.fail();
                runs
            }
            Fault::ClockJump => {
                let clocks = &mut self.machines[at].clocks;
                let ahead = dice.below(2) == 0;
                clocks.wall = if ahead { clocks.wall + CLOCK_JUMP } else { clocks.wall.saturating_sub(CLOCK_JUMP) };
                runs
            }
            Fault::Transfer => {
                self.load.operate(&mut self.machines[nodes], |client| async move {
                    drop(client.transfer_leader(None).await);
                });
                leader.is_some()
            }
            Fault::Remove => {
                self.nodes[at].may_leave = true;
                self.load.operate(&mut self.machines[nodes], |client| operator::renew(client, at, false));
                true
            }
            Fault::Replace => {
                self.replace(at, end);
                true
            }
            Fault::Damage => {
                self.nodes[at].may_leave = true;
                // A node reads most of its disk only at startup, so usually restart it to expose the corruption.
                if dice.below(3) > 0 {
                    self.kill(at, end);
                }
                self.nodes[at].disk.damage(&mut dice)
            }
        }
    }

    /// Destroys a node and its disk, and has the operator replace it.
    pub(super) fn replace(&mut self, at: usize, back: Duration) {
        self.nodes[at].may_leave = true;
        self.wipe(at, back);
        self.load.operate(&mut self.machines[self.nodes.len()], |client| operator::renew(client, at, true));
    }

    /// Kills a node and wipes its disk, so that the machine restarts as a new node.
    pub(super) fn wipe(&mut self, at: usize, back: Duration) {
        self.kill(at, back);
        self.nodes[at].wipe();
    }

    /// Kills a node's process and schedules its restart. Returns whether it was running.
    pub(super) fn kill(&mut self, at: usize, back: Duration) -> bool {
        if !self.machines[at].runs() {
            return false;
        }
        self.machines[at].stop();
        self.net.hang_up(at);
        self.ends.push((back, End::Start(at)));
        true
    }

    fn lose_power(&mut self, at: usize, back: Duration) -> bool {
        self.net.darken(at);
        let ran = self.kill(at, back);
        if ran {
            self.nodes[at].disk.lose_power();
            self.net.darken(at);
        }
        ran
    }

    /// Ends a fault.
    pub(super) fn end(&mut self, end: &End) {
        self.trace.tell(self.time.now(), "END", || format!("{end:?}"));
        match end {
            End::Mend(cut) => self.net.mend(cut),
            End::FastNetwork => self.net.slow(Duration::ZERO),
            End::GoOn(at) => self.machines[*at].paused = false,
            End::Start(at) => self.start(*at),
            End::HealDisk(at) => self.nodes[*at].disk.heal(),
        }
    }

    /// Heals the nodes in `core` and the links between them. Other faults persist.
    pub(super) fn heal(&mut self, core: &[usize]) {
        self.end(&End::FastNetwork);
        self.ends.clear();
        let ways: Vec<(usize, usize)> = core.iter().flat_map(|at| core.iter().map(|from| (*at, *from))).collect();
        self.end(&End::Mend(ways));
        for at in core {
            self.end(&End::HealDisk(*at));
            self.end(&End::GoOn(*at));
            if !self.machines[*at].runs() {
                self.end(&End::Start(*at));
            }
        }
    }

    /// Permanently breaks each node outside `core` in a random way.
    pub(super) fn break_others(&mut self, core: &[usize], dice: &mut SeededRng) {
        for at in (0..self.nodes.len()).filter(|at| !core.contains(at)) {
            let from_core: Vec<(usize, usize)> = core.iter().map(|from| (at, *from)).collect();
            let to_core: Vec<(usize, usize)> = core.iter().map(|to| (*to, at)).collect();
            let how = dice.below(6);
            let words =
                ["is killed", "is paused", "receives no packets", "reaches no other node", "is isolated", "is healed"]
                    [how];
            self.trace.tell(self.time.now(), "FAULT", || format!("n{} {words}", at + 1));
            match how {
                0 => {
                    self.kill(at, Duration::MAX);
                }
                1 => self.machines[at].paused = true,
                2 => self.net.cut(&from_core),
                3 => self.net.cut(&to_core),
                4 => self.net.cut(&[from_core, to_core].concat()),
                _ => {}
            }
        }
    }
}
