//! Handles a role that retries a step which may hang: the retry waits for the first attempt or, with `hedge`, runs
//! beside it.
//!
//! A hung call looks like a slow one, so it is never cut short. With [`Step::hedge`](crate::Step::hedge), a hedged attempt runs the same
//! code concurrently, and the first success counts. The agent sees one attempt. Any other step gets a warning.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{Fuse, FusedFuture};
use tokio::time::{Instant, sleep, timeout};

use super::{Attempt, Miss};
use crate::error::summary;
use crate::instance::plan::{CANCEL_GRACE, Options};
use crate::payload::Payload;

tokio::task_local! {
    static IN_HEDGE: ();
}

/// Whether a hedged attempt is being polled.
pub(crate) fn is_in_hedge() -> bool {
    IN_HEDGE.try_with(|()| ()).is_ok()
}

impl Attempt {
    /// Calls the step's function. Each hedged attempt replaces the last after twice as long, so that a slow one ends too.
    pub(super) async fn call_with_hedging(self: &Arc<Self>) -> Result<Payload, Miss> {
        let mut first = pin!(self.call(&self.plan.action, false));
        let options = &self.plan.options;
        if has_timeout(options) {
            return first.await;
        }
        let grace = options.cancel_grace.unwrap_or(CANCEL_GRACE).max(Duration::from_millis(1));
        if !options.hedge {
            tokio::select! {
                biased;
                returned = &mut first => return returned,
                () = self.await_overdue_retry(grace) => self.warn_of_overdue_retry(),
            }
            return first.await;
        }
        let began = Instant::now();
        let mut delay = grace;
        let mut due = pin!(self.await_overdue_retry(delay));
        let mut hedge = Fuse::terminated();
        let returned = loop {
            tokio::select! {
                biased;
                returned = &mut first => break returned,
                Some(result) = &mut hedge => return Ok(result),
                () = &mut due => {
                    hedge = self.call_hedge().boxed().fuse();
                    delay = delay.saturating_mul(2);
                    due.set(self.await_overdue_retry(delay));
                }
            }
        };
        match returned {
            // The role must not act on a failure while a hedged attempt may yet take effect.
            Err(miss) if !hedge.is_terminated() => {
                timeout(began.elapsed().saturating_add(grace), hedge).await.ok().flatten().ok_or(miss)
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

    fn warn_of_overdue_retry(&self) {
        if !self.has_overdue_retry.swap(true, Ordering::Relaxed) {
            let may_hedge = obstacle(&self.plan.options, false).is_none();
            let hedging = if may_hedge { ", or `hedge` if its code can run twice at once" } else { "" };
            self.warn(&format!(
                "has kept a retry waiting for longer than `cancel_grace`, because its earlier attempt still runs; if that \
                 can hang, give the step a `timeout`{hedging}"
            ));
        }
    }

    /// An error is only logged, because a provider may refuse a key whose first request is still in progress.
    async fn call_hedge(self: &Arc<Self>) -> Option<Payload> {
        self.warn("has not answered although the role retries it, so a hedged attempt starts");
        let error = match IN_HEDGE.scope((), self.call(&self.plan.action, false)).await {
            Ok(result) => return Some(result),
            Err(Miss::Error(error)) => summary(&*error),
            Err(Miss::Unsaved(error)) => summary(&error),
            Err(Miss::Timeout { .. }) => return None,
        };
        self.warn(&format!("still waits for its attempt; a hedged attempt failed: {error}"));
        None
    }
}

/// Why a step with these options cannot be hedged.
pub(crate) fn obstacle(options: &Options, is_readonly: bool) -> Option<&'static str> {
    if is_readonly {
        Some("a retry of a read-only step already starts a new attempt")
    } else if !options.idempotent {
        Some("only an `idempotent` step may run twice at once")
    } else if options.undo.is_some() {
        Some("the slower attempt could take effect after the compensation; use `timeout` instead")
    } else if !options.limits.is_empty() {
        Some("a second attempt would exceed its `limit`; use `timeout` instead")
    } else if has_timeout(options) {
        Some("its timeout already ends an attempt that hangs")
    } else {
        None
    }
}

fn has_timeout(options: &Options) -> bool {
    options.timeout.is_some() || options.heartbeat_timeout.is_some()
}
