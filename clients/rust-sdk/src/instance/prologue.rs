//! Saves the values of `uuid`, `random` and `now` from before a role's loop, so that a restored role gets them again.
//!
//! A restored role runs that code again, and must get the same values. The loop's first round also precedes the first checkpoint if
//! that is at the end of the loop. So those draws are remembered by call site, and a site that draws again later is in the loop.

use std::collections::{BTreeMap, HashMap};
use std::panic::Location;

use serde::{Deserialize, Serialize};

use super::matching::landmarks::Landmarks;

const DRAW: &str = "draw";
const TIME: &str = "now";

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
    #[serde(default)]
    pub(super) landmarks: Landmarks,
    /// The kinds and places at which a restored role has drawn, and that its checkpoint does not know.
    #[serde(skip)]
    unknown: Vec<(&'static str, String)>,
}

impl Prologue {
    pub(super) fn is_empty(&self) -> bool {
        self.sites.is_empty()
    }

    pub(super) fn has_times(&self) -> bool {
        !self.times.is_empty()
    }

    pub(super) fn record_time(&mut self, location: &Location, now_ms: u64) {
        self.times.insert(self.landmarks.identify(TIME, location).0, now_ms);
    }

    pub(super) fn exclude_time(&mut self, location: &Location) {
        if self.has_times() {
            self.times.remove(&self.landmarks.identify(TIME, location).0);
        }
    }

    pub(super) fn time(&mut self, location: &Location) -> Option<u64> {
        let site = self.revisit(TIME, location);
        self.times.get(&site).copied()
    }

    /// A place that got a new value, although it may be one from before the loop that the restored role has not passed.
    pub(super) fn take_doubt(&mut self) -> Option<String> {
        let unknown = std::mem::take(&mut self.unknown);
        let is_ambiguous = self.landmarks.is_ambiguous() && (self.has_times() || !self.is_empty());
        let has_value = |site: &String| self.sites.contains_key(site) || self.times.contains_key(site);
        unknown
            .into_iter()
            .find(|(kind, _)| is_ambiguous || self.landmarks.missing(kind).any(has_value))
            .map(|(_, place)| place)
    }

    fn revisit(&mut self, kind: &'static str, location: &Location) -> String {
        let (site, is_new) = self.landmarks.identify(kind, location);
        let has_value = self.sites.contains_key(&site) || self.times.contains_key(&site);
        let is_doubtful = is_new || self.landmarks.is_ambiguous() || (self.landmarks.is_contested(&site) && !has_value);
        self.unknown.extend(is_doubtful.then(|| (kind, location.to_string())));
        site
    }

    /// Notes a draw before the first checkpoint.
    pub(super) fn record(&mut self, site: Site, number: u64) {
        let ranges = self.sites.entry(self.landmarks.identify(DRAW, site.location).0).or_default();
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == number => *last = number,
            _ => ranges.push((number, number)),
        }
    }

    /// Notes a later draw.
    pub(super) fn exclude(&mut self, site: Site) {
        if !site.is_held && !self.sites.is_empty() {
            self.sites.remove(&self.landmarks.identify(DRAW, site.location).0);
        }
    }

    /// The number that the site drew the first time, unless it is in the loop.
    pub(super) fn repeat(&mut self, site: Site) -> Option<u64> {
        let site = self.revisit(DRAW, site.location);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn site() -> Site {
        Site { location: Location::caller(), is_held: false }
    }

    #[test]
    fn a_renamed_variable_in_the_column_of_a_draw_in_the_loop_is_reported() {
        let id = site();
        let item = site();
        let name = site();
        for (has_fixed_anchor, added_lines) in [(false, 0), (true, 0), (true, 5)] {
            let prologue = &mut Prologue::default();
            prologue.landmarks.anchor = Some(id.location.line());
            prologue.record(id, 1);
            prologue.exclude(item);

            prologue.landmarks.note_rebuild();
            prologue.landmarks.anchor = Some(name.location.line() - added_lines);
            prologue.landmarks.has_fixed_anchor = has_fixed_anchor;
            assert_eq!(prologue.repeat(name), None);
            assert_eq!(prologue.take_doubt(), Some(name.location.to_string()));
        }
    }
}
