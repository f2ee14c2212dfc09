//! Whose commands go to the log next, when more come than it takes in.
//!
//! The log is one line for everybody: what is in it cannot be overtaken. So only so much is let in at a time, and the rest waits
//! outside, where each caller (a token, else a connection; an agent) has a line of its own, and the one that has had least
//! goes next. Whoever asks for little waits for what is under way, and neither for a thousand requests nor for the large ones of
//! others. This is start-time fair queueing (Goyal, Vin, Cheng 1996).
//!
//! Whoever waits is let in together with others, once half of what was under way is done: what comes together costs little more
//! than one command, since it is written, sent and synced in one go.
//!
//! Invariants
//! * no more than the window is under way, but for the last group that was let in, which may be of any size;
//! * callers that wait get the same share, counted by commands and bytes, and the commands of one caller keep their order;
//! * who goes away, before its turn or before its answer, leaves nothing behind.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot;

/// So many bytes count as much as another command.
const BYTES: usize = 512;
/// Commands under way at a time between nodes that are next to each other: with fewer the log would be idle now and then, with
/// more others wait longer.
const WINDOW: u64 = 96;
/// For each millisecond that the way to another node and back takes, so many more.
const PER_MS: u64 = 40;
/// Callers that are remembered without a look at whether that matters.
const PRUNE_THRESHOLD: usize = 1 << 10;

/// Lets callers in. Clones share it.
#[derive(Clone)]
pub(crate) struct FairQueue(Arc<Shared>);

struct Shared {
    window: AtomicU64,
    lines: Mutex<Lines>,
}

#[derive(Default)]
struct Lines {
    under_way: u64,
    /// The window was full, and half of it is not done yet.
    full: bool,
    /// What whoever was let in last had had before. Who comes anew begins here: nobody saves anything up.
    now: u64,
    /// What callers have had, where it is more than that.
    had: HashMap<Arc<str>, u64>,
    /// With how many of them it is looked who can be forgotten.
    many: usize,
    /// By what their callers had had before them, then by when they came.
    waiting: BTreeMap<(u64, u64), Waiting>,
    came: u64,
}

struct Waiting {
    caller: Arc<str>,
    weight: u64,
    tell: oneshot::Sender<Turn>,
}

/// Some commands of one caller that may go to the log. They are under way until it is dropped.
pub(crate) struct Turn {
    turns: FairQueue,
    weight: u64,
}

impl FairQueue {
    /// For nodes that are next to each other, as far as is known.
    pub(crate) fn new() -> Self {
        FairQueue(Arc::new(Shared { window: AtomicU64::new(WINDOW), lines: Mutex::default() }))
    }

    /// The way to a majority and back takes so long.
    pub(crate) fn fit(&self, round_trip: Duration) {
        let more = u64::try_from(round_trip.as_millis()).unwrap_or(u64::MAX).saturating_mul(PER_MS);
        self.0.window.store(WINDOW.saturating_add(more), Ordering::Relaxed);
    }

    /// Requests that wait for their turn.
    pub(crate) fn waiting(&self) -> usize {
        self.lines().waiting.len()
    }

    fn window(&self) -> u64 {
        self.0.window.load(Ordering::Relaxed)
    }

    /// Returns when so many commands of this caller, of so many bytes together, may go to the log.
    pub(crate) async fn next(&self, caller: &Arc<str>, commands: usize, bytes: usize) -> Turn {
        let weight = u64::try_from(commands + bytes / BYTES).unwrap_or(u64::MAX);
        let told = {
            let mut lines = self.lines();
            let place = lines.enter(caller, weight);
            if lines.has_room(self.window()) && lines.waiting.is_empty() {
                lines.let_in(place, weight);
                return self.turn(weight);
            }
            let (tell, told) = oneshot::channel();
            lines.waiting.insert(place, Waiting { caller: Arc::clone(caller), weight, tell });
            told
        };
        match told.await {
            Ok(turn) => turn,
            // Invariant: who waits is taken out of the line only to be told, or once it has gone.
            Err(_) => unreachable!("a waiter was dropped from the admission queue"),
        }
    }

    fn turn(&self, weight: u64) -> Turn {
        Turn { turns: self.clone(), weight }
    }

    /// Tells whose turn it is now.
    fn go_on(&self) {
        loop {
            let next = self.lines().next(self.window());
            let Some(Waiting { weight, tell, .. }) = next else { return };
            // Whoever went away this very moment gives its turn back by dropping it.
            drop(tell.send(self.turn(weight)));
        }
    }

