//! Declares the rate and concurrency limits that an app's steps share.

use std::time::Duration;

use serde_json::{Value, json};

use crate::payload::milliseconds;

/// A limit for [`App::limit`](crate::App::limit). It needs a rate, a concurrency or both.
#[derive(Clone, Copy, Debug, Default)]
#[must_use]
pub struct Limit {
    rate: Option<(u32, Duration)>,
    burst: Option<u32>,
    concurrent: Option<u32>,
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
