//! The progress of a running step.

use std::fmt;
use std::sync::Arc;

use serde::Serialize;

use crate::error::{Error, ErrorKind};
use crate::instance::attempt::{Attempt, CURRENT};
use crate::payload::{Decode, Encode, Payload};

const PROGRESS_BYTES: usize = 16 << 10;

/// Reports for a running step, from [`heartbeat()`]. It can be passed to a thread.
#[derive(Clone)]
pub struct Heartbeat(Option<Arc<Attempt>>);

/// The heartbeat of the running step. Outside the task of a step, it reports nothing and has no progress.
pub fn heartbeat() -> Heartbeat {
    Heartbeat(CURRENT.try_with(Arc::clone).ok())
}

impl Heartbeat {
    /// Shows that the step is alive, for [`Step::heartbeat_timeout`](crate::Step::heartbeat_timeout), and reports its progress. With
    /// `&()`, the last one stays.
    ///
    /// Call it as often as you like. The cluster saves the latest progress about once per second, and when the attempt fails.
    ///
    /// # Errors
    /// [`ErrorKind::Payload`] if the progress is not JSON, and [`ErrorKind::Limit`] if it exceeds 16 KiB.
    pub fn report<T: Serialize + ?Sized>(&self, progress: &T) -> Result<(), Error> {
        let json = Encode::encode(progress)?.data;
        if json.len() > PROGRESS_BYTES {
            let problem = format!("the progress of a step has {} bytes, but the limit is {PROGRESS_BYTES}", json.len());
            return Err(Error::new(ErrorKind::Limit, problem));
        }
        if let Some(attempt) = &self.0
            && attempt.pulse.beat((!json.is_empty()).then(|| String::from_utf8_lossy(&json).into_owned()))
        {
            attempt.send_heartbeat();
        }
        Ok(())
    }

    /// The progress that this attempt or an earlier one has last reported. After a crash it may be older than the last report, so the
    /// work that follows must be safe to repeat.
    ///
    /// # Errors
    /// [`ErrorKind::Payload`] if it does not match `T`.
    pub fn last<T: Decode>(&self) -> Result<Option<T>, Error> {
        let json = self.0.as_ref().and_then(|attempt| attempt.pulse.progress());
        json.map(|json| Payload::from_json(&json).decode()).transpose()
    }
}

impl fmt::Debug for Heartbeat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Heartbeat").finish_non_exhaustive()
    }
}
