//! Implements the round-robin queue in which sessions and steps wait for a limit, with a *lane* for each key. A higher priority comes
//! first, then the lane that has waited longest for its turn.
//!
//! The queue is derived from its items, so the caller stores each item's `turn`: after taking an item, it sets a new `turn` on the next
//! item of that lane. That is unnecessary while there is only one lane.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The derived order is the order within a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Item<Id> {
    priority: Reverse<i32>,
    id: Id,
    /// The log index since which the item has waited for its turn.
    turn: u64,
    /// The item waits while its lane has this many active items.
    max_active: u64,
}

impl<Id: Copy> Item<Id> {
    pub(crate) fn new(id: Id, priority: i32, turn: u64, max_active: Option<u64>) -> Self {
        Item { priority: Reverse(priority), id, turn, max_active: max_active.unwrap_or(u64::MAX) }
    }

    fn rank(&self) -> Rank<Id> {
        (self.priority, self.turn, self.id)
    }
}

/// Orders the first items of different lanes.
pub(super) type Rank<Id> = (Reverse<i32>, u64, Id);

#[derive(Debug, PartialEq, Eq)]
struct Lane<Id> {
    waiting: BTreeSet<Item<Id>>,
    active: u64,
}

impl<Id: Copy + Ord> Lane<Id> {
    /// The rank of the lane's first item, or `None` if no item can be taken.
    fn rank(&self) -> Option<Rank<Id>> {
        self.waiting.first().filter(|first| self.active < first.max_active).map(Item::rank)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct FairQueue<Id> {
    /// Only the lanes with a waiting or active item.
    lanes: BTreeMap<String, Lane<Id>>,
    /// The lanes from which an item can be taken.
    open: BTreeMap<Rank<Id>, String>,
}

impl<Id> Default for FairQueue<Id> {
    fn default() -> Self {
        FairQueue { lanes: BTreeMap::new(), open: BTreeMap::new() }
    }
}

impl<Id: Copy + Ord> FairQueue<Id> {
    pub(crate) fn is_empty(&self) -> bool {
        self.lanes.is_empty()
    }

    pub(super) fn set_waiting(&mut self, lane: String, item: Item<Id>, is_waiting: bool) {
        self.change(lane, |lane| _ = if is_waiting { lane.waiting.insert(item) } else { lane.waiting.remove(&item) });
    }

    /// Increments or decrements a lane's count of active items.
    pub(super) fn set_active(&mut self, lane: String, is_active: bool) {
        self.change(lane, |lane| lane.active = if is_active { lane.active + 1 } else { lane.active - 1 });
    }

    fn change(&mut self, name: String, change: impl FnOnce(&mut Lane<Id>)) {
        let mut lane = self.lanes.remove(&name).unwrap_or(Lane { waiting: BTreeSet::new(), active: 0 });
        if let Some(rank) = lane.rank() {
            self.open.remove(&rank);
        }
        change(&mut lane);
        self.open.extend(lane.rank().map(|rank| (rank, name.clone())));
        if lane.active > 0 || !lane.waiting.is_empty() {
            self.lanes.insert(name, lane);
        }
    }

    /// Whether an item, in the queue or not, is the first of its lane, and the lane has capacity for it.
    pub(super) fn leads_lane(&self, lane: &str, item: &Item<Id>) -> bool {
        let leads = |lane: &Lane<Id>| lane.active < item.max_active && lane.waiting.first().is_none_or(|it| it >= item);
        self.lanes.get(lane).is_none_or(leads)
    }

    /// Whether an item comes before those of the other lanes.
    pub(super) fn leads_others(&self, lane: Option<&str>, item: &Item<Id>) -> bool {
        self.open.iter().find(|(_, name)| Some(name.as_str()) != lane).is_none_or(|(rank, _)| item.rank() < *rank)
    }

    pub(crate) fn first(&self) -> Option<Id> {
        self.open.keys().next().map(|(.., id)| *id)
    }

    pub(super) fn waiting(&self) -> u64 {
        self.lanes.values().map(|lane| lane.waiting.len() as u64).sum()
    }

    pub(super) fn lanes(&self) -> usize {
        self.lanes.len()
    }

    pub(super) fn first_in(&self, lane: &str) -> Option<Id> {
        self.lanes.get(lane)?.waiting.first().map(|item| item.id)
    }

    /// The items that would be taken one after another, if none ended meanwhile.
    pub(crate) fn next(&self, count: usize) -> Vec<Rank<Id>> {
        let lanes = self.open.iter().take(count).filter_map(|(rank, name)| Some((*rank, self.lanes.get(name)?)));
        let mut heads: BTreeMap<_, _> =
            lanes.map(|(rank, lane)| (rank, (lane.active, lane.waiting.iter().skip(1)))).collect();
        let mut taken = Vec::new();
        // Simulate the new turns with values above any log index.
        for turn in (u64::MAX / 2..).take(count) {
            let Some((rank, (active, mut rest))) = heads.pop_first() else { break };
            taken.push(rank);
            if let Some(item) = rest.next().filter(|item| active + 1 < item.max_active) {
                heads.insert((item.priority, turn, item.id), (active + 1, rest));
            }
        }
        taken
    }
}
