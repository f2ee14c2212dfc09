//! Defines the replicated clock that applications and their timers use, which follows real time.
//!
//! Entry time counts only the time in which a node runs, as leases and restart budgets need. Applications see it with an offset, which the
//! leader sets from the nodes' wall clocks.
//!
//! Entry time also drives request deduplication. Agents measure step timeouts and restart delays on their own monotonic
//! clocks.
//!
//! Invariant: no command of an application has an earlier time than the one before it.

use serde::{Deserialize, Serialize};

use crate::ids::EntryTime;

/// A longer step forward counts as an outage.
const MIN_OUTAGE_MS: u64 = 1_000;

/// Converts entry time to the time of applications. The two are equal until the clock is first set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SessionClock {
    offset_ms: Option<i64>,
    /// The time of the last command. If the offset is lowered, the clock stays here until it has caught up.
    latest: EntryTime,
    /// The time of the last command before the latest outage, and the outage's last millisecond.
    outage: Option<(EntryTime, EntryTime)>,
}

impl SessionClock {
    /// `None` until the clock is first set.
    pub fn offset_ms(&self) -> Option<i64> {
        self.offset_ms
    }

    /// The time of applications at an entry time.
    pub fn at(&self, time: EntryTime) -> EntryTime {
        EntryTime(time.0.saturating_add_signed(self.offset_ms.unwrap_or(0))).max(self.latest)
    }

    pub fn latest(&self) -> Option<EntryTime> {
        self.offset_ms.map(|_| self.latest)
    }

    pub fn outage(&self) -> Option<(EntryTime, EntryTime)> {
        self.outage
    }

    /// Returns the time of a command in an entry with this time.
    pub fn advance(&mut self, time: EntryTime) -> EntryTime {
        if self.offset_ms.is_some() {
            self.latest = self.at(time);
        }
        self.at(time)
    }

    /// Changes the offset at an entry time. The clock never reads less than `floor`.
    pub fn set(&mut self, offset_ms: i64, time: EntryTime, floor: EntryTime) {
        let before = self.at(time);
        self.offset_ms = Some(offset_ms);
        self.latest = floor;
        let after = self.at(time);
        if after.0.saturating_sub(before.0) > MIN_OUTAGE_MS {
            self.outage = Some((floor, EntryTime(after.0 - 1)));
        }
    }
}
