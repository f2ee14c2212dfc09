//! Waits until a file is removed. A node uses this to notice that its data directory has been deleted.

use std::io;
use std::path::Path;
use std::time::Duration;

use rekindle_os::extensions::watch_removals;
use tokio::net::unix::pipe::Receiver;

use crate::runtime::threads::offload;
use crate::runtime::ticks::tick;

/// The interval between checks without a watch. Only Linux has watches, and limits them per user.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The interval with one. It reports neither a renamed ancestor nor a removal by another host.
const WATCHED_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Completes when `directory` no longer has the file `name`.
pub(super) async fn removed(directory: &Path, name: &str) {
    let watched = directory.to_owned();
    let events = offload(move || watch_removals(&watched)).await.ok().and_then(Result::ok);
    // The descriptor is polled and read like a pipe.
    let mut events = events.and_then(|events| Receiver::from_owned_fd_unchecked(events).ok());
    loop {
        let file = directory.join(name);
        if matches!(offload(move || file.try_exists()).await, Ok(Ok(false))) {
            return;
        }
        let Some(source) = &events else {
            tick(POLL_INTERVAL).await;
            continue;
        };
        let has_failed = tokio::select! {
            read = next_events(source) => read.is_err(),
            () = tick(WATCHED_POLL_INTERVAL) => false,
        };
        if has_failed {
            events = None;
        }
    }
}

async fn next_events(source: &Receiver) -> io::Result<usize> {
    loop {
        source.readable().await?;
        match source.try_read(&mut [0; 4096]) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            read => return read,
        }
    }
}
