//! Implements `Context::cleanup`, whose calls still run after the session has been cancelled or has failed.

use std::future::poll_fn;
use std::panic::Location;
use std::pin::pin;
use std::sync::Arc;

use super::Context;
use crate::instance::{Dropped, Instance, stop};

impl Context {
    /// Awaits `work`, whose calls run with all their retries although the session is stopping. Every other call then
    /// fails with [`ErrorKind::Cancelled`](crate::ErrorKind::Cancelled).
    ///
    /// ```
    /// # use rekindle_sdk::{Context, Result};
    /// # #[rekindle_sdk::step]
    /// # async fn open(door: String) -> Result { Ok(()) }
    /// # #[rekindle_sdk::step]
    /// # async fn close(door: String) -> Result { Ok(()) }
    /// # async fn role(ctx: Context, door: String) -> Result {
    /// let visit = async {
    ///     ctx.run(OPEN, door.clone()).await?;
    ///     ctx.signal("left").receive::<()>().await
    /// };
    /// let outcome = visit.await;
    /// ctx.cleanup(ctx.run(CLOSE, door)).await?;
    /// Ok(outcome?)
    /// # }
    /// ```
    ///
    /// It covers the calls that begin while `work` is polled, and not the other branches of a `join!`. Await it to its end: if
    /// `select!` or `try_join!` drops it, its remaining code cannot run, and the session lists it among its orphaned steps.
    ///
    /// After a stop, a fan-out may have 100,000 calls refused on its way to a cleanup. The role may wait between
    /// refused calls 1,000 times, plus once for each call that was open at the stop. Past either limit the SDK drops
    /// the role's future, once no cleanup is running. The compensations follow, also after a cleanup whose error the
    /// role returns; that cleanup is listed.
    #[track_caller]
    pub fn cleanup<F: IntoFuture>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        let work = work.into_future();
        let mut progress =
            Progress { instance: Arc::clone(&self.instance), location: Location::caller(), stage: Stage::Prepared };
        async move {
            progress.begin();
            let mut work = pin!(work);
            let output = poll_fn(|context| stop::as_cleanup(|| work.as_mut().poll(context))).await;
            progress.finish();
            drop(progress);
            output
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Prepared,
    Running,
    Finished,
}

struct Progress {
    instance: Arc<Instance>,
    location: &'static Location<'static>,
    stage: Stage,
}

impl Progress {
    fn begin(&mut self) {
        self.stage = Stage::Running;
        self.instance.state().stop.cleanups += 1;
    }

    fn finish(&mut self) {
        self.stage = Stage::Finished;
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        let state = &mut *self.instance.state();
        let is_stopped = state.stop.reason.is_some();
        if self.stage != Stage::Prepared {
            state.stop.cleanups -= 1;
            state.stop.is_cleaning_up |= is_stopped;
        }
        // After a stop, a refused call ends a `try_join!` before its other branches are polled.
        if self.stage == Stage::Running || (self.stage == Stage::Prepared && is_stopped) {
            state.dropped.push(Dropped::Cleanup(self.location));
        }
    }
}
