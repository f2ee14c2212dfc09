//! Decides when a follower may start an election.
//!
//! openraft measures the time since it last processed a message from the leader. On a busy machine, a follower that is
//! itself late finds the leader silent, so load causes elections, which add load. This module instead counts silence in
//! polls by this node's own threads. A late poll still counts as one, so the later the polls are, the longer the node
//! waits for the leader.
//!
//! If the leader's connections break, it is down rather than late. This node then campaigns as soon as the others may
//! vote for it, which is when the leader's lease ends. openraft would wait for another full election timeout.
//!
//! While the leader is in contact, or this node leads, one sleep replaces several polls, because polling is most of an
//! idle node's work. At rest, each heartbeat restarts a follower's sleep, and a leader sleeps until it is deposed.
//!
//! Invariant: a node with a stalled disk does not campaign.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use openraft::async_runtime::AsyncRuntime;
use rand::RngExt;
use rekindle_os::load::Load;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use super::lag::LagLimit;
use super::runtime::NodeRuntime;
use super::types::Raft;
use crate::config::Timings;
use crate::runtime::simulation::is_simulated;
use crate::state::leadership::Leadership;

/// Number of polls per minimum election timeout.
const CHECKS_PER_TIMEOUT: u32 = 12;
/// Number of polls that one sleep replaces on the leader. Kept below an election timeout, because the node must notice
/// within that time that it may no longer campaign.
const LEADER_SLEEP_CHECKS: u32 = 8;
/// After this many polls, further silence changes no decision, even under the heaviest overload.
const SETTLED_CHECKS: u32 = 30 * CHECKS_PER_TIMEOUT;
/// A message after a gap of this length restarts the timer's sleep. With more frequent messages, letting it expire is cheaper.
const RESTART_GAP: Duration = Duration::from_millis(60);
/// Number of polls for which a node suspends its candidacy: enough for the others to hold several elections.
const SUSPENSION_CHECKS: u32 = 16 * CHECKS_PER_TIMEOUT;

/// Under overload, the node waits this many election timeouts per unit of slowdown. Under heavy overload the total
/// exceeds one second, which is how long a leader backs off from a follower that responded late.
const OVERLOAD_TIMEOUTS: u32 = 3;

/// Tracks the messages received from leaders.
#[derive(Clone, Default)]
pub(super) struct LeaderActivity {
    count: Arc<AtomicU64>,
    /// When the leader's last message arrived.
    last: Arc<Mutex<Option<Instant>>>,
    /// The commit index in the leader's last message.
    committed: Arc<AtomicU64>,
    lag_limit: Arc<Mutex<LagLimit>>,
    /// The message count at the time when a stream from the leader last broke.
    broken_at: Arc<AtomicU64>,
    /// Number of polls until [`LeaderActivity::suspend_candidacy`] expires.
    suspended: Arc<AtomicU32>,
    /// The latest result of [`Contact::poll`].
    in_contact: Arc<AtomicBool>,
    /// Ends a sleep that replaces several polls.
    wake: Arc<Notify>,
}

impl LeaderActivity {
    /// Records a message from the leader.
    pub(super) fn note(&self, committed: u64) {
        self.committed.store(committed, Ordering::Relaxed);
        let now = Instant::now();
        self.lag_limit.lock().unwrap_or_else(PoisonError::into_inner).note(committed, now);
        let previous = self.last.lock().unwrap_or_else(PoisonError::into_inner).replace(now);
        self.count.fetch_add(1, Ordering::Relaxed);
        if previous.is_none_or(|previous| now.duration_since(previous) >= RESTART_GAP) {
            self.wake.notify_waiters();
        }
    }

