//! Ends a replication stream whose next entry is no longer in the log.
//!
//! openraft can purge entries that an outdated stream has yet to send, and a deposed leader truncates them. The log's reader then has no
//! valid answer: an empty result is forbidden, and an error stops the node. So the read never returns, and its stream is dropped.
//! openraft then looks for the order that replaced the stream.

use std::io;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use tokio_util::sync::CancellationToken;

/// openraft opens the same stream again until the new order has arrived.
const REOPEN_DELAY: Duration = Duration::from_millis(10);

tokio::task_local! {
    static STALE: CancellationToken;
}

/// The requests of a replication stream, until one of them calls [`abandon`].
pub(super) fn until_stale<T>(requests: impl Stream<Item = T> + Unpin) -> impl Stream<Item = T> {
    stream::unfold((requests, CancellationToken::new()), async |(mut requests, stale)| {
        let request = stale.run_until_cancelled(STALE.scope(stale.clone(), requests.next())).await??;
        Some((request, (requests, stale)))
    })
}

/// Ends the stream that asked for this missing entry. Returns only to a caller that is not such a stream.
pub(super) async fn abandon(index: u64) -> io::Error {
    if let Ok(stale) = STALE.try_with(Clone::clone) {
        tokio::time::sleep(REOPEN_DELAY).await;
        stale.cancel();
        std::future::pending::<()>().await;
    }
    io::Error::new(io::ErrorKind::NotFound, format!("the log has no entry {index}"))
}
