//! Ends a replication stream whose next entry is no longer in the log.
//!
//! openraft can purge entries that an outdated stream has yet to send, and a deposed leader truncates them. The log
//! reader then has no valid result: an empty one is forbidden, and an error stops the node. So the read never returns,
//! and its stream is dropped. openraft's replication task then picks up the command that replaces the stream.

use std::io;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use tokio_util::sync::CancellationToken;

/// Prevents a busy loop: openraft reopens the same stream until its replication task receives the next command.
const REOPEN_DELAY: Duration = Duration::from_millis(10);

tokio::task_local! {
    static STALE: CancellationToken;
}

/// Yields the requests of a replication stream, and ends if reading one of them calls [`abandon`].
pub(crate) fn until_stale<T>(requests: impl Stream<Item = T> + Unpin) -> impl Stream<Item = T> {
    stream::unfold((requests, CancellationToken::new()), async |(mut requests, stale)| {
        let request = stale.run_until_cancelled(STALE.scope(stale.clone(), requests.next())).await??;
        Some((request, (requests, stale)))
    })
}

/// Ends the replication stream that requested this missing entry, and never returns. Any other caller gets an error.
pub(crate) async fn abandon(index: u64) -> io::Error {
    if let Ok(stale) = STALE.try_with(Clone::clone) {
        tokio::time::sleep(REOPEN_DELAY).await;
        stale.cancel();
        std::future::pending::<()>().await;
    }
    io::Error::new(io::ErrorKind::NotFound, format!("the log has no entry {index}"))
}
