//! Tracks the step attempts of a test run, and holds their outcomes back so that every run delivers them in the same order. A run with a
//! crash can reuse the outcomes of the first run.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rekindle_model::journal::Verdict;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId};

/// Steps of different roles end in the order in which they began, unless one takes longer than this.
const OVERTAKE_TIMEOUT: Duration = Duration::from_secs(1);

/// The role and the key of an attempt.
pub(super) type Identity = (String, String);

/// A `complete` frame, after its place in some order.
type Completion = (usize, Frame<FromWorker>);

struct Attempt {
    identity: Identity,
    instance: InstanceId,
    request: u64,
    began: Instant,
    /// Its place among the outcomes of the first run.
    rank: Option<usize>,
    completion: Option<Completion>,
    /// Of the first run. It withholds a reused outcome until the caller has given up as often.
    delay: Option<Delay>,
}

/// The callers that have stopped waiting for an attempt, for example at an `asyncio.timeout`, and how long it took.
#[derive(Clone, Copy)]
struct Delay {
    abandons: usize,
    duration: Duration,
}

struct Abandonment {
    count: usize,
    grace: Duration,
}

/// Holds each `complete` frame back until no role can move without it.
#[derive(Default)]
pub(super) struct Attempts {
    running: Vec<Attempt>,
    completions: usize,
    released: BTreeMap<Identity, Completion>,
    abandoned: BTreeMap<Identity, Abandonment>,
    delays: BTreeMap<Identity, Delay>,
    /// The last one of each attempt.
    pub(super) heartbeats: BTreeMap<Identity, String>,
}

impl Attempts {
    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    pub(super) fn has(&self, instance: InstanceId) -> bool {
        self.running.iter().any(|attempt| attempt.instance == instance)
    }

    pub(super) fn abandon(&mut self, identity: Identity, grace: Duration) {
        self.abandoned.entry(identity).or_insert(Abandonment { count: 0, grace }).count += 1;
    }

    /// The longest grace of the running attempts, if all of them are abandoned.
    pub(super) fn grace(&self) -> Option<Duration> {
        let grace_of = |attempt: &Attempt| Some(self.abandoned.get(&attempt.identity)?.grace);
        self.running.iter().try_fold(Duration::ZERO, |longest, attempt| Some(longest.max(grace_of(attempt)?)))
    }

    /// The keys of a role's successful attempts, in the order of their ends.
    pub(super) fn successes(&self, role: &str) -> Vec<&str> {
        let own = self.released.range((role.to_owned(), String::new())..).take_while(|((owner, _), _)| owner == role);
        let ranked: BTreeMap<_, _> = own
            .filter(|(_, (_, frame))| matches!(frame.header, FromWorker::Complete { outcome: Verdict::Ok, .. }))
            .map(|((_, key), (rank, _))| (rank, key.as_str()))
            .collect();
        ranked.into_values().collect()
    }

    /// Returns whether the attempt has to run. It does not if `reuses` is set and it has an outcome in `earlier`.
    pub(super) fn begin(
        &mut self,
        identity: Identity,
        (instance, request): (InstanceId, u64),
        earlier: Option<&Attempts>,
        reuses: bool,
    ) -> bool {
        let recorded = earlier.and_then(|earlier| earlier.released.get(&identity));
        let rank = recorded.map(|(rank, _)| *rank);
        let delay = earlier.and_then(|earlier| earlier.delays.get(&identity)).copied().filter(|_| reuses);
        self.running.push(Attempt {
            identity,
            instance,
            request,
            began: Instant::now(),
            rank,
            completion: None,
            delay,
        });
        let Some((_, frame)) = recorded.filter(|_| reuses) else { return true };
        let mut frame = Frame { instance, ..frame.clone() };
        if let FromWorker::Complete { request: number, .. } = &mut frame.header {
            *number = request;
        }
        self.complete(request, frame);
        false
    }

    pub(super) fn complete(&mut self, request: u64, frame: Frame<FromWorker>) {
        let place = (frame.instance, request);
        if let Some(attempt) = self.running.iter_mut().find(|attempt| (attempt.instance, attempt.request) == place) {
            self.completions += 1;
            attempt.completion = Some((self.completions, frame));
            if let Some(abandonment) = self.abandoned.get(&attempt.identity) {
                let delay = Delay { abandons: abandonment.count, duration: attempt.began.elapsed() };
                self.delays.insert(attempt.identity.clone(), delay);
            }
        }
    }

    pub(super) fn note_heartbeat(&mut self, place: (InstanceId, u64), json: &str) {
        if let Some(attempt) = self.running.iter().find(|attempt| (attempt.instance, attempt.request) == place) {
            self.heartbeats.insert(attempt.identity.clone(), json.to_owned());
        }
    }

    /// Forgets the attempts of an instance that is gone.
    pub(super) fn forget(&mut self, instance: InstanceId) {
        self.running.retain(|attempt| attempt.instance != instance);
    }

    /// Returns the next `complete` frame, unless that attempt is still running.
    pub(super) fn release(&mut self) -> Option<Frame<FromWorker>> {
        let at = self.next().filter(|at| !self.is_delayed(&self.running[*at]))?;
        let (_, frame) = self.running[at].completion.take()?;
        let identity = self.running.remove(at).identity;
        let rank = self.released.get(&identity).map_or(self.released.len(), |(rank, _)| *rank);
        self.released.insert(identity, (rank, frame.clone()));
        Some(frame)
    }

    fn is_delayed(&self, attempt: &Attempt) -> bool {
        let abandons = self.abandoned.get(&attempt.identity).map_or(0, |abandonment| abandonment.count);
        attempt.delay.is_some_and(|delay| {
            abandons < delay.abandons && attempt.began.elapsed() < delay.duration + OVERTAKE_TIMEOUT
        })
    }

    fn next(&self) -> Option<usize> {
        let numbered = || self.running.iter().enumerate();
        if let Some((_, at)) = numbered().filter_map(|(at, attempt)| Some((attempt.rank?, at))).min() {
            return Some(at);
        }
        for oldest in &self.running {
            // A race between the steps of one role is decided by their real durations.
            let own = numbered().filter(|(_, attempt)| attempt.instance == oldest.instance);
            let first = own.filter_map(|(at, attempt)| Some((attempt.completion.as_ref()?.0, at))).min();
            if first.is_some() || oldest.began.elapsed() < OVERTAKE_TIMEOUT {
                return first.map(|(_, at)| at);
            }
        }
        None
    }
}
