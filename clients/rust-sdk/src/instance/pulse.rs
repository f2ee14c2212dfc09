//! Sends the heartbeats and the progress of a running step to the agent.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::error::{Error, ErrorKind};
use crate::payload::{Decode, Encode, Payload};

const PROGRESS_BYTES: usize = 16 << 10;
const INTERVAL: Duration = Duration::from_millis(100);

/// Reports for a running step, from [`heartbeat`](crate::heartbeat). It can be passed to a thread.
#[derive(Clone, Debug, Default)]
pub struct Heartbeat(pub(super) watch::Sender<Option<String>>);

impl Heartbeat {
    /// Shows that the step is alive, and reports its progress, unless that is `()`. The cluster saves the latest about once per second.
    ///
    /// # Errors
    /// [`ErrorKind::Payload`] if the progress is not JSON, and [`ErrorKind::Limit`] if it exceeds 16 KiB.
    pub fn report<T: serde::Serialize + ?Sized>(&self, progress: &T) -> Result<(), Error> {
        let json = String::from_utf8_lossy(&Encode::encode(progress)?.data).into_owned();
        if json.len() > PROGRESS_BYTES {
            return Err(Error::new(ErrorKind::Limit, format!("the progress of a step exceeds {PROGRESS_BYTES} bytes")));
        }
        self.0.send_modify(|last| *last = if json.is_empty() { last.take() } else { Some(json) });
        Ok(())
    }

    /// The last progress of this attempt or an earlier one. A crash may lose the latest reports, so their work must be safe to repeat.
    ///
    /// # Errors
    /// [`ErrorKind::Payload`] if it does not match `T`.
    pub fn last<T: Decode>(&self) -> Result<Option<T>, Error> {
        self.0.borrow().as_deref().map(|json| Payload::from_json(json).decode()).transpose()
    }

    /// Calls `send` at most once per interval, after each heartbeat. It never returns.
    pub(super) async fn pace<T>(mut beats: watch::Receiver<Option<String>>, send: impl Fn()) -> T {
        loop {
            let _ = beats.changed().await;
            sleep(INTERVAL).await;
            beats.mark_unchanged();
            send();
        }
    }

    /// Returns once there was no heartbeat for `limit`.
    pub(super) async fn silence(&self, limit: Option<Duration>) {
        let mut beats = self.0.subscribe();
        while timeout(limit.unwrap_or(Duration::MAX), beats.changed()).await.is_ok() {}
    }
}
