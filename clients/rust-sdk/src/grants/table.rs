//! Tracks the step attempts that a worker has begun, over all its connections, until the cluster has recorded them.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::grant::{Directive, Grant};
use super::lease::{Connections, Lease};
use super::places::Place;
use super::running::Running;
use crate::frames::{Claim, Port, Run, ToAgent};

/// An agent records an outcome long before this, if it ever does.
const STALE_AFTER: Duration = Duration::from_secs(60);
const STALE_BYTES: usize = 64 << 20;
const STALE_ENTRIES: usize = 100_000;

/// A session's id, and one of its roles.
pub(crate) type RoleName = Arc<(String, String)>;

#[derive(Default)]
pub(crate) struct Table {
    pub(crate) connections: Arc<Connections>,
    state: Mutex<State>,
    is_draining: watch::Sender<bool>,
}

#[derive(Default)]
struct State {
    entries: HashMap<String, Entry>,
    /// The attempts that have lost their connection.
    disconnected: HashMap<RoleName, Vec<Weak<Grant>>>,
    /// A grant without an entry may have run, and not have been recorded.
    has_gaps: bool,
}

struct Entry {
    grant: Arc<Grant>,
    role: RoleName,
    /// When it last ran or waited for an agent.
    needed: Instant,
}

impl Table {
    /// Enters the grant of a `run` frame. It joins the lease before [`Grant::start`] checks that, so a settled lease starts nothing.
    pub(crate) fn begin(
        &self,
        run: Run,
        role: RoleName,
        lease: &Arc<Lease>,
        port: Port,
        instance: watch::Sender<Directive>,
        place: Option<Place>,
    ) -> Arc<Running> {
        let grant = Arc::new(Grant::new(&run, lease, port, instance, Arc::clone(&self.connections)));
        if let Some(id) = run.grant.filter(|_| lease.is_valid()) {
            self.state().entries.insert(id, Entry { grant: Arc::clone(&grant), role, needed: Instant::now() });
        }
        Arc::new(Running { grant, place, is_draining: self.is_draining.subscribe() })
    }

    /// Answers one attempt of `reclaim`.
    pub(crate) fn reclaim(&self, claim: &Claim, lease: &Arc<Lease>, port: &Port) -> Option<Arc<Grant>> {
        let mut state = self.state();
        // The connection's successor may have reclaimed it already.
        if !lease.is_valid() {
            return None;
        }
        let Some(entry) = state.entries.get_mut(&claim.grant) else {
            port.write(ToAgent::Unfinished { request: claim.request, started: state.has_gaps });
            return None;
        };
        entry.needed = Instant::now();
        entry.grant.reclaim(lease, port, claim.streamed);
        Some(Arc::clone(&entry.grant))
    }

    /// Handles `recorded`.
    pub(crate) fn delete(&self, grants: &[String]) {
        let mut state = self.state();
        for grant in grants {
            state.entries.remove(grant);
        }
    }

    /// Must follow the end of a lease.
    pub(crate) fn note_disconnection(&self) {
        let State { entries, disconnected, .. } = &mut *self.state();
        disconnected.clear();
        for Entry { grant, role, .. } in entries.values().filter(|entry| entry.grant.awaits_agent()) {
            disconnected.entry(Arc::clone(role)).or_default().push(Arc::downgrade(grant));
        }
    }

    /// An agent reclaims what it knows of a role before it starts the role again, so it has no use for the other attempts.
    pub(crate) fn note_start(&self, role: &RoleName) {
        let mut state = self.state();
        for grant in state.disconnected.remove(role).iter().flatten().filter_map(Weak::upgrade) {
            grant.supersede();
        }
    }

    pub(crate) fn begin_drain(&self) {
        self.is_draining.send_replace(true);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state().entries.is_empty()
    }

    /// Whether leaving now could lose an attempt whose connection has ended.
    pub(crate) fn awaits_agent(&self) -> bool {
        self.state().entries.values().any(|entry| entry.grant.awaits_agent())
    }

    /// Cancels the attempts that a connection owns, or all.
    pub(crate) fn revoke(&self, lease: Option<&Arc<Lease>>) {
        for Entry { grant, .. } in self.state().entries.values() {
            if lease.is_none_or(|lease| grant.belongs_to(lease)) {
                grant.revoke();
            }
        }
    }

    /// Bounds the entries that no agent asks for, such as those of a terminated session.
    pub(crate) fn sweep(&self) {
        let mut state = self.state();
        let mut unneeded = Vec::new();
        for (id, entry) in &mut state.entries {
            if entry.grant.is_running() || entry.grant.awaits_agent() {
                entry.needed = Instant::now();
            } else if entry.needed.elapsed() > STALE_AFTER {
                unneeded.push((id, &*entry));
            }
        }
        unneeded.sort_by_key(|(_, entry)| Reverse(entry.needed));
        let mut kept_bytes = 0;
        for (_, entry) in &unneeded {
            kept_bytes += entry.grant.kept_bytes();
            if kept_bytes > STALE_BYTES {
                entry.grant.drop_outcome();
            }
        }
        let excess: Vec<String> = unneeded.into_iter().skip(STALE_ENTRIES).map(|(id, _)| id.clone()).collect();
        for id in excess {
            state.entries.remove(&id);
            state.has_gaps = true;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
