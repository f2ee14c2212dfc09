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

use crate::runtime::priority::{run_low_priority, spawn_low_priority};

/// Jobs that may run at once. With several cores, one is left free for latency-sensitive work.
fn max_parallelism() -> usize {
    std::thread::available_parallelism().map_or(1, |cores| cores.get().saturating_sub(1).max(1))
}

/// Results that are kept for whoever asks again.
const CACHED_RESULTS: usize = 4;

/// What was asked for: a hash of all of the input.
pub(crate) type Key = [u8; 32];

/// Does work of one kind. Cheap to clone.
pub(crate) struct BlockingPool<T> {
    limiter: Arc<Semaphore>,
    jobs: Arc<Mutex<Jobs<T>>>,
}

impl<T> Clone for BlockingPool<T> {
    fn clone(&self) -> Self {
        BlockingPool { limiter: Arc::clone(&self.limiter), jobs: Arc::clone(&self.jobs) }
    }
}

/// Jobs that are waiting, running or recently finished, in request order.
struct Jobs<T>(VecDeque<(Key, watch::Receiver<Option<T>>)>);

/// Whether anybody waits for what is being worked on. Once nobody did, nobody does: what was left out is missing.
pub(crate) struct Demand<T> {
    result_tx: watch::Sender<Option<T>>,
    ended: AtomicBool,
}

impl<T> Demand<T> {
    pub(crate) fn is_wanted(&self) -> bool {
        // The workshop itself holds one end.
        if self.result_tx.receiver_count() <= 1 {
            self.ended.store(true, Ordering::Relaxed);
        }
        !self.ended.load(Ordering::Relaxed)
    }
}

/// Removes a job that never started, because the caller that was to start it was cancelled.
struct PendingJob<'a, T: Clone> {
    pool: &'a BlockingPool<T>,
    key: Key,
    begun: bool,
}

impl<T: Clone> Drop for PendingJob<'_, T> {
    fn drop(&mut self) {
        if !self.begun {
            self.pool.jobs().0.retain(|(key, _)| *key != self.key);
        }
    }
}

