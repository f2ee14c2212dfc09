//! The signal that ends a session on this agent.

use std::sync::{Arc, OnceLock};

use tokio_util::sync::{CancellationToken, DropGuard};

#[derive(Clone, Debug, Default)]
pub(crate) struct Shutdown {
    requested: CancellationToken,
    forced: CancellationToken,
    acknowledged: CancellationToken,
    why: Arc<OnceLock<&'static str>>,
}

impl Shutdown {
    /// Gives the session's workers their grace period, and tells them why.
    pub(crate) fn request_graceful(&self, why: &'static str) {
        self.why.get_or_init(|| why);
        self.requested.cancel();
    }

    /// Kills the session's workers, including those in their grace period.
    pub(crate) fn force(&self) {
        self.requested.cancel();
        self.forced.cancel();
    }

    /// Completes when the shutdown is forced.
    pub(crate) async fn forced(&self) {
        self.forced.cancelled().await;
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.requested.is_cancelled()
    }

    /// Completes when the shutdown is requested.
    pub(crate) async fn requested(&self) {
        self.requested.cancelled().await;
    }

    /// Records that every process of the session has been told to stop.
    pub(crate) fn acknowledge(&self) {
        self.acknowledged.cancel();
    }

    /// Acknowledges the shutdown when the guard is dropped, at the latest.
    pub(crate) fn acknowledge_on_drop(&self) -> DropGuard {
        self.acknowledged.clone().drop_guard()
    }

    /// Completes when every process has been told to stop.
    pub(crate) async fn acknowledged(&self) {
        self.acknowledged.cancelled().await;
    }

    /// Why, if there is time to tell.
    pub(crate) fn why(&self) -> Option<&'static str> {
        self.why.get().copied()
    }
}
