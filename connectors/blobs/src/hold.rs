//! Suspends the garbage collection of blobs while a backup copies them out of the store.
//!
//! A hold is an empty object `hold-EXPIRY-RANDOM` at the top of the store. It expires, so that a backup that was killed
//! does not stop garbage collection forever.
//!
//! Invariant: a backup places its hold before it reads the cluster's state, and an agent checks for holds after it has
//! learned what is garbage. So an agent that sees no hold deletes only blobs that the backup's state does not refer to.

use std::io;
use std::time::{Duration, SystemTime};

use super::Blobs;
use super::errors::describe;

const HOLD_PREFIX: &str = "hold-";
/// Far longer than both a backup's renewal interval and the clock skew between hosts.
const HOLD_TTL: Duration = Duration::from_mins(15);

impl Blobs {
    /// Places a hold and returns its name.
    pub(super) async fn hold(&self) -> io::Result<String> {
        let name = format!("{HOLD_PREFIX}{}-{:016x}", (now() + HOLD_TTL).as_secs(), rand::random::<u64>());
        self.0.backend.write_text(&name, String::new()).await.map(|()| name)
    }

    /// Whether a backup may be in progress. Removes an expired hold.
    pub(super) async fn is_held(&self) -> bool {
        let names = match self.0.backend.list("").await {
            Ok(names) => names,
            Err(error) => {
                tracing::warn!(error = describe(&error), "cannot check for a running backup; deletions are postponed");
                return true;
            }
        };
        let expiry =
            |name: &String| name.strip_prefix(HOLD_PREFIX)?.split_once('-')?.0.parse().ok().map(Duration::from_secs);
        if let Some(expired) = names.iter().find(|name| expiry(name).is_some_and(|expiry| expiry <= now())) {
            drop(self.0.backend.remove(expired).await);
        }
        names.iter().filter_map(expiry).any(|expiry| expiry > now())
    }
}

fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}
