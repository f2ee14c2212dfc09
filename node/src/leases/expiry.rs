//! Silent agents whose lease is to end.
//!
//! They may run most of what there is. So that is looked through while entries are applied, and seldom enough that it takes a
//! small part of a processor, however much it is and however long they are silent.

use std::collections::HashSet;

use tokio::time::Instant;

use crate::leases::Holder;
use crate::runtime::threads::run_blocking;
use crate::state::replica::Replica;

/// After a look, nobody looks for so many times as long as it took.
const IDLE_FACTOR: u32 = 20;

/// When it was looked for them last.
#[derive(Default)]
pub(crate) struct LeaseExpiry {
    next: Option<Instant>,
}

impl LeaseExpiry {
    /// Those of silent agents whose lease helps nobody any more; none while it is not yet time for another look.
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
