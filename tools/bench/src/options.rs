//! Options that all benchmarks share.

use std::time::Duration;

/// The global flags of the command line that benchmarks use.
pub struct Global {
    /// Log filter for the nodes that a benchmark starts.
    pub log: String,
    /// Timeout of each request to the cluster.
    pub timeout: Duration,
}
