//! Limits the number of open connections to a server.
//!
//! A new connection is unauthenticated and may stay so, so idle connections alone could fill every slot. Only an
//! authenticated connection is therefore sure to keep its slot.
//!
//! Invariants
//! * there are never more connections than slots;
//! * an authenticated connection keeps its slot; when all are taken, the oldest unauthenticated one is evicted;
//! * neither clients nor nodes can take all slots: nodes can reconnect however many clients there are, and in a cluster
//!   without a secret, peers that pose as nodes leave some to clients.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio_util::sync::CancellationToken;

/// The fraction `1 / NODE_RESERVE_DIVISOR` of the slots is not available to clients.
const NODE_RESERVE_DIVISOR: usize = 8;
/// The fraction `1 / CLIENT_RESERVE_DIVISOR` of the slots is not available to nodes, which need only a few each.
const CLIENT_RESERVE_DIVISOR: usize = 2;

/// The kind of peer that a server serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerKind {
    /// Any authenticated peer other than a node.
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
    /// The next slot number. Numbers are never reused, so the lowest is the oldest.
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
    /// Caches that the connection is authenticated, so that later calls skip the lock.
    known: AtomicBool,
    slots: Arc<SlotPool>,
}

impl SlotPool {
    pub(super) fn new(most: usize) -> Arc<Self> {
        Arc::new(SlotPool { most, occupancy: Mutex::default() })
    }

    /// Takes a slot for a connection that `cut` closes. Also returns whether another one was evicted; `None` if all
    /// slots hold authenticated connections.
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
        // An evicted connection is in neither map.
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
        // A concurrent call may already have marked it.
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
    fn the_oldest_unauthenticated_connection_is_evicted() {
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
    fn neither_clients_nor_nodes_take_all_slots() {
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
