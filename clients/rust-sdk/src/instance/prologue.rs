//! The values of `uuid`, `random` and `now` that a role draws before its loop.
//!
//! A restored role runs that code again, and must get the same values. The loop's first round also precedes the first checkpoint if
//! that is at the end of the loop. So those draws are remembered by call site, and a site that draws again later is in the loop.

use std::collections::{BTreeMap, HashMap};
use std::panic::Location;

use serde::{Deserialize, Serialize};

/// Where a value is drawn.
#[derive(Clone, Copy)]
pub(crate) struct Site {
    pub(crate) location: &'static Location<'static>,
    /// A generator that was created there before the loop draws it, so it says nothing about the site.
    pub(crate) is_held: bool,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Prologue {
    /// The ranges of numbers that each site drew. Those of a site in the loop are removed.
    sites: BTreeMap<String, Vec<(u64, u64)>>,
    /// The last time that each site read, in milliseconds. That of a site in the loop is removed.
    #[serde(default)]
    times: BTreeMap<String, u64>,
    /// How many numbers of each site a restored role has drawn again.
    #[serde(skip)]
    repeated: HashMap<String, u64>,
}

impl Prologue {
    pub(super) fn is_empty(&self) -> bool {
        self.sites.is_empty()
    }

    pub(super) fn has_times(&self) -> bool {
        !self.times.is_empty()
    }

    pub(super) fn record_time(&mut self, location: &Location, now_ms: u64) {
        self.times.insert(location.to_string(), now_ms);
    }

    pub(super) fn exclude_time(&mut self, location: &Location) {
        if self.has_times() {
            self.times.remove(&location.to_string());
        }
    }

    pub(super) fn time(&self, location: &Location) -> Option<u64> {
        self.times.get(&location.to_string()).copied()
    }

    /// Notes a draw before the first checkpoint.
    pub(super) fn record(&mut self, site: Site, number: u64) {
        let ranges = self.sites.entry(site.location.to_string()).or_default();
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == number => *last = number,
            _ => ranges.push((number, number)),
        }
    }

    /// Notes a later draw.
    pub(super) fn exclude(&mut self, site: Site) {
        if !site.is_held && !self.sites.is_empty() {
            self.sites.remove(&site.location.to_string());
        }
    }

    /// The number that the site drew the first time, unless it is in the loop.
    pub(super) fn repeat(&mut self, site: Site) -> Option<u64> {
        let site = site.location.to_string();
        let ranges = self.sites.get(&site)?;
        let count = self.repeated.entry(site).or_default();
        *count += 1;
        let mut skipped = *count - 1;
        ranges.iter().find_map(|(first, last)| {
            let number = first + skipped;
            skipped = skipped.saturating_sub(last - first + 1);
            (number <= *last).then_some(number)
        })
    }
}
