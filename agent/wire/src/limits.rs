//! Defines the limits on the size and rate of the worker output that an agent copies to its own log.

/// Limits on the output of a worker process that the agent copies to its own log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Worker log line. When reached: split into several.
    pub log_line_bytes: usize,
    /// Worker log burst per process. When reached: dropped and counted.
    pub log_burst_bytes: u64,
    /// Sustained worker logs per second. When reached: dropped and counted.
    pub log_bytes_per_second: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { log_line_bytes: 8 << 10, log_burst_bytes: 1 << 20, log_bytes_per_second: 128 << 10 }
    }
}
