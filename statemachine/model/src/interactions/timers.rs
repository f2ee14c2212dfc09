//! Stores and fires a session's timers. A wait for a signal has one too, and a child's start and end are timers that fire with an outcome.

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use crate::ids::EntryTime;
use crate::journal::{ChildOutcome, FiredTimer};
use crate::shared::{Listed, Listing};
use crate::values::payload::Payload;

/// The time of a timer that never fires.
pub const NEVER: EntryTime = EntryTime(u64::MAX);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timer {
    pub role: RoleId,
    pub key: String,
    pub due: EntryTime,
    pub fired: bool,
    pub outcome: Option<Box<ChildOutcome>>,
}

impl Listed for Timer {
    /// When it is due, or `None` once it has fired.
    type Tag = Option<EntryTime>;

    fn key(&self) -> &str {
        &self.key
    }

    fn tags(&self) -> impl Iterator<Item = Self::Tag> {
        std::iter::once((!self.fired).then_some(self.due))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timers(Listing<Timer>);

impl Timers {
    pub fn iter(&self) -> impl Iterator<Item = &Timer> {
        self.0.iter()
    }

    pub fn get(&self, role: RoleId, key: &str) -> Option<&Timer> {
        self.0.with_key(key).map(|(_, timer)| timer).find(|timer| timer.role == role)
    }

    /// Starts a timer, unless it exists.
    pub fn set(&mut self, role: RoleId, key: &str, due: EntryTime) {
        if self.get(role, key).is_none() {
            self.0.push(Timer { role, key: key.to_owned(), due, fired: false, outcome: None });
        }
    }

    pub fn add_fired(&mut self, role: RoleId, FiredTimer { key, time, outcome }: FiredTimer) {
        self.0.push(Timer { role, key, due: time, fired: true, outcome });
    }

    pub fn remove(&mut self, role: RoleId, matches: impl Fn(&Timer) -> bool) {
        self.0.extract(|timer| timer.role == role && matches(timer));
    }

    pub fn remove_key(&mut self, role: RoleId, key: &str) {
        self.0.remove_key(key, |timer| timer.role == role);
    }

    pub fn next_due(&self) -> Option<EntryTime> {
        self.0.lowest(Some(EntryTime(0))..=Some(NEVER)).map(|at| self.0[at].due).filter(|due| *due != NEVER)
    }

    /// The times of the timers that have not fired.
    pub fn pending_mut(&mut self) -> impl Iterator<Item = &mut EntryTime> {
        self.0.values_mut().filter(|timer| !timer.fired).map(|timer| &mut timer.due)
    }

    /// Moves the timers that came due in an outage to its end, so that their roles continue at the real time. They keep their order.
    pub fn skip_outage(&mut self, (start, end): (EntryTime, EntryTime)) {
        let is_missed = |timer: &Timer| !timer.fired && (start..end).contains(&timer.due);
        if start < end && self.0.lowest(Some(start)..=Some(end)).is_some_and(|at| is_missed(&self.0[at])) {
            let mut timers = Vec::from_iter(std::mem::take(&mut self.0));
            timers.sort_by_key(|timer| timer.due);
            self.0 = timers.into_iter().collect();
            self.0.update_all(is_missed, |timer| timer.due = end);
        }
    }

    /// Fires the timers that are due, and returns whether there were any.
    pub fn fire(&mut self, now: EntryTime) -> bool {
        let mut any = false;
        while let Some(at) = self.0.lowest(Some(EntryTime(0))..=Some(now)) {
            self.0.get_mut(at).fired = true;
            any = true;
        }
        any
    }

    pub(crate) fn fired(&self) -> impl Iterator<Item = (RoleId, FiredTimer)> {
        let notice =
            |timer: &Timer| FiredTimer { key: timer.key.clone(), time: timer.due, outcome: timer.outcome.clone() };
        self.0.tagged(None).map(move |(_, timer)| (timer.role, notice(timer)))
    }

    pub(crate) fn results_mut(&mut self) -> impl Iterator<Item = &mut Payload> {
        self.0.values_mut().filter_map(|timer| Some(&mut timer.outcome.as_mut()?.result))
    }
}

/// The time at which a wait ends, as the ledger records it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deadline {
    /// A digest of the wait's name, subject and timeout.
    pub wait: u64,
    pub due: EntryTime,
    /// Until then, `due` is the agent's estimate.
    pub is_fixed: bool,
}
