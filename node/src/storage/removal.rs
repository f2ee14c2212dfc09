//! Waits for the removal of a file.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::net::unix::pipe::Receiver;

use crate::runtime::threads::offload;
use crate::runtime::ticks::tick;

/// The interval between checks without inotify, whose instances are limited per user.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The interval with it. It reports neither a renamed ancestor nor a removal by another host.
const WATCHED_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Completes when `directory` no longer has the file `name`.
pub(super) async fn removed(directory: &Path, name: &str) {
    let watched = directory.to_owned();
    let events = offload(move || watch(&watched)).await.ok().and_then(Result::ok);
    // An inotify descriptor is polled and read like a pipe.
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

fn watch(directory: &Path) -> io::Result<OwnedFd> {
    let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
    inotify::add_watch(&events, directory, WatchFlags::DELETE | WatchFlags::MOVED_FROM | WatchFlags::MOVE_SELF)?;
    Ok(events)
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
