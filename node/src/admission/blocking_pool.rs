//! Runs work whose cost grows with the request: compiling protocols, computing recovery tables and digests.
//!
//! Invariants
//! * jobs run on dedicated low-priority threads, a few at a time; the rest are queued;
//! * a job without waiters does not start, and if it is already running, it stops at its next cancellation check;
//! * identical requests are coalesced: concurrent callers and retries share one result, so retries add no load.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::{Semaphore, watch};

use crate::runtime::lock;
use crate::runtime::priority::{run_low_priority, spawn_low_priority};

/// Jobs that may run at once. With several cores, one is left free for latency-sensitive work.
fn max_parallelism() -> usize {
    std::thread::available_parallelism().map_or(1, |cores| cores.get().saturating_sub(1).max(1))
}

/// Number of finished results that are cached for retries.
const CACHED_RESULTS: usize = 4;

/// Identifies a job: a hash of its whole input.
pub(crate) type Key = [u8; 32];

/// Runs jobs of one kind. Cheap to clone.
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

/// Tracks whether any caller still waits for a job. Cancellation is final, because the job may have skipped work.
pub(crate) struct Demand<T> {
    result_tx: watch::Sender<Option<T>>,
    ended: AtomicBool,
}

impl<T> Demand<T> {
    pub(crate) fn is_wanted(&self) -> bool {
        // The pool itself holds one receiver.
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
            lock(&self.pool.jobs).0.retain(|(key, _)| *key != self.key);
        }
    }
}

impl<T: Clone + Send + Sync + 'static> BlockingPool<T> {
    /// Creates a pool that shares the concurrency limit of `limiter` with other pools.
    pub(crate) fn new(limiter: &WorkLimiter) -> Self {
        BlockingPool { limiter: Arc::clone(&limiter.0), jobs: Arc::new(Mutex::new(Jobs(VecDeque::new()))) }
    }

    /// The result of `work` for the input with this key. `None` if the work panicked, or the node is stopping.
    ///
    /// Long-running work should poll [`Demand::is_wanted`], and may return any value once that is false.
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
            // The job was cancelled because its caller left, so retry. If this call's `work` has already been consumed, it panicked.
            work.as_ref()?;
        }
    }

    /// Subscribes to the job with this key. If there is none, registers it and returns both channel ends as `Err`.
    #[expect(clippy::type_complexity, reason = "the two ends of one channel")]
    fn ask(
        &self,
        key: Key,
    ) -> Result<watch::Receiver<Option<T>>, (watch::Sender<Option<T>>, watch::Receiver<Option<T>>)> {
        let mut jobs = lock(&self.jobs);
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
        // Detached: other callers may still wait for the result after the first one has left.
        spawn_low_priority(work).ok()
    }
}

impl<T> Jobs<T> {
    /// Drops the oldest results beyond the limit, and jobs that ended without a result.
    fn evict_old(&mut self) {
        let mut done = 0;
        // Jobs finish concurrently, so check each only once, and check whether it runs before reading its result.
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

    /// Runs a one-off job, without coalescing or caching.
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
    fn work_may_finish_while_old_results_are_evicted() {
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
    async fn identical_requests_run_once() {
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
    async fn a_retry_joins_the_job_that_it_abandoned() {
        let pool = BlockingPool::new(&one_at_a_time());
        let (let_go, held) = mpsc::channel::<()>();
        let first = pool.result([1; 32], move |_| held.recv().is_ok());
        assert!(first.now_or_never().is_none(), "it is under way, and its caller has gone");
        let second = pool.result([1; 32], |_| unreachable!("the job is in flight"));
        let_go.send(()).expect("somebody works");
        assert_eq!(second.await, Some(true));
    }

    #[tokio::test]
    async fn a_job_without_waiters_is_cancelled_and_later_rerun() {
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
        // A request that arrived before the cancellation would keep the job running.
        assert_eq!(result_rx.recv(), Ok("given up"));
        assert_eq!(pool.result([1; 32], |_| 2).await, Some(2), "what it left is no result");
    }

    #[tokio::test]
    async fn a_job_without_waiters_does_not_start() {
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
    async fn a_waiter_takes_over_from_a_caller_that_leaves() {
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
