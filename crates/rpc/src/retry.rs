//! How long a client waits before it asks again.

use std::time::Duration;

use rekindle_net::backoff::Backoff;

const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
/// An election takes a third of a second: to wait longer than this would be felt.
const MAX_BACKOFF: Duration = Duration::from_millis(100);

pub(crate) const fn backoff() -> Backoff {
    Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF)
}
