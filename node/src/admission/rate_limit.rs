//! How often the bearers of a token may ask, over all their connections to this node: the generic cell rate algorithm.
//!
//! What a token may ask in a second, it may ask at once. A request that is refused does not count.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rekindle_proto::status::RequestError;
use rekindle_statemachine::ids::TokenName;
use rekindle_statemachine::limits;
use tokio::time::Instant;

const BURST: Duration = Duration::from_secs(1);

pub(crate) struct RateLimiter {
    per_second: NonZeroU32,
    /// When each token would have made its last request, had it kept to its rate.
    due: Mutex<HashMap<TokenName, Instant>>,
}

impl RateLimiter {
    pub(crate) fn new(per_second: NonZeroU32) -> Self {
        RateLimiter { per_second, due: Mutex::default() }
    }

    /// Counts a request of a token that the cluster knows, or refuses it.
    pub(crate) fn admit(&self, token: &TokenName, now: Instant) -> Result<(), RequestError> {
        let mut all = self.due.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() > limits::TOKENS {
            // Some were revoked.
            all.retain(|_, due| *due > now);
        }
        let due = all.entry(token.clone()).or_insert(now);
        let next = now.max(*due) + BURST / self.per_second.get();
        if next > now + BURST {
            return Err(RequestError::RateLimited { token: token.0.clone(), per_second: self.per_second.get() });
        }
        *due = next;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_token_has_its_rate_and_saves_up_a_second_of_it() {
        let (rate_limiter, begin) = (RateLimiter::new(NonZeroU32::new(10).expect("not 0")), Instant::now());
        let admitted = |token: &str, ms| {
            let (token, now) = (TokenName(token.to_owned()), begin + Duration::from_millis(ms));
            (0..100).filter(|_| rate_limiter.admit(&token, now).is_ok()).count()
        };
        assert_eq!([admitted("a", 0), admitted("a", 50), admitted("b", 50), admitted("a", 300)], [10, 0, 10, 3]);
        assert_eq!(admitted("a", 60_000), 10);
    }
}