    fn age(&self) -> Duration {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).map(|last| last.elapsed()).unwrap_or_default()
    }

    pub(super) fn committed(&self) -> u64 {
        self.committed.load(Ordering::Relaxed)
    }

    /// See [`LagLimit::due`].
    pub(super) fn due_index(&self) -> Option<u64> {
        self.lag_limit.lock().unwrap_or_else(PoisonError::into_inner).due()
    }

    /// Records that a stream from the leader broke.
    pub(super) fn note_break(&self) {
        self.broken_at.store(self.count(), Ordering::Relaxed);
    }

    /// Whether a stream broke and no message has arrived since. Clears the flag.
    fn take_break(&self) -> bool {
        let broken_at = self.broken_at.swap(0, Ordering::Relaxed);
        broken_at > 0 && broken_at == self.count()
    }

    /// Keeps this node from campaigning for a while, so that another one wins the election.
    pub(super) fn suspend_candidacy(&self) {
        self.suspended.store(SUSPENSION_CHECKS, Ordering::Relaxed);
        self.wake.notify_waiters();
    }

    /// Whether candidacy is suspended at this check.
    fn is_suspended(&self) -> bool {
        self.suspended.try_update(Ordering::Relaxed, Ordering::Relaxed, |checks| checks.checked_sub(1)).is_ok()
    }

    /// Whether this node is in contact with a leader that has a quorum.
    pub(super) fn is_in_contact(&self) -> bool {
        self.in_contact.load(Ordering::Relaxed)
    }

    /// The number of messages received from leaders.
    pub(super) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }
}

/// Counts the checks since the last message from the leader.
#[derive(Debug, Default)]
struct LeaderSilence {
    heard: u64,
    checks: u32,
}

impl LeaderSilence {
    /// Counts one poll, given the current message count. Returns whether the leader has been silent for long enough.
    fn look(&mut self, heard: u64) -> bool {
        if heard == self.heard {
            self.checks = self.checks.saturating_add(1);
        } else {
            *self = LeaderSilence { heard, checks: 0 };
        }
        // Before the first message there is no leader to wait for.
        heard == 0 || self.checks >= CHECKS_PER_TIMEOUT
    }

    /// Counts all but the last of the polls that one sleep replaced. The last message is `age` polls old.
    fn skip(&mut self, heard: u64, slept: u32, age: u32) {
        let skipped = slept - 1;
        if heard == self.heard {
            self.checks = self.checks.saturating_add(skipped);
        } else if let Some(checks) = age.min(skipped).checked_sub(1) {
            *self = LeaderSilence { heard, checks };
        }
    }

    /// The number of polls that can be skipped before the silence reaches the timeout.
    fn slack(&self) -> u32 {
        (CHECKS_PER_TIMEOUT - 1).saturating_sub(self.checks).max(1)
    }

    /// Whether this host's overload explains the silence. An election would add load, and its winner would be just as late.
    fn is_explained_by(&self, load: Load) -> bool {
        self.heard > 0 && load.is_overload() && self.checks < CHECKS_PER_TIMEOUT * OVERLOAD_TIMEOUTS * load.slowdown()
    }
}

/// Infers from the leader's messages whether it has a quorum.
///
/// A leader without a quorum alternates between silence and heartbeats, each for four election timeouts. After a
/// silence, contact therefore counts as restored only when an entry is committed, or when the heartbeats have lasted
/// longer than such a phase.
#[derive(Debug)]
struct Contact {
    /// Polls in the longest election timeout.
    timeout_polls: u32,
    /// The commit index at the last silence, and the number of polls since. `None` while in contact.
    doubt: Option<(u64, u32)>,
}

impl Contact {
    fn new(timeout_polls: u32) -> Self {
        Contact { timeout_polls, doubt: Some((0, 0)) }
    }

    fn poll(&mut self, silent_polls: u32, committed: u64) -> bool {
        self.doubt = if silent_polls >= 2 * self.timeout_polls {
            Some((committed, 0))
        } else {
            let doubt = self.doubt.filter(|(then, polls)| committed <= *then && *polls < 8 * self.timeout_polls);
            doubt.map(|(then, polls)| (then, polls + 1))
        };
        self.doubt.is_none()
    }
}

