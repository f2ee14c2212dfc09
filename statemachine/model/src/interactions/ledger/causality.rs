//! Computes the causal order of the calls that a rollback has cut off. One call precedes another if its outcome had reached the other's
//! role, directly or through messages, before that role made its call.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::image::RoleId;

use super::LeftoverId;
use super::precedence::{MAX_ROLES, Predecessors};
use crate::rollback::{Cut, Rollbacks};

/// A message, with the positions of its send and its receive.
#[derive(Clone, Copy, Debug)]
pub struct Link {
    pub from: RoleId,
    pub sent: u64,
    /// Counts all of the sender's messages, from 1.
    pub number: u64,
    pub to: RoleId,
    pub received: Option<u64>,
}

impl Link {
    pub(crate) const MAX_ROLES: usize = MAX_ROLES;
}

/// A point in a role's journal. At one position, requests come before the event.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Point {
    Request(String),
    Outcome(String),
    /// The index of a [`Link`].
    Receive(usize),
}

/// The points of each role that rolls back, with their positions.
pub(super) type Points = BTreeMap<RoleId, Vec<(u64, Point)>>;

impl Rollbacks {
    /// Gives the new leftovers their ranks and predecessors. One that was claimed keeps them, because its effect has not moved.
    /// `links` are in causal order.
    pub fn order(&mut self, mut points: Points, links: &[Link]) {
        let mut followers = self.followers_of_uncut();
        for link in links {
            points.entry(link.from).or_default();
        }
        for (at, link) in links.iter().enumerate() {
            if let Some((own, received)) = points.get_mut(&link.to).zip(link.received) {
                own.push((received, Point::Receive(at)));
            }
        }
        for own in points.values_mut() {
            own.sort_unstable_by(|one, other| other.cmp(one));
        }
        let ends: Vec<_> = points.keys().map(|role| (*role, u64::MAX)).collect();
        let (mut clocks, mut in_transit) = (BTreeMap::new(), BTreeMap::new());
        for (at, (role, end)) in links.iter().map(|link| (link.from, link.sent)).chain(ends).enumerate() {
            let Some(own) = points.get_mut(&role) else { continue };
            let clock =
                clocks.entry(role).or_insert_with(|| Predecessors { cut: self.count, ..Predecessors::default() });
            while let Some((_, point)) = own.pop_if(|(position, _)| *position < end) {
                self.pass(role, &point, clock, &mut in_transit);
            }
            for id in links.get(at).and_then(|link| followers.remove(&(role, link.number))).unwrap_or_default() {
                if let Some(after) = self.leftover_mut(&id).and_then(|it| it.call.place.after.as_mut()) {
                    after.merge(clock);
                }
            }
            let mut carried = clock.clone();
            carried.sends.extend(links.get(at).map(|link| (role, link.number)));
            in_transit.insert(at, carried);
        }
    }

    /// The leftovers of earlier cuts, by the sender and the number of a preceding message that those cuts have left in place.
    fn followers_of_uncut(&self) -> BTreeMap<(RoleId, u64), Vec<LeftoverId>> {
        let mut followers: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (role, id, leftover) in self.leftovers().filter(|(.., it)| it.cut < self.count) {
            let Some(after) = &leftover.call.place.after else { continue };
            for sender in &after.uncut {
                followers.entry((*sender, after.last_send(*sender))).or_default().push((role, id.clone()));
            }
        }
        followers
    }

    /// Updates [`Predecessors::uncut`] after the last cut.
    pub(super) fn note_cut_senders(&mut self, cuts: &[Cut]) {
        let cut_roles: BTreeSet<RoleId> = cuts.iter().map(|cut| cut.role).collect();
        for leftover in self.effects.values_mut().flat_map(|effects| effects.displaced.values_mut()) {
            let Some(after) = &mut leftover.call.place.after else { continue };
            if leftover.cut == self.count {
                after.uncut = after.sends.keys().copied().collect();
            }
            after.uncut.retain(|sender| !cut_roles.contains(sender));
        }
    }

    fn pass(
        &mut self,
        role: RoleId,
        point: &Point,
        clock: &mut Predecessors,
        in_transit: &mut BTreeMap<usize, Predecessors>,
    ) {
        let leftovers = self.effects.get_mut(&role).map(|effects| &mut effects.displaced);
        match point {
            Point::Request(id) => {
                if let Some(leftover) = leftovers.and_then(|it| it.get_mut(id)) {
                    leftover
                        .call
                        .place
                        .after
                        .get_or_insert_with(|| Box::new(clock.clone()))
                        .sends
                        .clone_from(&clock.sends);
                }
            }
            Point::Outcome(id) => {
                if let Some(leftover) = leftovers.and_then(|it| it.get_mut(id)) {
                    self.ranks += 1;
                    clock.raise(
                        leftover.call.place.ranked_as.unwrap_or(role),
                        *leftover.call.place.rank.get_or_insert(self.ranks),
                    );
                }
            }
            Point::Receive(link) => {
                let carried = in_transit.remove(link).unwrap_or_default();
                clock.merge(&carried);
                for (sender, number) in carried.sends.into_iter().filter(|(sender, _)| *sender != role) {
                    let known = clock.sends.entry(sender).or_default();
                    *known = number.max(*known);
                }
                while clock.sends.len() > MAX_ROLES {
                    clock.sends.pop_last();
                }
                if clock.ranks.len() > MAX_ROLES {
                    clock.floor = std::mem::take(&mut clock.ranks).into_values().fold(clock.floor, u64::max);
                }
            }
        }
    }
}
