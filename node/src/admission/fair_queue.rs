//! Decides whose commands enter the log next when the node is overloaded.
//!
//! The log is a single FIFO queue, so only a window of commands is admitted at a time. The rest wait in one queue per
//! caller (a token, otherwise a connection; or an agent), and the caller that has received the least service goes next.
//! A light caller thus waits only for the commands in flight, not for the backlog or large requests of others. This is
//! start-time fair queueing (Goyal, Vin, Cheng 1996).
//!
//! Waiters are admitted in batches, once half of the window has drained. A batch costs little more than one command,
//! because it is written, sent and synced together.
//!
//! Invariants
//! * the weight in flight stays within the window, except for the last admitted request, which may have any size;
//! * waiting callers get equal shares, weighted by commands and bytes, and each caller's commands stay in order;
//! * a caller that cancels, before or after admission, leaks no capacity.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::oneshot;

use crate::runtime::lock;

/// This many bytes weigh as much as one command.
const BYTES_PER_COMMAND: usize = 512;
/// Commands in flight between nodes with a negligible round trip. With fewer the log would sometimes be idle; with
/// more, other callers wait longer.
const BASE_WINDOW: u64 = 96;
/// Added to the window for each millisecond of round-trip time.
const WINDOW_PER_RTT_MS: u64 = 40;
/// Number of tracked callers below which finish tags are not pruned.
const PRUNE_THRESHOLD: usize = 1 << 10;

/// The admission queue. Clones share it.
#[derive(Clone)]
pub(crate) struct FairQueue(Arc<Shared>);

struct Shared {
    window: AtomicU64,
    state: Mutex<QueueState>,
}

#[derive(Default)]
struct QueueState {
    in_flight: u64,
    /// The window filled up and has not yet drained by half.
    full: bool,
    /// Virtual time: the start tag of the last admitted request. New and idle callers start here, so they bank no
    /// credit.
    now: u64,
    /// Each caller's virtual finish time, where it is later than `now`.
    finish_tags: HashMap<Arc<str>, u64>,
    /// The size of `finish_tags` at which stale callers are pruned next.
    prune_at: usize,
    /// Keyed by start tag, then by arrival order.
    waiting: BTreeMap<(u64, u64), Waiter>,
    arrivals: u64,
}

struct Waiter {
    caller: Arc<str>,
    weight: u64,
    permit_tx: oneshot::Sender<AdmissionPermit>,
}

/// Admits some commands of one caller to the log. They count as in flight until it is dropped.
pub(crate) struct AdmissionPermit {
    queue: FairQueue,
    weight: u64,
}

impl FairQueue {
    /// Starts with the base window, which assumes a negligible round-trip time between nodes.
    pub(crate) fn new() -> Self {
        FairQueue(Arc::new(Shared { window: AtomicU64::new(BASE_WINDOW), state: Mutex::default() }))
    }

    /// Sizes the window for this round-trip time to a majority.
    pub(crate) fn set_round_trip(&self, round_trip: Duration) {
        let more = u64::try_from(round_trip.as_millis()).unwrap_or(u64::MAX).saturating_mul(WINDOW_PER_RTT_MS);
        self.0.window.store(BASE_WINDOW.saturating_add(more), Ordering::Relaxed);
    }

    /// Number of queued requests.
    pub(crate) fn waiting(&self) -> usize {
        lock(&self.0.state).waiting.len()
    }

    fn window(&self) -> u64 {
        self.0.window.load(Ordering::Relaxed)
    }

    /// Waits until this caller's `commands`, of `bytes` in total, may enter the log.
    pub(crate) async fn next(&self, caller: &Arc<str>, commands: usize, bytes: usize) -> AdmissionPermit {
        let weight = u64::try_from(commands + bytes / BYTES_PER_COMMAND).unwrap_or(u64::MAX);
        let permit_rx = {
            let mut state = lock(&self.0.state);
            let place = state.enter(caller, weight);
            if state.has_capacity(self.window()) && state.waiting.is_empty() {
                state.admit(place, weight);
                return self.permit(weight);
            }
            let (permit_tx, permit_rx) = oneshot::channel();
            state.waiting.insert(place, Waiter { caller: Arc::clone(caller), weight, permit_tx });
            permit_rx
        };
        match permit_rx.await {
            Ok(permit) => permit,
            // Invariant: a waiter leaves the queue only to receive its permit, or after it has cancelled.
            Err(_) => unreachable!("a waiter was dropped from the admission queue"),
        }
    }

    fn permit(&self, weight: u64) -> AdmissionPermit {
        AdmissionPermit { queue: self.clone(), weight }
    }

    /// Hands permits to waiters while the window has capacity.
    fn admit_waiters(&self) {
        loop {
            let next = lock(&self.0.state).next(self.window());
            let Some(Waiter { weight, permit_tx, .. }) = next else { return };
            // If the waiter has just cancelled, dropping the permit releases its capacity.
            drop(permit_tx.send(self.permit(weight)));
        }
    }
}

