//! Tracks which nodes respond, and backs off from those that do not.
//!
//! openraft retries every heartbeat, vote and append independently, and backs off only for appends.
//! With a node down, it would retry as fast as connections are refused, so all calls pass through here first.
//!
//! Invariants
//! * calls to a responsive node are never delayed;
//! * an unresponsive node is tried at most twice a second after the first second, across all callers. Elections are
//!   exempt: they occur once per election timeout, and may need a node that has only just returned;
//! * an outage is logged once when it starts and once when it ends.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::async_runtime::AsyncRuntime;
use rand::RngExt;
use rekindle_net::backoff::Backoff;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::raft::election_timer::LeaderActivity;
use crate::raft::runtime::NodeRuntime;
use crate::runtime::lock;

const INITIAL_BACKOFF: Duration = Duration::from_millis(20);
/// Jitter can halve this, which gives at most two attempts per second.
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// A shorter outage is not logged: the node may just be starting or restarting.
const LOG_OUTAGE_AFTER: Duration = Duration::from_secs(1);

/// The backoff for an unresponsive node.
pub(crate) const fn backoff() -> Backoff {
    Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF)
}

/// The reachability of every other node that this one has called or been called by.
#[derive(Clone, Default)]
pub(crate) struct Reachability {
    nodes: Arc<Mutex<BTreeMap<u64, Arc<PeerReachability>>>>,
    pub(crate) leader: LeaderActivity,
}

/// The reachability of one node.
pub(crate) struct PeerReachability {
    state: Mutex<State>,
    /// Notified when an unreachable node responds again.
    back: Notify,
}

/// A permit for one call, which records its outcome.
pub(crate) struct Call<'a> {
    peer_state: &'a PeerReachability,
    outcome: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// No outcome yet. If dropped in this state, the call was abandoned.
    Open,
    Recorded,
}

impl Reachability {
    pub(crate) fn of(&self, id: u64) -> Arc<PeerReachability> {
        let mut reachability = lock(&self.nodes);
        let peer_state = reachability.entry(id).or_insert_with(|| Arc::new(PeerReachability::new(id)));
        Arc::clone(peer_state)
    }

    /// Records an incoming call from a node. If it was unreachable, it may be retried at once.
    pub(crate) fn heard_from(&self, id: u64) {
        let known = lock(&self.nodes).get(&id).cloned();
        if let Some(peer_state) = known {
            lock(&peer_state.state).heard(Instant::now());
            peer_state.back.notify_waiters();
        }
    }
}

impl PeerReachability {
    fn new(id: u64) -> Self {
        PeerReachability { state: Mutex::new(State::new(id)), back: Notify::new() }
    }

    /// Permits a call now, or returns `None` during the backoff.
    pub(crate) fn call(&self, silence: Duration) -> Option<Call<'_>> {
        let admitted = lock(&self.state).admit(Instant::now(), silence, draw()).is_ok();
        admitted.then_some(Call { peer_state: self, outcome: Outcome::Open })
    }

    /// Permits a call for an election, regardless of the backoff.
    pub(crate) fn election_call(&self) -> Call<'_> {
        Call { peer_state: self, outcome: Outcome::Open }
    }

    /// Permits a call now, or after waiting once for the backoff to end or the node to return.
    pub(crate) async fn call_after_backoff(&self, silence: Duration) -> Option<Call<'_>> {
        // Subscribe before checking the state, so that no notification is missed.
        let back = self.back.notified();
        let admitted = lock(&self.state).admit(Instant::now(), silence, draw());
        let Err(next) = admitted else { return Some(Call { peer_state: self, outcome: Outcome::Open }) };
        // The state is checked again below, however the wait ends.
        let _ = timeout_at(next, back).await;
        self.call(silence)
    }
}

impl Call<'_> {
    /// Records that the node responded, even if with an error.
    pub(crate) fn answered(mut self) {
        self.outcome = Outcome::Recorded;
        let transition = lock(&self.peer_state.state).answered(Instant::now());
        if let Some(Transition::Back { node, outage }) = transition {
            tracing::warn!(node, away_ms = outage.as_millis(), "a node answers again");
        }
        self.peer_state.back.notify_waiters();
    }

    /// Records that the node is unreachable.
    pub(crate) fn failed(mut self, reason: &str) {
        self.outcome = Outcome::Recorded;
        self.peer_state.failed(reason);
    }
}

impl Drop for Call<'_> {
    /// During an outage, an abandoned call counts as a failure.
    fn drop(&mut self) {
        if self.outcome == Outcome::Open && lock(&self.peer_state.state).outage.is_some() {
            self.peer_state.failed("it does not answer");
        }
    }
}

impl PeerReachability {
    fn failed(&self, reason: &str) {
        let transition = lock(&self.state).failed(Instant::now(), draw());
        if let Some(Transition::Gone { node }) = transition {
            tracing::warn!(node, reason, "a node cannot be reached; retrying about once a second");
        }
    }
}

/// A random number from the generator that a simulation can seed.
fn draw() -> f64 {
    NodeRuntime::thread_rng().random()
}

/// A change of reachability that is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transition {
    Gone { node: u64 },
    Back { node: u64, outage: Duration },
}

