//! Admission control: which requests are served, and in which order, under load.

pub(crate) mod blocking_pool;
pub(crate) mod fair_queue;
pub(crate) mod rate_limit;