impl QueueState {
    /// Charges `weight` to the caller and returns the request's queue key: start tag and arrival number.
    fn enter(&mut self, caller: &Arc<str>, weight: u64) -> (u64, u64) {
        if self.finish_tags.len() >= self.prune_at.max(PRUNE_THRESHOLD) {
            self.finish_tags.retain(|_, finish_tags| *finish_tags > self.now);
            self.prune_at = self.finish_tags.len() * 2;
        }
        let finish_tags = self.finish_tags.entry(Arc::clone(caller)).or_default();
        let start = self.now.max(*finish_tags);
        *finish_tags = start + weight;
        self.arrivals += 1;
        (start, self.arrivals)
    }

    fn has_capacity(&mut self, window: u64) -> bool {
        self.full = if self.full { self.in_flight > window / 2 } else { self.in_flight >= window };
        !self.full
    }

    fn admit(&mut self, (start, _): (u64, u64), weight: u64) {
        self.now = self.now.max(start);
        self.in_flight += weight;
    }

    /// Dequeues the next waiter, if the window has capacity.
    fn next(&mut self, window: u64) -> Option<Waiter> {
        while self.has_capacity(window) {
            let (place, next) = self.waiting.pop_first()?;
            if !next.permit_tx.is_closed() {
                self.admit(place, next.weight);
                return Some(next);
            }
            // Refund the cancelled request.
            if let Some(finish_tags) = self.finish_tags.get_mut(&next.caller) {
                *finish_tags = finish_tags.saturating_sub(next.weight);
            }
        }
        None
    }
}

impl Drop for AdmissionPermit {
    fn drop(&mut self) {
        lock(&self.queue.0.state).in_flight -= self.weight;
        self.queue.admit_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use futures::FutureExt;
    use futures::future::BoxFuture;

    use super::*;

    type Asked = (&'static str, BoxFuture<'static, AdmissionPermit>);

    /// A queue with a window of four commands.
    fn queue() -> FairQueue {
        let queue = FairQueue::new();
        queue.0.window.store(4, Ordering::Relaxed);
        queue
    }

    /// Requests a permit and polls the request once.
    fn ask(queue: &FairQueue, caller: &'static str, bytes: usize) -> Asked {
        let (queue, name) = (queue.clone(), Arc::from(caller));
        let mut permit = async move { queue.next(&name, 1, bytes).await }.boxed();
        let permit = match permit.as_mut().now_or_never() {
            Some(permit) => std::future::ready(permit).boxed(),
            None => permit,
        };
        (caller, permit)
    }

    /// Releases the permits one by one, oldest first. Returns the callers in order of admission.
    fn order(mut asked: Vec<Asked>) -> Vec<&'static str> {
        let (mut order, mut in_flight) = (Vec::new(), VecDeque::new());
        loop {
            asked.retain_mut(|(caller, permit)| match permit.now_or_never() {
                Some(permit) => {
                    order.push(*caller);
                    in_flight.push_back(permit);
                    false
                }
                None => true,
            });
            if in_flight.pop_front().is_none() {
                assert!(asked.is_empty(), "somebody waits for ever");
                return order;
            }
        }
    }

    #[test]
    fn one_request_does_not_wait_for_another_callers_backlog() {
        let queue = queue();
        let mut asked: Vec<Asked> = (0..1_000).map(|_| ask(&queue, "many", 0)).collect();
        asked.push(ask(&queue, "one", 0));
        let at = order(asked).iter().position(|caller| *caller == "one");
        assert!(at.is_some_and(|at| at <= 5), "it came after {at:?} others");
    }

    #[test]
    fn small_commands_do_not_wait_for_large_ones() {
        let queue = queue();
        let mut asked: Vec<Asked> = (0..10).map(|_| ask(&queue, "large", 100 * BYTES_PER_COMMAND)).collect();
        asked.extend((0..50).map(|_| ask(&queue, "small", 0)));
        let order = order(asked);
        assert_eq!(order.iter().rposition(|caller| *caller == "small"), Some(50), "{order:?}");
    }

    #[test]
    fn callers_alternate_and_idle_callers_bank_no_credit() {
        let queue = queue();
        assert_eq!(order((0..40).map(|_| ask(&queue, "a", 0)).collect()).len(), 40);
        let order = order((0..40).map(|at| ask(&queue, if at < 20 { "a" } else { "b" }, 0)).collect());
        let of_a = order[..20].iter().filter(|caller| **caller == "a").count();
        assert!((8..=14).contains(&of_a), "{order:?}");
    }

    #[test]
    fn a_cancelled_request_leaks_no_capacity() {
        let queue = queue();
        let held: Vec<Asked> = (0..4).map(|_| ask(&queue, "a", 0)).collect();
        let gone: Vec<Asked> = (0..4).map(|_| ask(&queue, "b", 0)).collect();
        let (_, last) = ask(&queue, "c", 0);
        drop(gone);
        drop(held);
        assert!(last.now_or_never().is_some(), "nobody is before it");
        let state = lock(&queue.0.state);
        assert_eq!((state.in_flight, state.waiting.len()), (0, 0));
    }

    #[test]
    fn finish_tags_behind_virtual_time_are_pruned() {
        let queue = queue();
        for at in 0..5 * PRUNE_THRESHOLD {
            for name in [Arc::from(at.to_string()), Arc::from("always")] {
                drop(queue.next(&name, 1, 0).now_or_never().expect("a turn"));
            }
        }
        assert!(lock(&queue.0.state).finish_tags.len() <= PRUNE_THRESHOLD);
    }
}