struct State {
    node: u64,
    /// The time of the first call since the last response.
    asked: Option<Instant>,
    outage: Option<Outage>,
}

/// A period in which a node does not respond.
struct Outage {
    since: Instant,
    /// When it may be tried again.
    next: Instant,
    backoff: Backoff,
    logged: bool,
}

impl Outage {
    fn new(since: Instant) -> Self {
        Outage { since, next: since, backoff: backoff(), logged: false }
    }
}

impl State {
    fn new(node: u64) -> Self {
        State { node, asked: None, outage: None }
    }

    /// Admits a call, or returns the time at which the next one is allowed. During an outage, all callers share one
    /// attempt per backoff interval.
    fn admit(&mut self, now: Instant, silence: Duration, drawn: f64) -> Result<(), Instant> {
        let asked = *self.asked.get_or_insert(now);
        if self.outage.is_none() {
            if now.duration_since(asked) <= silence {
                return Ok(());
            }
            // No call has had a response for longer than `silence`. Heartbeats are abandoned rather than failed, so only this detects it.
            self.outage = Some(Outage::new(asked));
        }
        match &mut self.outage {
            Some(outage) if now < outage.next => Err(outage.next),
            Some(outage) => {
                outage.next = now + outage.backoff.next_with_jitter(drawn);
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn answered(&mut self, now: Instant) -> Option<Transition> {
        self.asked = None;
        let outage = self.outage.take()?;
        outage.logged.then(|| Transition::Back { node: self.node, outage: now.duration_since(outage.since) })
    }

    fn failed(&mut self, now: Instant, drawn: f64) -> Option<Transition> {
        let outage = self.outage.get_or_insert_with(|| {
            let mut outage = Outage::new(now);
            outage.next = now + outage.backoff.next_with_jitter(drawn);
            outage
        });
        let transition = !outage.logged && now.duration_since(outage.since) >= LOG_OUTAGE_AFTER;
        outage.logged |= transition;
        transition.then_some(Transition::Gone { node: self.node })
    }

    fn heard(&mut self, now: Instant) {
        if let Some(outage) = &mut self.outage {
            outage.next = now;
            outage.backoff.reset();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENCE: Duration = Duration::from_secs(1);
    const HEARTBEAT: Duration = Duration::from_millis(40);

    /// Calls a node at every heartbeat for `seconds`. Returns the attempts in each second, and the transitions.
    fn calls(state: &mut State, from: Instant, seconds: u32, refused: bool, drawn: f64) -> (Vec<u32>, Vec<Transition>) {
        let mut tries = vec![0; seconds as usize];
        let mut transition = Vec::new();
        for beat in 0..seconds * 25 {
            let now = from + HEARTBEAT * beat;
            if state.admit(now, SILENCE, drawn).is_ok() {
                tries[(beat / 25) as usize] += 1;
                if refused || state.outage.is_some() {
                    transition.extend(state.failed(now, drawn));
                }
            }
        }
        (tries, transition)
    }

    #[test]
    fn a_refusing_node_is_tried_at_most_twice_a_second_and_logged_once() {
        for drawn in [0.0, 0.3, 1.0] {
            let start = Instant::now();
            let mut state = State::new(2);
            let (tries, transition) = calls(&mut state, start, 60, true, drawn);
            assert!(tries[1..].iter().all(|tries| *tries <= 2), "{tries:?}");
            assert!(tries.iter().sum::<u32>() >= 55, "it is tried all the same: {tries:?}");
            assert_eq!(transition, [Transition::Gone { node: 2 }]);
            let minute = Duration::from_mins(1);
            assert_eq!(state.answered(start + minute), Some(Transition::Back { node: 2, outage: minute }));
            assert_eq!(state.admit(start + minute, SILENCE, drawn), Ok(()));
            assert_eq!(state.admit(start + minute, SILENCE, drawn), Ok(()), "nobody waits once it answers");
        }
    }

    #[test]
    fn a_silent_node_becomes_unreachable_after_a_while() {
        let mut state = State::new(2);
        let (tries, transition) = calls(&mut state, Instant::now(), 60, false, 0.5);
        assert_eq!(tries[0], 25, "calls that are only slow are made as ever");
        assert!(tries[2..].iter().all(|tries| *tries <= 2), "{tries:?}");
        assert_eq!(transition, [Transition::Gone { node: 2 }]);
    }

    #[test]
    fn a_node_that_calls_is_tried_at_once() {
        let start = Instant::now();
        let mut state = State::new(2);
        calls(&mut state, start, 10, true, 1.0);
        let now = start + Duration::from_secs(10);
        state.heard(now);
        assert_eq!(state.admit(now, SILENCE, 1.0), Ok(()));
        assert_eq!(state.admit(now, SILENCE, 1.0), Err(now + INITIAL_BACKOFF), "and from then on as at the beginning");
    }

    #[test]
    fn a_short_outage_is_not_logged() {
        let start = Instant::now();
        let mut state = State::new(2);
        assert_eq!(state.failed(start, 1.0), None);
        assert_eq!(state.answered(start + LOG_OUTAGE_AFTER / 2), None);
    }
}
