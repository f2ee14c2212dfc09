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

/// One place of so many is not for clients …
const KEPT_FROM_CLIENTS: usize = 8;
/// … and one of so many not for nodes, which need a few each.
const KEPT_FROM_NODES: usize = 2;

/// Whom a server is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guest {
    /// Anybody whom the cluster knows.
    Client,
    /// Another node.
    Node,
}

/// All places of a listener.
pub(super) struct Places {
    most: usize,
    taken: Mutex<Taken>,
}

#[derive(Default)]
struct Taken {
    /// Numbers are given once, so the lowest one came first.
    next: u64,
    /// Who has shown nothing, and what cuts it.
    strangers: BTreeMap<u64, CancellationToken>,
    known: HashMap<u64, Guest>,
    clients: usize,
    nodes: usize,
}

impl Taken {
    fn count(&mut self, guest: Guest) -> &mut usize {
        match guest {
            Guest::Client => &mut self.clients,
            Guest::Node => &mut self.nodes,
        }
    }
}

/// One of them. It is free again when this is gone.
pub(super) struct Place(Standing);

/// What a connection is to its server. Clones are of the same one.
#[derive(Clone)]
pub struct Standing(Arc<Seat>);

struct Seat {
    number: u64,
    /// So that not each call takes the lock.
    known: AtomicBool,
    places: Arc<Places>,
}

impl Places {
    pub(super) fn new(most: usize) -> Arc<Self> {
        Arc::new(Places { most, taken: Mutex::default() })
    }

    /// A place for a connection that `cut` ends, and whether another one had to make room. `None` if everybody who is here
    /// has shown a right to be.
    pub(super) fn take(self: &Arc<Self>, cut: CancellationToken) -> Option<(Place, bool)> {
        let mut taken = self.taken();
        let full = taken.strangers.len() + taken.known.len() >= self.most;
        if full {
            let (_, longest) = taken.strangers.pop_first()?;
            longest.cancel();
        }
        let number = taken.next;
        taken.next += 1;
        taken.strangers.insert(number, cut);
        let seat = Seat { number, known: AtomicBool::new(false), places: Arc::clone(self) };
        Some((Place(Standing(Arc::new(seat))), full))
    }

    /// How many of them may keep theirs.
    fn most_of(&self, guest: Guest) -> usize {
        match guest {
            Guest::Client => self.most - self.most / KEPT_FROM_CLIENTS,
            Guest::Node => self.most - self.most / KEPT_FROM_NODES,
        }
    }

    fn taken(&self) -> MutexGuard<'_, Taken> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Place {
    pub(super) fn standing(&self) -> Standing {
        self.0.clone()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let Seat { number, places, .. } = &*self.0.0;
        let mut taken = places.taken();
        // One that had to make room is in neither.
        taken.strangers.remove(number);
        if let Some(guest) = taken.known.remove(number) {
            *taken.count(guest) -= 1;
        }
    }
}

impl Standing {
    /// Somebody has shown a right over this connection: it stays. `false` if it is cut, since its kind has every place that it may
    /// have, or is gone already.
    pub(super) fn stays(&self, guest: Guest) -> bool {
        let Seat { number, known, places } = &*self.0;
        if known.load(Ordering::Acquire) {
            return true;
        }
        let mut taken = places.taken();
        // Another call may have been faster.
        if taken.known.contains_key(number) {
            return true;
        }
        let Some(cut) = taken.strangers.remove(number) else { return false };
        if *taken.count(guest) >= places.most_of(guest) {
            cut.cancel();
            return false;
        }
        *taken.count(guest) += 1;
        taken.known.insert(*number, guest);
        known.store(true, Ordering::Release);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Guests(Arc<Places>);

    impl Guests {
        fn come(&self) -> Option<(Place, CancellationToken)> {
            let cut = CancellationToken::new();
            self.0.take(cut.clone()).map(|(place, _)| (place, cut))
        }
    }

    #[test]
    fn who_has_shown_nothing_for_longest_makes_room() {
        let guests = Guests(Places::new(3));
        let (known, kept) = guests.come().expect("a place");
        assert!(known.standing().stays(Guest::Client));
        let (first, second) = (guests.come().expect("a place"), guests.come().expect("a place"));
        let third = guests.come().expect("the first stranger makes room");
        assert!(first.1.is_cancelled() && !second.1.is_cancelled() && !kept.is_cancelled());
        assert!(!first.0.standing().stays(Guest::Client), "it is too late");
        drop(first);
        assert!(second.0.standing().stays(Guest::Client) && third.0.standing().stays(Guest::Client));
        assert!(guests.come().is_none(), "everybody has a right to be here");
        drop(known);
        guests.come().expect("the place of one that went");
    }

    #[test]
    fn neither_clients_nor_nodes_keep_all() {
        for (guest, other, most) in [(Guest::Client, Guest::Node, 7), (Guest::Node, Guest::Client, 4)] {
            let guests = Guests(Places::new(8));
            let all = [(); 8].map(|()| guests.come().expect("a place"));
            let stays = |index: usize, guest| all[index].0.standing().stays(guest);
            assert!((0..most).all(|index| stays(index, guest)));
            assert!(!stays(most, guest) && all[most].1.is_cancelled(), "{guest:?}: the next one is for others");
            assert!(guests.come().expect("a place").0.standing().stays(other));
            assert!(stays(0, guest), "it stays");
        }
    }
}
