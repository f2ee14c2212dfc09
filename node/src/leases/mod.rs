//! Agent leases: when each agent last renewed. The table lives only in the leader's memory; an expiry is a log entry.
//!
//! Invariant: a lease expires later here than on the agent. The agent counts from when it sent its renewal, and this
//! table from when the renewal was confirmed. A new leader counts from the start of its leadership, which is after the
//! last moment at which the old leader could confirm a renewal.
//!
//! All leaders use the same TTL: the cluster's first leader commits it to the replicated state.

pub(crate) mod leader;
mod timer;

use std::collections::{HashMap, HashSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rekindle_model::ids::{AgentId, AgentInstance};
use rekindle_os::load::Load;
use tokio::time::Instant;

use crate::runtime::clock::millis;
use crate::runtime::lock;

const MAX_URL_BYTES: usize = 4 << 10;
const MAX_FINGERPRINT_BYTES: usize = 64;
const MAX_PROBLEM_BYTES: usize = 4 << 10;

/// One run of an agent process.
pub(crate) type Holder = (AgentId, AgentInstance);

/// The lease table.
pub(crate) struct Leases {
    ttl_ms: AtomicU64,
    leases: Mutex<HashMap<Holder, Lease>>,
}

#[derive(Debug)]
struct Lease {
    end: Instant,
    /// Renewals are refused.
    revoked: bool,
    /// The last reported load of the holder's host.
    load: Load,
    /// URL of its blob store.
    blobs: String,
    key: AgentKey,
}

/// What an agent has reported about its encryption key.
#[derive(Clone, Debug, Default)]
pub(crate) struct AgentKey {
    /// Empty if it is unknown.
    pub(crate) fingerprint: String,
    /// Why the agent could not wrap the blob store's data keys with it.
    pub(crate) problem: String,
}

impl Lease {
    fn new(end: Instant) -> Self {
        Lease { end, revoked: false, load: Load::default(), blobs: String::new(), key: AgentKey::default() }
    }
}

impl Leases {
    pub(crate) fn new(ttl: Duration) -> Self {
        Leases { ttl_ms: AtomicU64::new(millis(ttl)), leases: Mutex::default() }
    }

    /// Adopts the TTL from the replicated state, if it is set. It never changes and overrides this node's own setting;
    /// a difference is logged once.
    pub(crate) fn learn(&self, ttl_ms: Option<u64>) {
        if let Some(ttl_ms) = ttl_ms {
            let own_ms = self.ttl_ms.swap(ttl_ms, Ordering::AcqRel);
            if own_ms != ttl_ms {
                tracing::warn!(
                    "the lease TTL of this cluster was set to {ttl_ms} ms at bootstrap: --lease-ttl {own_ms}ms of \
                     this node is ignored"
                );
            }
        }
    }

    pub(crate) fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms.load(Ordering::Acquire))
    }

    /// Whether the holder has been silent for longer than its lease.
    pub(crate) fn is_over(&self, holder: &Holder, now: Instant) -> bool {
        lock(&self.leases).get(holder).is_some_and(|lease| lease.end <= now)
    }

    /// Restarts the lease at `now`. Returns `false` if it is revoked.
    pub(crate) fn renew(&self, holder: Holder, now: Instant) -> bool {
        let end = now + self.ttl();
        let mut leases = lock(&self.leases);
        let lease = leases.entry(holder).or_insert_with(|| Lease::new(end));
        if !lease.revoked {
            lease.end = end;
        }
        !lease.revoked
    }

    /// Records the load that a holder reports.
    pub(crate) fn note_load(&self, holder: &Holder, load: Load) {
        if let Some(lease) = lock(&self.leases).get_mut(holder) {
            lease.load = load;
        }
    }

    /// Whether overload of the holder's host, or of the leader's, explains the holder's silence so far.
    ///
    /// Its workers are frozen by now, so waiting is safe. Expiring the lease would restart them all, which adds load.
    pub(crate) fn is_slow(&self, holder: &Holder, own_load: Load, now: Instant) -> bool {
        let grace = |lease: &Lease| self.ttl() * (lease.load.max(own_load).slowdown() - 1);
        lock(&self.leases).get(holder).is_some_and(|lease| !lease.revoked && now < lease.end + grace(lease))
    }

    /// Records the URL of a holder's blob store, unless it is longer than a path can be.
    pub(crate) fn note_blobs(&self, holder: &Holder, url: String) {
        if let Some(lease) = lock(&self.leases).get_mut(holder).filter(|_| url.len() <= MAX_URL_BYTES) {
            lease.blobs = url;
        }
    }

    /// The URL of a holder's blob store; empty if none is known.
    pub(crate) fn blobs(&self, holder: &Holder) -> String {
        lock(&self.leases).get(holder).map_or_default(|lease| lease.blobs.clone())
    }

    pub(crate) fn note_key(&self, holder: &Holder, fingerprint: String) {
        if let Some(lease) = lock(&self.leases).get_mut(holder).filter(|_| fingerprint.len() <= MAX_FINGERPRINT_BYTES) {
            lease.key.fingerprint = fingerprint;
        }
    }

    pub(crate) fn note_key_problem(&self, holder: &Holder, mut problem: String) {
        problem.truncate(problem.floor_char_boundary(MAX_PROBLEM_BYTES));
        if let Some(lease) = lock(&self.leases).get_mut(holder) {
            lease.key.problem = problem;
        }
    }

    pub(crate) fn key(&self, holder: &Holder) -> AgentKey {
        lock(&self.leases).get(holder).map_or_default(|lease| lease.key.clone())
    }

    /// Refuses further renewals. The lease still runs to its end, because the holder may rely on it until then.
    pub(crate) fn revoke(&self, holder: Holder, now: Instant) {
        let end = now + self.ttl();
        lock(&self.leases).entry(holder).or_insert_with(|| Lease::new(end)).revoked = true;
    }

    /// Blocks renewals while the entry that expires the lease is being committed. Returns `false` if the holder has
    /// renewed after all.
    pub(crate) fn close(&self, holder: &Holder, now: Instant) -> bool {
        let mut leases = lock(&self.leases);
        let Some(lease) = leases.get_mut(holder).filter(|lease| lease.end <= now) else { return false };
        lease.revoked = true;
        true
    }

    /// Whether renewals are refused.
    pub(crate) fn is_revoked(&self, holder: &Holder) -> bool {
        lock(&self.leases).get(holder).is_some_and(|lease| lease.revoked)
    }

    /// The time since each holder's last renewal.
    pub(crate) fn ages(&self, now: Instant) -> Vec<(String, Duration)> {
        let ttl = self.ttl();
        let age = |lease: &Lease| (now + ttl).saturating_duration_since(lease.end);
        lock(&self.leases).iter().map(|((agent, _), lease)| (agent.0.clone(), age(lease))).collect()
    }

    /// Clears the table, when this node gains or loses leadership.
    pub(crate) fn clear(&self) {
        lock(&self.leases).clear();
    }

    /// Returns the holders whose leases have run out. Also syncs the table with `holders`: new ones get a full TTL, and
    /// others are removed.
    pub(crate) fn over(&self, holders: &[Holder], now: Instant) -> Vec<Holder> {
        let mut leases = lock(&self.leases);
        let known: HashSet<&Holder> = holders.iter().collect();
        leases.retain(|holder, _| known.contains(holder));
        let ttl = self.ttl();
        let whole = || Lease::new(now + ttl);
        holders
            .iter()
            .filter(|holder| leases.entry((*holder).clone()).or_insert_with(whole).end <= now)
            .cloned()
            .collect()
    }

    /// The earliest end among the leases that are still running.
    pub(crate) fn next_end(&self, now: Instant) -> Option<Instant> {
        lock(&self.leases).values().map(|lease| lease.end).filter(|end| *end > now).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holder(name: &str) -> Holder {
        (AgentId(name.into()), AgentInstance(1))
    }

    #[test]
    fn a_lease_ends_a_whole_ttl_after_the_last_renewal() {
        let ttl = Duration::from_secs(3);
        let (leases, start) = (Leases::new(ttl), Instant::now());
        let both = [holder("a"), holder("b")];
        assert!(leases.over(&both, start).is_empty(), "whoever is new has a whole lease");
        leases.renew(holder("a"), start + ttl / 2);
        assert!(leases.over(&both, start + ttl - Duration::from_millis(1)).is_empty());
        assert_eq!(leases.over(&both, start + ttl), [holder("b")]);
        assert_eq!(leases.over(&both[1..], start + ttl), [holder("b")]);
        assert!(leases.over(&both[..1], start + ttl * 2).is_empty(), "a was forgotten meanwhile, so it counts anew");
    }

    #[test]
    fn an_expiring_lease_is_not_restarted() {
        let ttl = Duration::from_secs(3);
        let (leases, start) = (Leases::new(ttl), Instant::now());
        assert!(leases.renew(holder("a"), start) && leases.renew(holder("b"), start));
        let late = start + ttl;
        assert!(leases.renew(holder("b"), late));
        assert!(!leases.close(&holder("b"), late), "it was heard from");
        assert!(!leases.close(&holder("c"), late), "nobody knows when its lease began");
        assert!(leases.close(&holder("a"), late));
        assert!(!leases.renew(holder("a"), late));
        assert!(leases.is_over(&holder("a"), late));
    }

    #[test]
    fn a_lease_that_is_revoked_runs_to_its_end() {
        let ttl = Duration::from_secs(3);
        let (leases, start) = (Leases::new(ttl), Instant::now());
        assert!(leases.renew(holder("a"), start));
        leases.revoke(holder("a"), start + ttl / 3);
        assert!(!leases.renew(holder("a"), start + ttl / 2) && leases.is_revoked(&holder("a")));
        assert!(leases.over(&[holder("a")], start + ttl - Duration::from_millis(1)).is_empty());
        assert_eq!(leases.over(&[holder("a")], start + ttl), [holder("a")]);
    }

    #[test]
    fn a_new_leader_gives_every_agent_a_full_ttl() {
        let ttl = Duration::from_secs(3);
        let (leases, start) = (Leases::new(ttl), Instant::now());
        leases.renew(holder("a"), start);
        leases.clear();
        assert!(leases.over(&[holder("a")], start + ttl).is_empty());
        assert_eq!(leases.over(&[holder("a")], start + ttl * 2), [holder("a")]);
    }

    #[test]
    fn overload_on_either_side_explains_silence_for_a_bounded_time() {
        let ttl = Duration::from_secs(3);
        let (leases, start) = (Leases::new(ttl), Instant::now());
        let (calm, busy) = (holder("calm"), holder("busy"));
        assert!(leases.renew(calm.clone(), start) && leases.renew(busy.clone(), start));
        leases.note_load(&calm, Load(2));
        leases.note_load(&busy, Load(30));
        assert!(!leases.is_slow(&calm, Load(2), start + ttl));
        assert!(leases.is_slow(&calm, Load(30), start + ttl * 9));
        assert!(leases.is_slow(&busy, Load(0), start + ttl * 9));
        assert!(!leases.is_slow(&busy, Load(1_000), start + ttl * 10));
        leases.revoke(busy.clone(), start);
        assert!(!leases.is_slow(&busy, Load(0), start + ttl));
    }
}
