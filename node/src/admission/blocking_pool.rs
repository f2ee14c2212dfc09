//! Work that takes longer the more a client asks for: compiling protocols, computing recovery tables, digests.
//!
//! Invariants
//! * it runs on threads of its own that come after all others, a few at a time; the rest waits;
//! * what nobody waits for any more is not begun, and if it was, it ends where its next part would begin;
//! * the same input is worked on once: whoever asks meanwhile, or asks again before it has ended, gets that result, so that
//!   retries do not add up.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{Semaphore, watch};

use crate::runtime::priority::{begin_last, last};

/// Under way at the same time. One is left out, if there are several, for what must not wait.
fn width() -> usize {
    std::thread::available_parallelism().map_or(1, |cores| cores.get().saturating_sub(1).max(1))
}

/// Results that are kept for whoever asks again.
const CACHED_RESULTS: usize = 4;

/// What was asked for: a hash of all of the input.
pub(crate) type Key = [u8; 32];

/// Does work of one kind. Cheap to clone.
pub(crate) struct BlockingPool<T> {
    room: Arc<Semaphore>,
    known: Arc<Mutex<Known<T>>>,
}

impl<T> Clone for BlockingPool<T> {
    fn clone(&self) -> Self {
        BlockingPool { room: Arc::clone(&self.room), known: Arc::clone(&self.known) }
    }
}

/// What is waiting, under way, or done lately; in the order in which it was asked for.
struct Known<T>(VecDeque<(Key, watch::Receiver<Option<T>>)>);

/// Whether anybody waits for what is being worked on. Once nobody did, nobody does: what was left out is missing.
pub(crate) struct Demand<T> {
    tell: watch::Sender<Option<T>>,
    ended: AtomicBool,
}

impl<T> Demand<T> {
    pub(crate) fn lasts(&self) -> bool {
        // The workshop itself holds one end.
        if self.tell.receiver_count() <= 1 {
            self.ended.store(true, Ordering::Relaxed);
        }
        !self.ended.load(Ordering::Relaxed)
    }
}

/// Forgets work that was never begun, because whoever was to begin it has gone.
struct Intention<'a, T: Clone> {
    workshop: &'a BlockingPool<T>,
    key: Key,
    begun: bool,
}

impl<T: Clone> Drop for Intention<'_, T> {
    fn drop(&mut self) {
        if !self.begun {
            self.workshop.known().0.retain(|(key, _)| *key != self.key);
        }
    }
}

impl<T: Clone + Send + Sync + 'static> BlockingPool<T> {
    /// One that shares its room with others.
    pub(crate) fn new(room: &Room) -> Self {
        BlockingPool { room: Arc::clone(&room.0), known: Arc::new(Mutex::new(Known(VecDeque::new()))) }
    }

    /// The result of `work` for the input with this key. `None` if the work panicked, or the node is stopping.
    ///
    /// Work that takes long asks now and then whether the demand lasts, and may end with anything once it does not.
    pub(crate) async fn result(&self, key: Key, work: impl FnOnce(&Arc<Demand<T>>) -> T + Send + 'static) -> Option<T> {
        let mut work = Some(work);
        loop {
            let (tell, mut told) = match self.ask(key) {
                Ok(told) => (None, told),
                Err((tell, told)) => (Some(tell), told),
            };
            if let Some(tell) = tell {
                let work = work.take()?;
                self.begin(key, tell, work).await?;
            }
            if let Ok(done) = told.wait_for(Option::is_some).await {
                return done.clone();
            }
            // Whoever was to do it has gone, so that it was not begun or not ended; or it panicked, and so would this one.
            work.as_ref()?;
        }
    }

    /// Where the result will be; or where to put it, for the first who asks.
    #[expect(clippy::type_complexity, reason = "the two ends of one channel")]
    fn ask(
        &self,
        key: Key,
    ) -> Result<watch::Receiver<Option<T>>, (watch::Sender<Option<T>>, watch::Receiver<Option<T>>)> {
        let mut known = self.known();
        known.forget_old();
        if let Some((_, told)) = known.0.iter().find(|(of, _)| *of == key) {
            return Ok(told.clone());
        }
        let (tell, told) = watch::channel(None);
        known.0.push_back((key, told.clone()));
        Err((tell, told))
    }

    async fn begin(
        &self,
        key: Key,
        tell: watch::Sender<Option<T>>,
        work: impl FnOnce(&Arc<Demand<T>>) -> T + Send + 'static,
    ) -> Option<()> {
        let mut intention = Intention { workshop: self, key, begun: false };
        let room = Arc::clone(&self.room).acquire_owned().await.ok()?;
        intention.begun = true;
        let work = move || {
            let _room = room;
            let demand = Arc::new(Demand { tell, ended: AtomicBool::new(false) });
            let done = work(&demand);
            if !demand.ended.load(Ordering::Relaxed) {
                demand.tell.send_replace(Some(done));
            }
        };
        // Not waited for here: others may wait for it when whoever asked first has gone.
        begin_last(work).ok()
    }
}

