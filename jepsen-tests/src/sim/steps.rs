//! The scheduler: picks a random enabled action, or advances time until one is enabled.

use std::time::Duration;

use super::invariants::broken;
use super::world::World;
use crate::schedule::SeededRng;

/// An action of an agent, one of its processes, or the network.
#[derive(Clone, Copy, Debug)]
enum Act {
    Attach,
    Hear,
    Report,
    Start,
    Work,
    Read,
    Bury,
    Connect,
    Carry,
    Answers,
    Fetch,
    Sync,
    Blobs,
}

/// Actions are weighted by how often they appear in this list.
const ACTS: [Act; 32] = [
    Act::Attach,
    Act::Hear,
    Act::Hear,
    Act::Hear,
    Act::Report,
    Act::Report,
    Act::Report,
    Act::Start,
    Act::Start,
    Act::Work,
    Act::Work,
    Act::Work,
    Act::Work,
    Act::Work,
    Act::Work,
    Act::Work,
    Act::Work,
    Act::Read,
    Act::Read,
    Act::Read,
    Act::Read,
    Act::Bury,
    Act::Connect,
    Act::Carry,
    Act::Carry,
    Act::Carry,
    Act::Answers,
    Act::Answers,
    Act::Fetch,
    Act::Sync,
    Act::Sync,
    Act::Blobs,
];

/// Steps between two checks for due timers.
const TIMER_CHECK_STEPS: u64 = 16;
/// Once faults have stopped, a session must end within this many steps for each of its events.
const MAX_STEPS_PER_EVENT: u64 = 4_000;
/// Once faults have stopped, a session must end within this much simulated time.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(4 * 60 * 60);

impl World {
    /// Runs the session to completion: first with faults, then with everything healed.
    pub(super) fn run(&mut self) {
        let last = self.faults.back().map_or(0, |planned| planned.step);
        while !self.has_ended() && self.step <= last {
            self.next_step();
        }
        self.heal();
        let events: usize = self.setting.characters.iter().map(|character| character.enough + 20).sum();
        let (steps, time) = (self.step + events as u64 * MAX_STEPS_PER_EVENT, self.now + COMPLETION_TIMEOUT);
        while !self.has_ended() {
            let moved = self.next_step();
            if !moved || self.step > steps || self.now > time {
                broken("completion", format!("the session does not finish: {}", self.stuck()));
            }
        }
    }

    /// Takes one step. Returns `false` if nothing happened or ever can.
    pub(super) fn next_step(&mut self) -> bool {
        self.step += 1;
        self.dice = SeededRng::new(
            self.seed.wrapping_mul(0x2545_f491_4f6c_dd1d) ^ self.step.wrapping_mul(0x9e37_79b9_7f4a_7c15),
        );
        while let Some(planned) = self.faults.pop_front_if(|planned| planned.step <= self.step) {
            let bit = self.do_fault(&planned);
            self.coverage.count(planned.fault, bit);
        }
        self.now += Duration::from_micros(self.dice.roll() % 400);
        if self.step.is_multiple_of(TIMER_CHECK_STEPS) {
            self.pass(self.now);
        }
        let at = self.dice.below(self.agents.len());
        let first = self.dice.below(ACTS.len());
        if self.act(at, ACTS[first]) {
            self.idle = 0;
            return true;
        }
        for number in 0..self.agents.len() {
            let at = (at + number) % self.agents.len();
            // A stride of 5 visits all 32 entries, and reaches each kind early.
            if (0..ACTS.len()).any(|number| self.act(at, ACTS[(first + 5 * number) % ACTS.len()])) {
                self.idle = 0;
                return true;
            }
        }
        match self.next_moment() {
            Some(next) => self.pass(next),
            // Something that just finished may enable other actions.
            None if self.idle < 3 => {
                self.idle += 1;
                self.pass(self.now + Duration::from_millis(1));
            }
            None => return !self.faults.is_empty(),
        }
        true
    }

    fn act(&mut self, at: usize, act: Act) -> bool {
        if let Act::Work = act {
            return self.keeps_running(at) && self.work(at);
        }
        if !self.is_awake(at) {
            return false;
        }
        match act {
            Act::Attach => self.attach(at),
            Act::Hear => self.hear(at),
            Act::Report => self.send_report(at),
            Act::Start => self.keeps_running(at) && self.start_process(at),
            Act::Read => self.read_output(at),
            Act::Bury => self.bury(at),
            Act::Connect => self.connect(at),
            Act::Carry => self.carry(at),
            Act::Answers => self.hear_answers(at),
            Act::Fetch => self.fetch(at),
            Act::Sync => self.sync(at),
            Act::Blobs => self.work_on_blobs(at),
            Act::Work => false,
        }
    }
}
