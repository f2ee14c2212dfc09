//! Moves disk access off the threads that carry messages and renew the lease, of which there may be only one.

use std::io;

/// Runs work that may block on a disk.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::from).flatten()
}
