//! Gets a retry around a timeout past an attempt that hangs.
//!
//! A hung call looks like a slow one, so it is never cut short. Its code runs again beside it, as a *spare*, and the first success counts.
//! The agent sees one attempt.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{Fuse, FusedFuture};
use tokio::time::{Instant, sleep, timeout};

use super::{Attempt, Miss};
use crate::error::summary;
use crate::instance::plan::Options;
use crate::payload::Payload;

tokio::task_local! {
    static IN_SPARE: ();
}

/// Whether a spare is being polled.
pub(crate) fn is_in_spare() -> bool {
    IN_SPARE.try_with(|()| ()).is_ok()
}

impl Attempt {
    /// Calls the step's function. Each spare replaces the last after twice as long, so that a slow one ends too.
    pub(super) async fn call_with_spares(self: &Arc<Self>) -> Result<Payload, Miss> {
        let mut first = pin!(self.call(&self.plan.action, false));
        let Some(grace) = first_delay(&self.plan.options) else { return first.await };
        let began = Instant::now();
        let mut delay = grace;
        let mut due = pin!(self.await_overdue_retry(delay));
        let mut spare = Fuse::terminated();
        let returned = loop {
            tokio::select! {
                biased;
                returned = &mut first => break returned,
                Some(result) = &mut spare => return Ok(result),
                () = &mut due => {
                    spare = self.call_spare().boxed().fuse();
                    delay = delay.saturating_mul(2);
                    due.set(self.await_overdue_retry(delay));
                }
            }
        };
        match returned {
            // The role must not act on a failure while a spare may yet take effect.
            Err(miss) if !spare.is_terminated() => {
                timeout(began.elapsed().saturating_add(grace), spare).await.ok().flatten().ok_or(miss)
            }
            returned => returned,
        }
    }

    /// Returns at least `delay` after a retry has joined the attempt, and while one waits for it.
    async fn await_overdue_retry(&self, delay: Duration) {
        self.await_retry().await;
        sleep(delay).await;
        self.await_retry().await;
    }

    async fn await_retry(&self) {
        if self.is_joined.clone().wait_for(|is_joined| *is_joined).await.is_err() {
            pending::<()>().await;
        }
    }

    /// An error is only logged, because a provider may refuse a key whose first request is still in progress.
    async fn call_spare(self: &Arc<Self>) -> Option<Payload> {
        self.warn("has not answered although the role retries it, so it runs again beside that attempt");
        let error = match IN_SPARE.scope((), self.call(&self.plan.action, false)).await {
            Ok(result) => return Some(result),
            Err(Miss::Error(error)) => summary(&*error),
            Err(Miss::Unsaved(error)) => summary(&error),
            Err(Miss::Timeout { .. }) => return None,
        };
        self.warn(&format!("still waits for its attempt; a second run failed: {error}"));
        None
    }
}

/// `None` if the step must not run twice at once, or has a time limit of its own that would end a hung attempt.
fn first_delay(options: &Options) -> Option<Duration> {
    let may_overlap = options.idempotent && options.limit.is_none();
    let may_hang = options.timeout.is_none() && options.heartbeat_timeout.is_none();
    options.grace().filter(|_| may_overlap && may_hang).map(|grace| grace.max(Duration::from_millis(1)))
}
