//! Schedules scans of the lease table. Until the earliest lease ends, only the leases that have already run out are
//! rechecked, so the cost does not depend on the number of agents.

use std::time::Duration;

use tokio::time::Instant;

use crate::leases::{Holder, Leases};

/// The result of the last full scan.
#[derive(Debug, Default)]
pub(crate) struct LeaseTimer {
    silent: Vec<Holder>,
    /// No other lease can run out before this time, because a new holder gets a full TTL.
    next: Option<Instant>,
}

impl LeaseTimer {
    /// Returns the holders whose leases have run out. Calls `holders` only when a full scan is due.
    pub(crate) fn silent(
        &mut self,
        leases: &Leases,
        now: Instant,
        holders: impl FnOnce() -> Vec<Holder>,
    ) -> Vec<Holder> {
        if self.next.is_none_or(|next| next <= now) {
            self.silent = leases.over(&holders(), now);
            self.next = leases.next_end(now);
        } else {
            self.silent.retain(|holder| leases.is_over(holder, now));
        }
        self.silent.clone()
    }

    /// The time until another lease can run out.
    pub(crate) fn time_left(&self, now: Instant) -> Duration {
        self.next.map_or(Duration::MAX, |next| next.saturating_duration_since(now))
    }

    /// Forces a full scan, after some leases were expired.
    pub(crate) fn start_over(&mut self) {
        self.next = None;
    }
}

#[cfg(test)]
mod tests {
    use rekindle_model::ids::{AgentId, AgentInstance};

    use super::*;

    #[test]
    fn all_leases_are_scanned_only_when_one_may_have_run_out() {
        let second = Duration::from_secs(1);
        let (leases, mut looks, start) = (Leases::new(3 * second), LeaseTimer::default(), Instant::now());
        let all = ["a", "b", "c"].map(|name| (AgentId(name.to_owned()), AgentInstance(1)));
        let spared = || -> Vec<Holder> { panic!("nobody's lease can be over") };
        assert!(looks.silent(&leases, start, || all.to_vec()).is_empty());
        assert!(looks.silent(&leases, start + 2 * second, spared).is_empty());
        for holder in &all[1..] {
            leases.renew(holder.clone(), start + 2 * second);
        }
        assert_eq!(looks.silent(&leases, start + 3 * second, || all.to_vec()), all[..1]);
        assert_eq!(looks.silent(&leases, start + 4 * second, spared), all[..1], "it is silent still");
        leases.renew(all[0].clone(), start + 4 * second);
        assert!(looks.silent(&leases, start + 4 * second, spared).is_empty(), "it is back");
        looks.start_over();
        assert!(looks.silent(&leases, start + 4 * second, || all[1..].to_vec()).is_empty());
    }
}
