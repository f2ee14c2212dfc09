//! Orders leftovers: one precedes another if its outcome had reached the other's role, directly or through messages, before the request.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use super::LeftoverId;
use crate::apps::model::{Cut, Rollbacks};
use crate::encoding::is_default;

/// A clock with more roles than this is reduced to its greatest rank, which orders more leftovers than necessary. It keeps the sends
/// of the first roles only.
const MAX_ROLES: usize = 16;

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

/// A vector clock over the ranks of outcomes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Predecessors {
    /// The rollback that computed it. A leftover that no role has claimed since an earlier one is no predecessor.
    pub cut: u64,
    ranks: BTreeMap<RoleId, u64>,
    /// Applies to every role.
    floor: u64,
    /// For each role, the [`Link::number`] of its last preceding message that is rolled back, or that a later cut may roll back.
    pub sends: BTreeMap<RoleId, u64>,
    /// The senders that have not rolled back since. Their outcomes get their ranks only when they do. Empty below level 8.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) uncut: BTreeSet<RoleId>,
}

impl Predecessors {
    /// The greatest rank among the role's preceding outcomes, or 0.
    pub fn rank_of(&self, role: RoleId) -> u64 {
        self.ranks.get(&role).copied().unwrap_or(0).max(self.floor)
    }

    /// An upper bound for the [`Link::number`] of the role's last preceding message that is rolled back.
    pub(super) fn last_send(&self, role: RoleId) -> u64 {
        self.sends.get(&role).copied().unwrap_or(if self.sends.len() < MAX_ROLES { 0 } else { u64::MAX })
    }

    pub fn merge(&mut self, other: &Predecessors) {
        self.floor = self.floor.max(other.floor);
        for (role, rank) in &other.ranks {
            self.raise(*role, *rank);
        }
    }

    fn raise(&mut self, role: RoleId, rank: u64) {
        let known = self.ranks.entry(role).or_default();
        *known = rank.max(*known);
    }
}

/// A point in a role's journal. At one position, requests come before the event.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Point {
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
    pub(super) fn order(&mut self, mut points: Points, links: &[Link]) {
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
                if let Some(after) = self.leftover_mut(&id).and_then(|it| it.call.after.as_mut()) {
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
            let Some(after) = &leftover.call.after else { continue };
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
            let Some(after) = &mut leftover.call.after else { continue };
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
                    leftover.call.after.get_or_insert_with(|| Box::new(clock.clone())).sends.clone_from(&clock.sends);
                }
            }
            Point::Outcome(id) => {
                if let Some(leftover) = leftovers.and_then(|it| it.get_mut(id)) {
                    self.ranks += 1;
                    clock.raise(leftover.call.ranked_as.unwrap_or(role), *leftover.call.rank.get_or_insert(self.ranks));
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
