//! When a follower may doubt its leader.
//!
//! The library asks how long ago it last took in a message of the leader. On a busy machine that says as much about this node as
//! about the leader: whoever was late itself finds the leader silent, and so a load became an election, and the election
//! more load. Here silence is counted in looks of this node's own threads. A look that comes late counts like any other: the
//! later they come, the longer the leader is waited for.
//!
//! A leader whose connections break is not late but gone. Then this node stands as soon as the others may vote for it, which is when
//! that leader's lease is over: the library would wait for a whole election timeout more.
//!
//! While the leader is heard, or this node leads, one sleep stands for several looks: they are most of what an idle node does.
//!
//! Invariant: a node whose disk hangs does not stand for election.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use openraft::async_runtime::AsyncRuntime;
use rand::RngExt;
use rekindle_os::load::Load;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::consensus::Leadership;
use super::runtime::NodeRuntime;
use super::types::Raft;
use crate::config::Timings;
use crate::runtime::simulation::is_simulated;

/// Looks in the shortest election timeout.
const CHECKS_PER_TIMEOUT: u32 = 12;
/// Checks that one sleep of a leader spans. It has to notice within an election timeout that it may no longer be a
/// candidate.
const LEADER_SLEEP_CHECKS: u32 = 8;
/// Checks for which a node suspends its candidacy: enough for the others to hold several elections.
const SUSPENSION_CHECKS: u32 = 16 * CHECKS_PER_TIMEOUT;

/// Under overload, election timeouts per unit of slowdown. Under heavy overload the product exceeds the second for which a leader avoids a follower that
/// answered late.
const OVERLOAD_TIMEOUTS: u32 = 3;

/// Tracks the messages received from leaders.
#[derive(Clone, Default)]
pub(super) struct LeaderActivity {
    count: Arc<AtomicU64>,
    /// When the last one came.
    last: Arc<Mutex<Option<Instant>>>,
    /// What the last one said is committed.
    committed: Arc<AtomicU64>,
    /// How many there had been when a stream of them broke last.
    broken_at: Arc<AtomicU64>,
    /// Looks that are left of [`LeaderActivity::suspend_candidacy`].
    suspended: Arc<AtomicU32>,
    /// The latest verdict of [`Contact`].
    in_contact: Arc<AtomicBool>,
}

impl LeaderActivity {
    /// The leader was heard.
    pub(super) fn note(&self, committed: u64) {
        self.committed.store(committed, Ordering::Relaxed);
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    fn age(&self) -> Duration {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).map(|last| last.elapsed()).unwrap_or_default()
    }

    pub(super) fn committed(&self) -> u64 {
        self.committed.load(Ordering::Relaxed)
    }

    /// The connection broke on which a leader was heard.
    pub(super) fn note_break(&self) {
        self.broken_at.store(self.count(), Ordering::Relaxed);
    }

    /// Whether nothing has come since then; says so once.
    fn take_break(&self) -> bool {
        let broken_at = self.broken_at.swap(0, Ordering::Relaxed);
        broken_at > 0 && broken_at == self.count()
    }

    /// For a while this node stands for no election, so that another one wins it.
    pub(super) fn suspend_candidacy(&self) {
        self.suspended.store(SUSPENSION_CHECKS, Ordering::Relaxed);
    }

    /// Whether candidacy is suspended at this check.
    fn is_suspended(&self) -> bool {
        self.suspended.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |checks| checks.checked_sub(1)).is_ok()
    }

    /// Whether this node hears a leader that has a quorum.
    pub(super) fn is_in_contact(&self) -> bool {
        self.in_contact.load(Ordering::Relaxed)
    }

    /// How often.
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
    /// Whether the leader, of whom so many messages have come, has been silent for long enough.
    fn look(&mut self, heard: u64) -> bool {
        if heard == self.heard {
            self.checks = self.checks.saturating_add(1);
        } else {
            *self = LeaderSilence { heard, checks: 0 };
        }
        // Until it hears one, a node knows of no leader to wait for.
        heard == 0 || self.checks >= CHECKS_PER_TIMEOUT
    }

    /// Counts all but the last of the looks that one sleep stood for. The last message is `age` looks old.
    fn skip(&mut self, heard: u64, slept: u32, age: u32) {
        let skipped = slept - 1;
        if heard == self.heard {
            self.checks = self.checks.saturating_add(skipped);
        } else if let Some(checks) = age.min(skipped).checked_sub(1) {
            *self = LeaderSilence { heard, checks };
        }
    }

    /// The looks that can pass before the silence is about to matter.
    fn slack(&self) -> u32 {
        (CHECKS_PER_TIMEOUT - 1).saturating_sub(self.checks).max(1)
    }

    /// Whether this host's overload explains the silence. An election would add load, and its winner would be just as late.
    fn is_explained_by(&self, load: Load) -> bool {
        self.heard > 0 && load.is_overload() && self.checks < CHECKS_PER_TIMEOUT * OVERLOAD_TIMEOUTS * load.slowdown()
    }
}

/// Tells from the leader's messages whether it has a quorum.
///
/// A leader without one alternates between silence and heartbeats, each for four election timeouts. So after a silence the contact
/// counts again only when an entry is committed, or when the heartbeats have lasted longer than such a phase.
#[derive(Debug)]
struct Contact {
    /// Polls in the longest election timeout.
    timeout_polls: u32,
    /// Since the last silence: the commit index then, and the polls that have passed. `None` while in contact.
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

/// Lets the library call elections when this node may. Ends with the consensus.
pub(super) async fn run_election_timer(
    raft: Raft,
    heard: LeaderActivity,
    (leadership, hangs): (watch::Receiver<Leadership>, watch::Receiver<bool>),
    timings: Timings,
) {
    let look = timings.election_min / CHECKS_PER_TIMEOUT;
    let mut silence = LeaderSilence::default();
    let timeout_polls = timings.election_max.as_micros() / look.as_micros().max(1);
    let mut contact = Contact::new(u16::try_from(timeout_polls).unwrap_or(u16::MAX).into());
    loop {
        let suspended = heard.is_suspended();
        let load = crate::runtime::load();
        let may = silence.look(heard.count()) && !silence.is_explained_by(load) && !*hangs.borrow() && !suspended;
        raft.runtime_config().elect(may);
        // The library's tick only starts elections, and would wake an idle node five times per election timeout.
        let leads = matches!(*leadership.borrow(), Leadership::Leading { .. });
        raft.runtime_config().tick(may && !leads);
        heard.in_contact.store(contact.poll(silence.checks, heard.committed()), Ordering::Relaxed);
        // By chance, so that not all stand at once.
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
        sleep(look * checks).await;
        // A sleep that ends late counts as one look.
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
    fn silence_is_counted_in_looks() {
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
    fn long_sleeps_notice_a_silence_as_soon_as_single_looks() {
        for last_message in 0..40 {
            // A message comes with each of the looks up to `last_message`.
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
        assert!(!after(30 * CHECKS_PER_TIMEOUT).is_explained_by(Load(1_000)));
    }
}