impl<T: Clone> BlockingPool<T> {
    fn known(&self) -> MutexGuard<'_, Known<T>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Known<T> {
    /// Drops the oldest results past the limit, and what ended without one.
    fn forget_old(&mut self) {
        let mut done = 0;
        // Work ends on other threads meanwhile, so each is looked at once, and first whether it still runs.
        let stays = |(_, told): &(Key, watch::Receiver<Option<T>>)| {
            let (runs, is_done) = (told.has_changed().is_ok(), told.borrow().is_some());
            done += usize::from(is_done);
            if is_done { done <= CACHED_RESULTS } else { runs }
        };
        self.0 = self.0.drain(..).rev().filter(stays).collect();
        self.0.make_contiguous().reverse();
    }
}

/// How much work of all kinds is under way. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Room(Arc<Semaphore>);

impl Room {
    pub(crate) fn new() -> Self {
        Room(Arc::new(Semaphore::new(width())))
    }

    /// Does something that nobody else will ask for in the same words.
    pub(crate) async fn work<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let room = Arc::clone(&self.0).acquire_owned().await.ok()?;
        let work = move || {
            let _room = room;
            work()
        };
        last(work).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::mpsc;

    use futures::FutureExt;
    use futures::future::join_all;

    use super::*;

    fn one_at_a_time() -> Room {
        Room(Arc::new(Semaphore::new(1)))
    }

    #[test]
    fn work_may_end_while_old_results_are_forgotten() {
        let (tell, told): (Vec<_>, Vec<_>) = (0..100_000).map(|_| watch::channel(None)).unzip();
        let mut known = Known(told.into_iter().map(|told| ([0; 32], told)).collect());
        let work = std::thread::spawn(move || {
            for tell in tell {
                tell.send_replace(Some(()));
            }
        });
        while !work.is_finished() {
            known.forget_old();
        }
        known.forget_old();
        assert_eq!(known.0.len(), CACHED_RESULTS);
    }

    #[tokio::test]
    async fn the_same_input_is_worked_on_once() {
        let (workshop, runs) = (BlockingPool::new(&one_at_a_time()), Arc::new(AtomicUsize::new(0)));
        let ask = |key: u8| {
            let runs = Arc::clone(&runs);
            workshop.result([key; 32], move |_| {
                runs.fetch_add(1, Ordering::Relaxed);
                key
            })
        };
        assert_eq!(join_all((0..6).map(|_| ask(1))).await, [Some(1); 6]);
        assert_eq!(ask(1).await, Some(1), "and it is kept");
        assert_eq!(runs.load(Ordering::Relaxed), 1);
        assert_eq!(join_all((2..9).map(ask)).await, (2..9).map(Some).collect::<Vec<_>>());
        assert_eq!(ask(1).await, Some(1), "but not for ever");
        assert_eq!(runs.load(Ordering::Relaxed), 9);
    }

    #[tokio::test]
    async fn who_asks_again_finds_the_work_that_it_gave_up() {
        let workshop = BlockingPool::new(&one_at_a_time());
        let (let_go, held) = mpsc::channel::<()>();
        let first = workshop.result([1; 32], move |_| held.recv().is_ok());
        assert!(first.now_or_never().is_none(), "it is under way, and its caller has gone");
        let second = workshop.result([1; 32], |_| unreachable!("it is under way"));
        let_go.send(()).expect("somebody works");
        assert_eq!(second.await, Some(true));
    }

    #[tokio::test]
    async fn what_nobody_waits_for_any_more_ends_and_is_done_anew() {
        let workshop = BlockingPool::new(&one_at_a_time());
        let (tell, told) = mpsc::channel();
        let work = move |demand: &Arc<Demand<u8>>| {
            tell.send("begun").expect("the test waits");
            while demand.lasts() {
                std::thread::yield_now();
            }
            tell.send("given up").expect("the test waits");
            1
        };
        let mut first = Box::pin(workshop.result([1; 32], work));
        assert!(futures::poll!(first.as_mut()).is_pending());
        assert_eq!(told.recv(), Ok("begun"));
        drop(first);
        // Whoever asks before that keeps the work going.
        assert_eq!(told.recv(), Ok("given up"));
        assert_eq!(workshop.result([1; 32], |_| 2).await, Some(2), "what it left is no result");
    }

    #[tokio::test]
    async fn what_nobody_waits_for_is_not_begun() {
        let workshop = BlockingPool::new(&one_at_a_time());
        let (let_go, held) = mpsc::channel::<()>();
        let first = workshop.result([1; 32], move |_| held.recv().is_ok());
        assert!(first.now_or_never().is_none());
        let given_up = workshop.result([2; 32], |_| unreachable!("nobody waits for it"));
        assert!(given_up.now_or_never().is_none());
        let again = workshop.result([2; 32], |_| false);
        let_go.send(()).expect("somebody works");
        assert_eq!(again.await, Some(false), "whoever asks later does it");
    }

    #[tokio::test]
    async fn one_that_waits_takes_over_from_one_that_goes() {
        let workshop = BlockingPool::new(&one_at_a_time());
        let (let_go, held) = mpsc::channel::<()>();
        assert!(workshop.result([1; 32], move |_| held.recv().is_ok()).now_or_never().is_none());
        let mut goes = Box::pin(workshop.result([2; 32], |_| unreachable!("it goes")));
        assert!(futures::poll!(goes.as_mut()).is_pending());
        let mut waits = Box::pin(workshop.result([2; 32], |_| true));
        assert!(futures::poll!(waits.as_mut()).is_pending());
        drop(goes);
        let_go.send(()).expect("somebody works");
        assert_eq!(waits.await, Some(true));
    }
}
