//! When leases are looked at. Nobody's can be over before the one that ends first: until then only those are looked at again that
//! were over already, however many agents there are.

use tokio::time::Instant;

use crate::leases::{Holder, Leases};

/// What the last look at all leases found.
#[derive(Debug, Default)]
pub(crate) struct LeaseTimer {
    silent: Vec<Holder>,
    /// Before that no other lease can be over: whoever comes later has a whole one.
    next: Option<Instant>,
}

impl LeaseTimer {
    /// Holders that have been silent for longer than their lease. Who holds one is asked only if that may have changed.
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

    /// Some leases were ended.
    pub(crate) fn start_over(&mut self) {
        self.next = None;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rekindle_statemachine::ids::{AgentId, AgentInstance};

    use super::*;

    #[test]
    fn all_leases_are_looked_at_only_when_one_may_be_over() {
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
