//! How a session is told that it is over on this agent.

use std::sync::{Arc, OnceLock};

use tokio_util::sync::{CancellationToken, DropGuard};

#[derive(Clone, Debug, Default)]
pub(crate) struct Shutdown {
    said: CancellationToken,
    hurried: CancellationToken,
    heeded: CancellationToken,
    why: Arc<OnceLock<&'static str>>,
}

impl Shutdown {
    /// Its workers have time to end, and are told why.
    pub(crate) fn gently(&self, why: &'static str) {
        self.why.get_or_init(|| why);
        self.said.cancel();
    }

    /// Its workers are killed, also those that have been given time to end.
    pub(crate) fn at_once(&self) {
        self.said.cancel();
        self.hurried.cancel();
    }

    /// Completes when nobody has time to end any more.
    pub(crate) async fn hurried(&self) {
        self.hurried.cancelled().await;
    }

    pub(crate) fn is_said(&self) -> bool {
        self.said.is_cancelled()
    }

    /// Completes when it is said.
    pub(crate) async fn said(&self) {
        self.said.cancelled().await;
    }

    /// Every process of the session is told to end.
    pub(crate) fn heed(&self) {
        self.heeded.cancel();
    }

    /// The same, at the latest when the guard is dropped.
    pub(crate) fn heed_when_dropped(&self) -> DropGuard {
        self.heeded.clone().drop_guard()
    }

    /// Completes when every process is told.
    pub(crate) async fn heeded(&self) {
        self.heeded.cancelled().await;
    }

    /// Why, if there is time to tell.
    pub(crate) fn why(&self) -> Option<&'static str> {
        self.why.get().copied()
    }
}
