//! What happens next: something that can happen, by chance; if nothing can, time passes until something does.

use std::time::Duration;

use super::invariants::broken;
use super::world::World;
use crate::schedule::SeededRng;

/// Something that an agent, a process of it, or the network does.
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

/// The more often in the list, the more likely.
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
/// The same limit in simulated time, for the whole session.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(4 * 60 * 60);

impl World {
    /// Runs the session to its end: as long as there are faults to come with all of them, then without.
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

    /// Whether anything happened, or can ever.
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
            // Steps of 5 come by each of the 32, and soon by each kind.
            if (0..ACTS.len()).any(|number| self.act(at, ACTS[(first + 5 * number) % ACTS.len()])) {
                self.idle = 0;
                return true;
            }
        }
        match self.next_moment() {
            Some(next) => self.pass(next),
            // What has just come to its end may let others begin.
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
