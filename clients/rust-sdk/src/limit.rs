//! Declares the rate and concurrency limits that an app's steps share, and what a step needs of them.

use std::time::Duration;

use serde_json::{Value, json};

use crate::error::shortened;
use crate::frames::{KEY_BYTES, StepLimit};
use crate::payload::milliseconds;

/// One of a step's limits, for [`Step::permit`](crate::Step::permit).
#[derive(Clone, Debug)]
#[must_use]
pub struct Permit(pub(crate) StepLimit);

impl Permit {
    /// A permit of the limit that [`App::limit`](crate::App::limit) declares under this name.
    pub fn new(name: &str) -> Self {
        Permit(StepLimit { name: name.to_owned(), key: String::new(), cost: None })
    }

    /// Each key has the whole limit to itself.
    pub fn key(mut self, key: &str) -> Self {
        shortened(key, KEY_BYTES).clone_into(&mut self.0.key);
        self
    }

    /// Each attempt counts so often against the limit's rate, at least once, and once against its concurrency. An attempt that costs more
    /// than the burst waits until the whole burst is available, and later attempts wait until the rate has made up for the rest.
    pub fn cost(mut self, cost: u32) -> Self {
        self.0.cost = (cost > 1).then_some(cost);
        self
    }
}

/// The values of a limit. [`App::limit`](crate::App::limit) needs a rate, a concurrency or both.
#[derive(Clone, Copy, Debug, Default)]
#[must_use]
pub struct Limit {
    pub(crate) rate: Option<(u32, Duration)>,
    pub(crate) burst: Option<u32>,
    pub(crate) concurrent: Option<u32>,
}

impl Limit {
    /// So many attempts may start in each period.
    pub fn rate(self, attempts: u32, period: Duration) -> Self {
        Limit { rate: Some((attempts, period)), ..self }
    }

    /// So many attempts may start ahead of the rate. Default: those of one second, and at least 1.
    pub fn burst(self, attempts: u32) -> Self {
        Limit { burst: Some(attempts), ..self }
    }

    /// So many attempts may run at once.
    pub fn concurrent(self, attempts: u32) -> Self {
        Limit { concurrent: Some(attempts), ..self }
    }

    pub(crate) fn into_manifest(self) -> Result<Value, &'static str> {
        let Limit { rate, burst, concurrent } = self;
        if rate.is_none() && burst.is_some() {
            return Err("has a burst, but no rate");
        }
        let rate =
            rate.map(|(count, period)| json!({"count": count, "period_ms": milliseconds(period), "burst": burst}));
        Ok(json!({"rate": rate, "concurrent": concurrent}))
    }
}
