//! The backoff between a client's retries.

use std::time::Duration;

use rekindle_net::backoff::Backoff;

const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
/// An election takes about a third of a second, so a longer delay would noticeably slow down failover.
const MAX_BACKOFF: Duration = Duration::from_millis(100);

pub(crate) const fn backoff() -> Backoff {
    Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF)
}
