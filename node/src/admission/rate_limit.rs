//! Limits the request rate of each token across all its connections to this node, with the generic cell rate algorithm.
//!
//! The burst size is one second's worth of requests. Rejected requests do not count.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rekindle_model::cluster::limits;
use rekindle_model::ids::TokenName;
use rekindle_proto::status::RequestError;
use tokio::time::Instant;

const BURST: Duration = Duration::from_secs(1);

pub(crate) struct RateLimiter {
    per_second: NonZeroU32,
    /// The theoretical arrival time of each token's next request.
    due: Mutex<HashMap<TokenName, Instant>>,
}

impl RateLimiter {
    pub(crate) fn new(per_second: NonZeroU32) -> Self {
        RateLimiter { per_second, due: Mutex::default() }
    }

    /// Counts a request from a known token, or rejects it if the token exceeds its rate.
    pub(crate) fn admit(&self, token: &TokenName, now: Instant) -> Result<(), RequestError> {
        let mut all = self.due.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() > limits::TOKENS {
            // The table has more entries than a cluster can have tokens, so some belong to revoked tokens.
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
    fn each_token_has_its_own_rate_and_a_one_second_burst() {
        let (rate_limiter, begin) = (RateLimiter::new(NonZeroU32::new(10).expect("not 0")), Instant::now());
        let admitted = |token: &str, ms| {
            let (token, now) = (TokenName(token.to_owned()), begin + Duration::from_millis(ms));
            (0..100).filter(|_| rate_limiter.admit(&token, now).is_ok()).count()
        };
        assert_eq!([admitted("a", 0), admitted("a", 50), admitted("b", 50), admitted("a", 300)], [10, 0, 10, 3]);
        assert_eq!(admitted("a", 60_000), 10);
    }
}
