//! Stops the code of a step's attempt when the agent's permission (its *grant*) ends, before another worker may take over. It releases the
//! grant and the step's slot once all tasks and threads of the attempt have ended.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::grant::Grant;
use super::places::Place;
use crate::error::Result;

tokio::task_local! {
    static CURRENT: Arc<Running>;
}

/// Each task and thread of the attempt holds a reference. Dropping the last one releases the grant and the place.
pub(crate) struct Running {
    pub(crate) grant: Arc<Grant>,
    pub(super) place: Option<Place>,
    pub(super) is_draining: watch::Receiver<bool>,
}

impl Running {
    /// Drops `code` before another worker may take over.
    pub(crate) async fn fence<T>(self: Arc<Self>, code: impl Future<Output = Result<T>>) -> Result<T> {
        let mut code = pin!(CURRENT.scope(Arc::clone(&self), code));
        let mut expired = pin!(self.grant.expired());
        poll_fn(|context| {
            // After a freeze, the code may be woken before the timer has fired.
            if self.is_cancelled() || expired.as_mut().poll(context).is_ready() {
                self.grant.interrupt();
                return Poll::Ready(Err("the worker has interrupted the step".into()));
            }
            code.as_mut().poll(context)
        })
        .await
    }

    /// Whether the grant has ended. Code that learns this may stop early, so its result is discarded.
    pub(crate) fn is_cancelled(&self) -> bool {
        let has_ended = self.grant.time_left().is_zero();
        if has_ended {
            self.grant.interrupt();
        }
        has_ended
    }

    /// Counts the attempt's failure as an interruption if the worker begins to shut down within this time, or has begun.
    pub(crate) async fn blame_shutdown(&self, delay: Duration) {
        let mut is_draining = self.is_draining.clone();
        let _ = timeout(delay, is_draining.wait_for(|is_draining| *is_draining)).await;
        if self.grant.is_reclaimable && *is_draining.borrow() {
            self.grant.interrupt();
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.grant.release();
    }
}

/// Frees the place of the calling step, if any, while it waits for a session whose steps may need it.
pub(crate) async fn without_place<T>(wait: impl Future<Output = T>) -> T {
    let running = CURRENT.try_get().ok();
    let _absence = running.as_ref().and_then(|running| running.place.as_ref()).map(Place::vacate);
    wait.await
}
