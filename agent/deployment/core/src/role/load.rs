//! Measures how close a role is to the limits on data that is kept until the stable line advances.

/// The used share of a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Load {
    /// Less than a quarter.
    Low,
    /// At least a quarter: time for a checkpoint.
    Raised,
    /// At least half: every border counts.
    High,
    /// The limit is reached.
    Full,
}

impl Load {
    /// The load if `used` of `limit` is taken.
    pub(crate) fn of(used: u64, limit: usize) -> Self {
        let limit = limit as u64;
        match used {
            _ if used >= limit => Load::Full,
            _ if used >= limit.div_ceil(2) => Load::High,
            _ if used >= limit.div_ceil(4) => Load::Raised,
            _ => Load::Low,
        }
    }
}
