//! Defines `Retry`, the policy that says which errors of a step are retried, how often, and after what delay.

use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::error::{causes, is_terminal, requested_delay};

type Predicate = dyn Fn(&(dyn StdError + 'static)) -> bool + Send + Sync;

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

    /// Makes the predicate judge all causes of an error. Its answer for an unrelated error holds, unless a cause gets the other one.
    pub(crate) fn through_causes(self) -> Self {
        let Some(on) = self.on.clone() else { return self };
        self.on(move |error| {
            let default = on(&Unrelated);
            causes(error).map(&*on).find(|answer| *answer != default).unwrap_or(default)
        })
    }

    /// Whether another attempt follows after number `attempt`, counted from 1, has failed with `error`.
    pub(crate) fn allows(&self, error: &(dyn StdError + 'static), attempt: u32) -> bool {
        let is_accepted = || requested_delay(error).is_some() || self.on.as_ref().is_none_or(|on| on(error));
        (self.pauses || attempt < self.attempts) && !is_terminal(error) && is_accepted()
    }

    /// Whether the attempt after this one waits for a resume.
    pub(crate) fn pauses_after(&self, attempt: u32) -> bool {
        self.pauses && attempt.is_multiple_of(self.attempts.max(1))
    }

    /// The wait after attempt number `attempt`.
    pub(crate) fn delay(&self, attempt: u32) -> Duration {
        let attempt = if self.pauses { (attempt % self.attempts.max(1)).max(1) } else { attempt };
        let growth = self.factor.powf(f64::from(attempt - 1)).min(f64::MAX);
        Duration::try_from_secs_f64(self.initial.as_secs_f64() * growth).map_or(self.max, |delay| delay.min(self.max))
    }

    /// The same with jitter, of which `draw` chooses the amount.
    pub(crate) fn spread_delay(&self, attempt: u32, draw: u16) -> Duration {
        let delay = self.delay(attempt);
        if !self.jitter {
            return delay;
        }
        let longest = if self.initial >= self.max {
            delay.saturating_add(delay / 10)
        } else {
            delay.saturating_add(delay / 2).min(self.max)
        };
        longest.saturating_sub(longest.saturating_sub(delay).mul_f64(f64::from(draw) / f64::from(u16::MAX)))
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_lengthens_a_wait_and_respects_the_longest() {
        let retry = Retry::default().initial(Duration::from_secs(2)).max(Duration::from_secs(9));
        let range = |retry: &Retry, attempt| [u16::MAX, 0].map(|draw| retry.spread_delay(attempt, draw).as_millis());
        assert_eq!([1, 2, 3, 99].map(|it| range(&retry, it)), [[2000, 3000], [4000, 6000], [8000, 9000], [9000, 9000]]);
        assert_eq!(range(&retry.clone().max(Duration::from_secs(2)), 3), [2000, 2200]);
        assert_eq!(range(&retry.jitter(false), 3), [8000, 8000]);
    }
}