    fn lines(&self) -> MutexGuard<'_, Lines> {
        self.0.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Lines {
    /// The place in the line of somebody's next commands.
    fn enter(&mut self, caller: &Arc<str>, weight: u64) -> (u64, u64) {
        if self.had.len() >= self.many.max(PRUNE_THRESHOLD) {
            self.had.retain(|_, had| *had > self.now);
            self.many = self.had.len() * 2;
        }
        let had = self.had.entry(Arc::clone(caller)).or_default();
        let start = self.now.max(*had);
        *had = start + weight;
        self.came += 1;
        (start, self.came)
    }

    fn has_room(&mut self, window: u64) -> bool {
        self.full = if self.full { self.under_way > window / 2 } else { self.under_way >= window };
        !self.full
    }

    fn let_in(&mut self, (start, _): (u64, u64), weight: u64) {
        self.now = self.now.max(start);
        self.under_way += weight;
    }

    /// Takes the next one out of the line, if there is room for it.
    fn next(&mut self, window: u64) -> Option<Waiting> {
        while self.has_room(window) {
            let (place, next) = self.waiting.pop_first()?;
            if !next.tell.is_closed() {
                self.let_in(place, next.weight);
                return Some(next);
            }
            // It has had nothing.
            if let Some(had) = self.had.get_mut(&next.caller) {
                *had = had.saturating_sub(next.weight);
            }
        }
        None
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.turns.lines().under_way -= self.weight;
        self.turns.go_on();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use futures::FutureExt;
    use futures::future::BoxFuture;

    use super::*;

    type Asked = (&'static str, BoxFuture<'static, Turn>);

    /// Lets four commands in at a time.
    fn turns() -> FairQueue {
        let turns = FairQueue::new();
        turns.0.window.store(4, Ordering::Relaxed);
        turns
    }

    /// Asks for a turn, and looks once whether it is there.
    fn ask(turns: &FairQueue, caller: &'static str, bytes: usize) -> Asked {
        let (turns, name) = (turns.clone(), Arc::from(caller));
        let mut turn = async move { turns.next(&name, 1, bytes).await }.boxed();
        let turn = match turn.as_mut().now_or_never() {
            Some(turn) => std::future::ready(turn).boxed(),
            None => turn,
        };
        (caller, turn)
    }

    /// Ends the turns one by one, the oldest first. Who got them, in order.
    fn order(mut asked: Vec<Asked>) -> Vec<&'static str> {
        let (mut order, mut under_way) = (Vec::new(), VecDeque::new());
        loop {
            asked.retain_mut(|(caller, turn)| match turn.now_or_never() {
                Some(turn) => {
                    order.push(*caller);
                    under_way.push_back(turn);
                    false
                }
                None => true,
            });
            if under_way.pop_front().is_none() {
                assert!(asked.is_empty(), "somebody waits for ever");
                return order;
            }
        }
    }

    #[test]
    fn one_request_does_not_wait_for_a_thousand_of_somebody_else() {
        let turns = turns();
        let mut asked: Vec<Asked> = (0..1_000).map(|_| ask(&turns, "many", 0)).collect();
        asked.push(ask(&turns, "one", 0));
        let at = order(asked).iter().position(|caller| *caller == "one");
        assert!(at.is_some_and(|at| at <= 5), "it came after {at:?} others");
    }

    #[test]
    fn small_commands_do_not_wait_for_large_ones() {
        let turns = turns();
        let mut asked: Vec<Asked> = (0..10).map(|_| ask(&turns, "large", 100 * BYTES)).collect();
        asked.extend((0..50).map(|_| ask(&turns, "small", 0)));
        let order = order(asked);
        assert_eq!(order.iter().rposition(|caller| *caller == "small"), Some(50), "{order:?}");
    }

    #[test]
    fn callers_take_turns_and_nobody_saves_any_up() {
        let turns = turns();
        assert_eq!(order((0..40).map(|_| ask(&turns, "a", 0)).collect()).len(), 40);
        let order = order((0..40).map(|at| ask(&turns, if at < 20 { "a" } else { "b" }, 0)).collect());
        let of_a = order[..20].iter().filter(|caller| **caller == "a").count();
        assert!((8..=14).contains(&of_a), "{order:?}");
    }

    #[test]
    fn who_goes_away_leaves_nothing_behind() {
        let turns = turns();
        let held: Vec<Asked> = (0..4).map(|_| ask(&turns, "a", 0)).collect();
        let gone: Vec<Asked> = (0..4).map(|_| ask(&turns, "b", 0)).collect();
        let (_, last) = ask(&turns, "c", 0);
        drop(gone);
        drop(held);
        assert!(last.now_or_never().is_some(), "nobody is before it");
        let lines = turns.lines();
        assert_eq!((lines.under_way, lines.waiting.len()), (0, 0));
    }

    #[test]
    fn callers_are_forgotten_that_had_no_more_than_others() {
        let turns = turns();
        for at in 0..5 * PRUNE_THRESHOLD {
            for name in [Arc::from(at.to_string()), Arc::from("always")] {
                drop(turns.next(&name, 1, 0).now_or_never().expect("a turn"));
            }
        }
        assert!(turns.lines().had.len() <= PRUNE_THRESHOLD);
    }
}
