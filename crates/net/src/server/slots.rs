//! Places for connections.
//!
//! Who opens one has shown nothing yet, and may never do: it would take no more than patience to take every place. So a
//! place is kept only by who has shown a right to be here.
//!
//! Invariants
//! * no more connections have a place than there are;
//! * whoever has shown a right keeps its place; if all are taken, who has been here for longest without that makes room;
//! * neither clients nor nodes keep all of them: nodes that lost each other find one however many clients stay, and in a
//!   cluster that asks nobody for a right, whoever passes for a node leaves some to clients.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio_util::sync::CancellationToken;

/// One slot in this many is not available to clients.
const NODE_RESERVE_DIVISOR: usize = 8;
/// One slot in this many is not available to nodes, which need only a few each.
const CLIENT_RESERVE_DIVISOR: usize = 2;

/// The kind of peer that a server serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerKind {
    /// Anybody whom the cluster knows.
    Client,
    /// Another node.
    Node,
}

/// The connection slots of a listener.
pub(super) struct SlotPool {
    most: usize,
    occupancy: Mutex<Occupancy>,
}

#[derive(Default)]
struct Occupancy {
    /// Numbers are given once, so the lowest one came first.
    next: u64,
    /// Unauthenticated connections, each with the token that closes it.
    unauthenticated: BTreeMap<u64, CancellationToken>,
    known: HashMap<u64, PeerKind>,
    clients: usize,
    nodes: usize,
}

impl Occupancy {
    fn count(&mut self, peer_kind: PeerKind) -> &mut usize {
        match peer_kind {
            PeerKind::Client => &mut self.clients,
            PeerKind::Node => &mut self.nodes,
        }
    }
}

/// The slot of one connection, released on drop.
pub(super) struct Slot(SlotHandle);

/// A shared reference to a connection's slot, through which a call marks the connection as authenticated.
#[derive(Clone)]
pub struct SlotHandle(Arc<SlotState>);

struct SlotState {
    number: u64,
    /// So that not each call takes the lock.
    known: AtomicBool,
    slots: Arc<SlotPool>,
}

impl SlotPool {
    pub(super) fn new(most: usize) -> Arc<Self> {
        Arc::new(SlotPool { most, occupancy: Mutex::default() })
    }

    /// A place for a connection that `cut` ends, and whether another one had to make room. `None` if everybody who is here
    /// has shown a right to be.
    pub(super) fn take(self: &Arc<Self>, cut: CancellationToken) -> Option<(Slot, bool)> {
        let mut occupancy = self.occupancy();
        let full = occupancy.unauthenticated.len() + occupancy.known.len() >= self.most;
        if full {
            let (_, longest) = occupancy.unauthenticated.pop_first()?;
            longest.cancel();
        }
        let number = occupancy.next;
        occupancy.next += 1;
        occupancy.unauthenticated.insert(number, cut);
        let state = SlotState { number, known: AtomicBool::new(false), slots: Arc::clone(self) };
        Some((Slot(SlotHandle(Arc::new(state))), full))
    }

    /// Maximum number of authenticated connections of this kind.
    fn limit_for(&self, peer_kind: PeerKind) -> usize {
        match peer_kind {
            PeerKind::Client => self.most - self.most / NODE_RESERVE_DIVISOR,
            PeerKind::Node => self.most - self.most / CLIENT_RESERVE_DIVISOR,
        }
    }

    fn occupancy(&self) -> MutexGuard<'_, Occupancy> {
        self.occupancy.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Slot {
    pub(super) fn slot_handle(&self) -> SlotHandle {
        self.0.clone()
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let SlotState { number, slots, .. } = &*self.0.0;
        let mut occupancy = slots.occupancy();
        // One that had to make room is in neither.
        occupancy.unauthenticated.remove(number);
        if let Some(peer_kind) = occupancy.known.remove(number) {
            *occupancy.count(peer_kind) -= 1;
        }
    }
}

impl SlotHandle {
    /// Protects the connection from eviction after an authenticated call. Returns `false` if it is closed instead,
    /// because its kind of peer has reached its limit, or if it was already evicted.
    pub(super) fn mark_authenticated(&self, peer_kind: PeerKind) -> bool {
        let SlotState { number, known, slots } = &*self.0;
        if known.load(Ordering::Acquire) {
            return true;
        }
        let mut occupancy = slots.occupancy();
        // Another call may have been faster.
        if occupancy.known.contains_key(number) {
            return true;
        }
        let Some(cut) = occupancy.unauthenticated.remove(number) else { return false };
        if *occupancy.count(peer_kind) >= slots.limit_for(peer_kind) {
            cut.cancel();
            return false;
        }
        *occupancy.count(peer_kind) += 1;
        occupancy.known.insert(*number, peer_kind);
        known.store(true, Ordering::Release);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Peers(Arc<SlotPool>);

    impl Peers {
        fn come(&self) -> Option<(Slot, CancellationToken)> {
            let cut = CancellationToken::new();
            self.0.take(cut.clone()).map(|(slot, _)| (slot, cut))
        }
    }

    #[test]
    fn who_has_shown_nothing_for_longest_makes_room() {
        let guests = Peers(SlotPool::new(3));
        let (known, kept) = guests.come().expect("a place");
        assert!(known.slot_handle().mark_authenticated(PeerKind::Client));
        let (first, second) = (guests.come().expect("a place"), guests.come().expect("a place"));
        let third = guests.come().expect("the first stranger makes room");
        assert!(first.1.is_cancelled() && !second.1.is_cancelled() && !kept.is_cancelled());
        assert!(!first.0.slot_handle().mark_authenticated(PeerKind::Client), "it is too late");
        drop(first);
        assert!(
            second.0.slot_handle().mark_authenticated(PeerKind::Client)
                && third.0.slot_handle().mark_authenticated(PeerKind::Client)
        );
        assert!(guests.come().is_none(), "everybody has a right to be here");
        drop(known);
        guests.come().expect("the place of one that went");
    }

    #[test]
    fn neither_clients_nor_nodes_keep_all() {
        for (peer_kind, other, most) in [(PeerKind::Client, PeerKind::Node, 7), (PeerKind::Node, PeerKind::Client, 4)] {
            let guests = Peers(SlotPool::new(8));
            let all = [(); 8].map(|()| guests.come().expect("a place"));
            let mark_authenticated = |index: usize, peer_kind| all[index].0.slot_handle().mark_authenticated(peer_kind);
            assert!((0..most).all(|index| mark_authenticated(index, peer_kind)));
            assert!(
                !mark_authenticated(most, peer_kind) && all[most].1.is_cancelled(),
                "{peer_kind:?}: the next one is for others"
            );
            assert!(guests.come().expect("a place").0.slot_handle().mark_authenticated(other));
            assert!(mark_authenticated(0, peer_kind), "it stays");
        }
    }
}
