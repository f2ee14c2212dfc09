//! Defines `Counts`, a sparse map that holds how many messages a role has exchanged with each of its peers.

use serde::{Deserialize, Serialize};

use crate::image::RoleId;

/// A sparse map of counts per peer; absent peers count 0.
///
/// Most roles of a large protocol have few peers. Invariant: sorted by peer, without duplicates or zeros.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Counts(Vec<(RoleId, u64)>);

impl Counts {
    /// The count for a peer.
    pub fn get(&self, peer: RoleId) -> u64 {
        self.place(peer).map_or(0, |place| self.0[place].1)
    }

    /// Sets the count for a peer.
    pub fn set(&mut self, peer: RoleId, count: u64) {
        match self.place(peer) {
            Ok(place) if count == 0 => drop(self.0.remove(place)),
            Ok(place) => self.0[place].1 = count,
            Err(_) if count == 0 => {}
            Err(place) => self.0.insert(place, (peer, count)),
        }
    }

    /// Increments a peer's count, and returns the new value.
    pub fn add(&mut self, peer: RoleId) -> u64 {
        let count = self.get(peer) + 1;
        self.set(peer, count);
        count
    }

    /// The peers with a non-zero count, in order.
    pub fn iter(&self) -> impl Iterator<Item = (RoleId, u64)> + '_ {
        self.0.iter().copied()
    }

    /// The sum over all peers.
    pub fn sum(&self) -> u64 {
        self.iter().map(|(_, count)| count).sum()
    }

    /// Whether every count is 0.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether every count is at least the corresponding count in `other`.
    pub fn covers(&self, other: &Counts) -> bool {
        other.iter().all(|(peer, count)| count <= self.get(peer))
    }

    /// Checks the invariant, for deserialized counts.
    pub fn is_sound(&self) -> bool {
        self.0.windows(2).all(|pair| pair[0].0 < pair[1].0) && self.0.iter().all(|(_, count)| *count > 0)
    }

    fn place(&self, peer: RoleId) -> Result<usize, usize> {
        self.0.binary_search_by_key(&peer, |(known, _)| *known)
    }
}

impl FromIterator<(RoleId, u64)> for Counts {
    fn from_iter<I: IntoIterator<Item = (RoleId, u64)>>(numbers: I) -> Self {
        let mut counts = Counts::default();
        numbers.into_iter().for_each(|(peer, count)| counts.set(peer, count));
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeros_are_not_stored() {
        let mut counts: Counts = [(RoleId(3), 2), (RoleId(1), 0), (RoleId(0), 7)].into_iter().collect();
        assert_eq!(counts.iter().collect::<Vec<_>>(), [(RoleId(0), 7), (RoleId(3), 2)]);
        assert_eq!((counts.get(RoleId(3)), counts.get(RoleId(9))), (2, 0));
        assert_eq!((counts.add(RoleId(9)), counts.add(RoleId(3))), (1, 3));
        assert!(counts.is_sound());
        let mut less = counts.clone();
        less.set(RoleId(3), 0);
        assert!(counts.covers(&less) && !less.covers(&counts) && less.get(RoleId(3)) == 0);
        assert!(!Counts(vec![(RoleId(1), 1), (RoleId(1), 1)]).is_sound());
    }
}
