//! Defines `Retry`, the policy that says which errors of a step are retried, how often, and after what delay.

use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::error::{causes, is_terminal, requested_delay};
use crate::frames::Backoff;

pub(crate) type Predicate = dyn Fn(&(dyn StdError + 'static)) -> bool + Send + Sync;

/// When and how often a step is attempted again. The waits between attempts are durable timers.
///
/// The default retries every error but a [terminal](crate::Error::terminal) one: 10 attempts, with waits that double from
/// 100 ms up to 60 s, with [jitter](Self::jitter).
#[derive(Clone)]
#[must_use]
pub struct Retry {
    on: Option<Arc<Predicate>>,
    attempts: u32,
    initial: Duration,
    max: Duration,
    factor: f64,
    jitter: bool,
    pauses: bool,
}

impl Default for Retry {
    fn default() -> Self {
        Retry {
            on: None,
            attempts: 10,
            initial: Duration::from_millis(100),
            max: Duration::from_secs(60),
            factor: 2.0,
            jitter: true,
            pauses: false,
        }
    }
}

impl Retry {
    /// Retries only the errors that `predicate` accepts, as in `.on(|error| error.is::<std::io::Error>())`, and those of
    /// [`Error::retry_in`](crate::Error::retry_in).
    ///
    /// For a [declared step](macro@crate::step) it also gets the error's sources, so it sees through `anyhow`'s context. One cause is
    /// then enough to make `error.is::<Busy>()` retry, and to keep `!error.is::<Declined>()` from retrying.
    pub fn on(self, predicate: impl Fn(&(dyn StdError + 'static)) -> bool + Send + Sync + 'static) -> Self {
        Retry { on: Some(Arc::new(predicate)), ..self }
    }

    /// The most attempts, including the first. `u32::MAX` is no limit in practice.
    pub fn attempts(self, attempts: u32) -> Self {
        Retry { attempts, ..self }
    }

    /// The wait after the first attempt.
    pub fn initial(self, initial: Duration) -> Self {
        Retry { initial, ..self }
    }

    /// The longest wait.
    pub fn max(self, max: Duration) -> Self {
        Retry { max, ..self }
    }

    /// Multiplies the wait after each attempt. Values below 1 count as 1.
    pub fn factor(self, factor: f64) -> Self {
        Retry { factor: factor.max(1.0), ..self }
    }

    /// Whether each wait is longer by a random part of up to a half, so that sessions which fail together do not retry together. It
    /// never exceeds [`max`](Self::max), except that a constant wait, whose `initial` reaches `max`, is up to a tenth longer.
    /// The [test kit](crate::testing) waits without jitter.
    pub fn jitter(self, jitter: bool) -> Self {
        Retry { jitter, ..self }
    }

    /// Pauses the session inside the step when its attempts are used up, instead of returning the error. No cleanup has run by then.
    /// A resume makes as many attempts again, and a repair can supply the result.
    pub fn then_pause(self) -> Self {
        Retry { pauses: true, ..self }
    }

    /// Makes the predicate judge all causes of an error.
    pub(crate) fn through_causes(self) -> Self {
        let Some(on) = self.on.clone() else { return self };
        self.on(move |error| judge_causes(&*on, error))
    }

    /// Whether another attempt follows after number `attempt`, counted from 1, has failed with `error`.
    pub(crate) fn allows(&self, error: &(dyn StdError + 'static), attempt: u32) -> bool {
        let is_accepted = || requested_delay(error).is_some() || self.on.as_ref().is_none_or(|on| on(error));
        (self.pauses || attempt < self.attempts) && !is_terminal(error) && is_accepted()
    }

    pub(crate) fn backoff(&self) -> Backoff {
        let [initial_ms, max_ms] = [self.initial, self.max].map(|wait| wait.as_secs_f64() * 1000.0);
        let pause_after = self.pauses.then_some(self.attempts.max(1));
        Backoff { initial_ms, max_ms, factor: self.factor.min(f64::MAX), jitter: self.jitter, pause_after }
    }
}

/// The predicate's answer for an unrelated error, unless the error or one of its sources gets the other one.
pub(crate) fn judge_causes(predicate: &Predicate, error: &(dyn StdError + 'static)) -> bool {
    let default = predicate(&Unrelated);
    causes(error).map(predicate).find(|answer| *answer != default).unwrap_or(default)
}

/// An error that no predicate can recognise.
#[derive(Debug)]
struct Unrelated;

impl fmt::Display for Unrelated {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        Ok(())
    }
}

impl StdError for Unrelated {}

impl fmt::Debug for Retry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Retry");
        fields.field("attempts", &self.attempts).field("initial", &self.initial).field("max", &self.max);
        fields.field("factor", &self.factor).field("jitter", &self.jitter).finish_non_exhaustive()
    }
}
