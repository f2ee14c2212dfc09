//! Finds the silent agents whose leases should expire.
//!
//! Those agents may run most of the cluster's sessions. The scan therefore runs concurrently with applying entries, and
//! is throttled to a small share of one CPU, however many sessions there are and however long the agents stay silent.

use std::collections::HashSet;

use tokio::time::Instant;

use crate::leases::Holder;
use crate::runtime::threads::run_blocking;
use crate::state::replica::Replica;

/// The pause after a scan, as a multiple of the scan's duration.
const IDLE_FACTOR: u32 = 20;

/// Throttles the scan for leases to expire.
#[derive(Default)]
pub(crate) struct LeaseExpiry {
    next: Option<Instant>,
}

impl LeaseExpiry {
    /// Returns the silent holders whose leases can expire; none if the next scan is not due yet.
    pub(crate) fn among(&mut self, silent: &HashSet<Holder>, now: Instant, replica: &Replica) -> Vec<Holder> {
        if silent.is_empty() || self.next.is_some_and(|next| now < next) {
            return Vec::new();
        }
        let silence = replica.state().silence(silent.iter().map(|(agent, _)| agent.clone()));
        let start = Instant::now();
        let expirable = run_blocking(|| silence.expirable());
        let end = Instant::now();
        self.next = Some(end + (end - start) * IDLE_FACTOR);
        silent.iter().filter(|(agent, _)| expirable.contains(agent)).cloned().collect()
    }
}
