//! A session's timers. A wait for a signal has one too, and a child's start and end are timers that fire with an outcome.

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use crate::apps::model::{ChildOutcome, FiredTimer, Payload};
use crate::ids::EntryTime;

/// The time of a timer that never fires.
pub(crate) const NEVER: EntryTime = EntryTime(u64::MAX);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Timer {
    pub(crate) role: RoleId,
    pub(crate) key: String,
    pub(crate) due: EntryTime,
    pub(crate) fired: bool,
    pub(crate) outcome: Option<Box<ChildOutcome>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Timers(Vec<Timer>);

impl Timers {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Timer> {
        self.0.iter()
    }

    pub(crate) fn get(&self, role: RoleId, key: &str) -> Option<&Timer> {
        self.0.iter().find(|timer| timer.role == role && timer.key == key)
    }

    /// Starts a timer, unless it exists.
    pub(crate) fn set(&mut self, role: RoleId, key: &str, due: EntryTime) {
        if self.get(role, key).is_none() {
            self.0.reserve_exact(1);
            self.0.push(Timer { role, key: key.to_owned(), due, fired: false, outcome: None });
        }
    }

    pub(crate) fn add_fired(&mut self, role: RoleId, FiredTimer { key, time, outcome }: FiredTimer) {
        self.0.push(Timer { role, key, due: time, fired: true, outcome });
    }

    pub(crate) fn remove(&mut self, role: RoleId, matches: impl Fn(&Timer) -> bool) {
        self.0.retain(|timer| timer.role != role || !matches(timer));
    }

    pub(crate) fn next_due(&self) -> Option<EntryTime> {
        self.0.iter().filter(|timer| !timer.fired && timer.due != NEVER).map(|timer| timer.due).min()
    }

    /// The times of the timers that have not fired.
    pub(crate) fn pending_mut(&mut self) -> impl Iterator<Item = &mut EntryTime> {
        self.0.iter_mut().filter(|timer| !timer.fired).map(|timer| &mut timer.due)
    }

    /// Moves the timers that came due in an outage to its end, so that their roles continue at the real time. They keep their order.
    pub(crate) fn skip_outage(&mut self, (start, end): (EntryTime, EntryTime)) {
        let is_missed = |due: &&mut EntryTime| (start..end).contains(&**due);
        if self.pending_mut().any(|due| is_missed(&due)) {
            self.0.sort_by_key(|timer| timer.due);
            self.pending_mut().filter(is_missed).for_each(|due| *due = end);
        }
    }

    /// Fires the timers that are due, and returns whether there were any.
    pub(crate) fn fire(&mut self, now: EntryTime) -> bool {
        let mut any = false;
        for timer in self.0.iter_mut().filter(|timer| !timer.fired && timer.due <= now) {
            (timer.fired, any) = (true, true);
        }
        any
    }

    pub(crate) fn fired(&self) -> impl Iterator<Item = (RoleId, FiredTimer)> {
        let notice =
            |timer: &Timer| FiredTimer { key: timer.key.clone(), time: timer.due, outcome: timer.outcome.clone() };
        self.0.iter().filter(|timer| timer.fired).map(move |timer| (timer.role, notice(timer)))
    }

    pub(crate) fn results_mut(&mut self) -> impl Iterator<Item = &mut Payload> {
        self.0.iter_mut().filter_map(|timer| Some(&mut timer.outcome.as_mut()?.result))
    }
}
