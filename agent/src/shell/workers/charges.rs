//! Counts a large payload against the agent's memory budget for as long as any part of the agent holds it.

use std::time::Duration;

use bytes::Bytes;
use rekindle_model::limits::VALUE_BYTES;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// A value that a session keeps, or that its worker does not read, delays other large values at most this long.
const MAX_CHARGE_TIME: Duration = Duration::from_secs(30);

struct Charged {
    body: Bytes,
    _dropped: oneshot::Sender<()>,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

/// A smaller value may stay in its journal.
pub(crate) fn applies_to(bytes: usize) -> bool {
    bytes > VALUE_BYTES
}

/// Keeps the permits until the last copy of the returned body is dropped.
pub(crate) fn charge(body: Bytes, permits: impl Send + 'static) -> Bytes {
    let (sender, dropped) = oneshot::channel();
    tokio::spawn(async move {
        drop(timeout(MAX_CHARGE_TIME, dropped).await);
        drop(permits);
    });
    Bytes::from_owner(Charged { body, _dropped: sender })
}