/// Enables openraft's elections whenever this node may campaign. Returns when Raft stops.
pub(super) async fn run_election_timer(
    raft: Raft,
    heard: LeaderActivity,
    (mut leadership, hangs): (watch::Receiver<Leadership>, watch::Receiver<bool>),
    timings: Timings,
) {
    let look = timings.election_min / CHECKS_PER_TIMEOUT;
    let mut silence = LeaderSilence::default();
    let timeout_polls = timings.election_max.as_micros() / look.as_micros().max(1);
    let mut contact = Contact::new(u16::try_from(timeout_polls).unwrap_or(u16::MAX).into());
    loop {
        let woken = heard.wake.notified();
        let suspended = heard.is_suspended();
        let load = crate::runtime::load();
        let may = silence.look(heard.count()) && !silence.is_explained_by(load) && !*hangs.borrow() && !suspended;
        // Setting the switch wakes the Raft core. On a leader, it allows the election that ends a failed transfer.
        if raft.runtime_config().is_elect_enabled() != may {
            raft.runtime_config().elect(may);
        }
        let leads = matches!(*leadership.borrow_and_update(), Leadership::Leading { .. });
        heard.in_contact.store(contact.poll(silence.checks, heard.committed()), Ordering::Relaxed);
        // Randomized, so that the followers do not all campaign at once.
        let is_free = may && look * silence.checks >= timings.election_max && NodeRuntime::thread_rng().random();
        if is_free && heard.take_break() && raft.trigger().elect(true).await.is_err() {
            return;
        }
        let checks = match *leadership.borrow() {
            _ if suspended || is_simulated() => 1,
            Leadership::Leading { .. } => LEADER_SLEEP_CHECKS,
            Leadership::Following(_) if heard.is_in_contact() => silence.slack(),
            Leadership::Following(_) | Leadership::Unknown => 1,
        };
        let begun = Instant::now();
        let is_settled = leads && checks > 1 && silence.checks >= SETTLED_CHECKS && !heard.is_in_contact();
        tokio::select! {
            biased;
            () = woken, if checks > 1 => continue,
            changed = leadership.changed(), if is_settled => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
            () = sleep(look * checks), if !is_settled => {}
        }
        // A sleep that overruns counts as one poll.
        if begun.elapsed() < look * (checks + 2) {
            let age = heard.age().as_micros() / look.as_micros().max(1);
            silence.skip(heard.count(), checks, age.try_into().unwrap_or(u32::MAX));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_that_alternates_between_silence_and_heartbeats_has_no_quorum() {
        let mut contact = Contact::new(10);
        assert!(!contact.poll(0, 0) && contact.poll(0, 7));
        assert!(!contact.poll(20, 7));
        for _ in 0..3 {
            assert!((0..40).map(|_| 0).chain(0..40).all(|silent| !contact.poll(silent, 7)));
        }
        assert!(contact.poll(0, 8), "a commit proves the quorum");
        assert!(!contact.poll(20, 8));
        assert!((0..100).any(|_| contact.poll(0, 8)), "so do steady heartbeats");
    }

    #[test]
    fn silence_is_counted_in_polls() {
        let mut silence = LeaderSilence::default();
        assert!(silence.look(0), "there is no leader yet");
        assert!(!silence.look(1));
        assert!((1..CHECKS_PER_TIMEOUT).all(|_| !silence.look(1)));
        assert!(silence.look(1) && silence.look(1));
        assert!(!silence.look(2), "it is back");
        assert!((1..CHECKS_PER_TIMEOUT).all(|_| !silence.look(2)));
        assert!(silence.look(2));
    }

    #[test]
    fn long_sleeps_detect_silence_as_early_as_single_polls() {
        for last_message in 0..40 {
            // A message arrives with each poll up to `last_message`.
            let heard = |now: u32| u64::from(now.min(last_message)) + 1;
            let (mut silence, mut now, mut sleeps) = (LeaderSilence::default(), 0, 0);
            while !silence.look(heard(now)) {
                let slept = silence.slack();
                (now, sleeps) = (now + slept, sleeps + 1);
                silence.skip(heard(now), slept, now.saturating_sub(last_message));
            }
            assert_eq!(now, last_message + CHECKS_PER_TIMEOUT);
            assert!(sleeps <= 3 + last_message / (CHECKS_PER_TIMEOUT - 1), "{sleeps} sleeps until look {now}");
        }
    }

    #[test]
    fn overload_delays_an_election_for_a_bounded_time() {
        let after = |checks| LeaderSilence { heard: 1, checks };
        assert!(!after(CHECKS_PER_TIMEOUT).is_explained_by(Load(2)));
        assert!(after(20 * CHECKS_PER_TIMEOUT).is_explained_by(Load(30)));
        assert!(!after(SETTLED_CHECKS).is_explained_by(Load(1_000)));
    }
}