impl<T: Clone + Send + Sync + 'static> BlockingPool<T> {
    /// One that shares its room with others.
    pub(crate) fn new(limiter: &WorkLimiter) -> Self {
        BlockingPool { limiter: Arc::clone(&limiter.0), jobs: Arc::new(Mutex::new(Jobs(VecDeque::new()))) }
    }

    /// The result of `work` for the input with this key. `None` if the work panicked, or the node is stopping.
    ///
    /// Work that takes long asks now and then whether the demand lasts, and may end with anything once it does not.
    pub(crate) async fn result(&self, key: Key, work: impl FnOnce(&Arc<Demand<T>>) -> T + Send + 'static) -> Option<T> {
        let mut work = Some(work);
        loop {
            let (result_tx, mut result_rx) = match self.ask(key) {
                Ok(result_rx) => (None, result_rx),
                Err((result_tx, result_rx)) => (Some(result_tx), result_rx),
            };
            if let Some(result_tx) = result_tx {
                let work = work.take()?;
                self.begin(key, result_tx, work).await?;
            }
            if let Ok(done) = result_rx.wait_for(Option::is_some).await {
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
        let mut jobs = self.jobs();
        jobs.evict_old();
        if let Some((_, result_rx)) = jobs.0.iter().find(|(of, _)| *of == key) {
            return Ok(result_rx.clone());
        }
        let (result_tx, result_rx) = watch::channel(None);
        jobs.0.push_back((key, result_rx.clone()));
        Err((result_tx, result_rx))
    }

    async fn begin(
        &self,
        key: Key,
        result_tx: watch::Sender<Option<T>>,
        work: impl FnOnce(&Arc<Demand<T>>) -> T + Send + 'static,
    ) -> Option<()> {
        let mut pending = PendingJob { pool: self, key, begun: false };
        let limiter = Arc::clone(&self.limiter).acquire_owned().await.ok()?;
        pending.begun = true;
        let work = move || {
            let _permit = limiter;
            let demand = Arc::new(Demand { result_tx, ended: AtomicBool::new(false) });
            let done = work(&demand);
            if !demand.ended.load(Ordering::Relaxed) {
                demand.result_tx.send_replace(Some(done));
            }
        };
        // Not waited for here: others may wait for it when whoever asked first has gone.
        spawn_low_priority(work).ok()
    }
}

impl<T: Clone> BlockingPool<T> {
    fn jobs(&self) -> MutexGuard<'_, Jobs<T>> {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Jobs<T> {
    /// Drops the oldest results past the limit, and what ended without one.
    fn evict_old(&mut self) {
        let mut done = 0;
        // Work ends on other threads meanwhile, so each is looked at once, and first whether it still runs.
        let stays = |(_, result_rx): &(Key, watch::Receiver<Option<T>>)| {
            let (runs, is_done) = (result_rx.has_changed().is_ok(), result_rx.borrow().is_some());
            done += usize::from(is_done);
            if is_done { done <= CACHED_RESULTS } else { runs }
        };
        self.0 = self.0.drain(..).rev().filter(stays).collect();
        self.0.make_contiguous().reverse();
    }
}

/// Limits how many jobs run at once, across all pools that share it. Cheap to clone.
#[derive(Clone)]
pub(crate) struct WorkLimiter(Arc<Semaphore>);

impl WorkLimiter {
    pub(crate) fn new() -> Self {
        WorkLimiter(Arc::new(Semaphore::new(max_parallelism())))
    }

    /// Does something that nobody else will ask for in the same words.
    pub(crate) async fn work<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let limiter = Arc::clone(&self.0).acquire_owned().await.ok()?;
        let work = move || {
            let _permit = limiter;
            work()
        };
        run_low_priority(work).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::mpsc;

    use futures::FutureExt;
    use futures::future::join_all;

    use super::*;

    fn one_at_a_time() -> WorkLimiter {
        WorkLimiter(Arc::new(Semaphore::new(1)))
    }

    #[test]
    fn work_may_end_while_old_results_are_forgotten() {
        let (result_tx, result_rx): (Vec<_>, Vec<_>) = (0..100_000).map(|_| watch::channel(None)).unzip();
        let mut jobs = Jobs(result_rx.into_iter().map(|result_rx| ([0; 32], result_rx)).collect());
        let work = std::thread::spawn(move || {
            for result_tx in result_tx {
                result_tx.send_replace(Some(()));
            }
        });
        while !work.is_finished() {
            jobs.evict_old();
        }
        jobs.evict_old();
        assert_eq!(jobs.0.len(), CACHED_RESULTS);
    }

    #[tokio::test]
    async fn the_same_input_is_worked_on_once() {
        let (pool, runs) = (BlockingPool::new(&one_at_a_time()), Arc::new(AtomicUsize::new(0)));
        let ask = |key: u8| {
            let runs = Arc::clone(&runs);
            pool.result([key; 32], move |_| {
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
        let pool = BlockingPool::new(&one_at_a_time());
        let (let_go, held) = mpsc::channel::<()>();
        let first = pool.result([1; 32], move |_| held.recv().is_ok());
        assert!(first.now_or_never().is_none(), "it is under way, and its caller has gone");
        let second = pool.result([1; 32], |_| unreachable!("the job is in flight"));
        let_go.send(()).expect("somebody works");
        assert_eq!(second.await, Some(true));
    }

    #[tokio::test]
    async fn what_nobody_waits_for_any_more_ends_and_is_done_anew() {
        let pool = BlockingPool::new(&one_at_a_time());
        let (result_tx, result_rx) = mpsc::channel();
        let work = move |demand: &Arc<Demand<u8>>| {
            result_tx.send("begun").expect("the test waits");
            while demand.is_wanted() {
                std::thread::yield_now();
            }
            result_tx.send("given up").expect("the test waits");
            1
        };
        let mut first = Box::pin(pool.result([1; 32], work));
        assert!(futures::poll!(first.as_mut()).is_pending());
        assert_eq!(result_rx.recv(), Ok("begun"));
        drop(first);
        // Whoever asks before that keeps the work going.
        assert_eq!(result_rx.recv(), Ok("given up"));
        assert_eq!(pool.result([1; 32], |_| 2).await, Some(2), "what it left is no result");
    }

    #[tokio::test]
    async fn what_nobody_waits_for_is_not_begun() {
        let pool = BlockingPool::new(&one_at_a_time());
        let (let_go, held) = mpsc::channel::<()>();
        let first = pool.result([1; 32], move |_| held.recv().is_ok());
        assert!(first.now_or_never().is_none());
        let given_up = pool.result([2; 32], |_| unreachable!("no caller waits for the job"));
        assert!(given_up.now_or_never().is_none());
        let again = pool.result([2; 32], |_| false);
        let_go.send(()).expect("somebody works");
        assert_eq!(again.await, Some(false), "whoever asks later does it");
    }

    #[tokio::test]
    async fn one_that_waits_takes_over_from_one_that_goes() {
        let pool = BlockingPool::new(&one_at_a_time());
        let (let_go, held) = mpsc::channel::<()>();
        assert!(pool.result([1; 32], move |_| held.recv().is_ok()).now_or_never().is_none());
        let mut goes = Box::pin(pool.result([2; 32], |_| unreachable!("it goes")));
        assert!(futures::poll!(goes.as_mut()).is_pending());
        let mut waits = Box::pin(pool.result([2; 32], |_| true));
        assert!(futures::poll!(waits.as_mut()).is_pending());
        drop(goes);
        let_go.send(()).expect("somebody works");
        assert_eq!(waits.await, Some(true));
    }
}
