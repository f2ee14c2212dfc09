//! The crawl frontier: the pages that are still to be visited.
//!
//! Invariants
//! * breadth first: a page is handed out only when all pages that are fewer links away from the front page have been;
//! * pages of the same distance are handed out in text order: the order of their discovery does not matter;
//! * each page is handed out once;
//! * no more than `limit` pages are ever admitted, so the state that has to be saved is bounded.

use std::collections::BTreeSet;

use rekindle_examples::setting;
use serde::{Deserialize, Serialize};

use crate::message::Links;
use crate::site::Site;

/// Longer paths are not followed, because they tend to be crawler traps.
const MAX_PATH_BYTES: usize = 500;

/// The visited pages and those to visit. This is the master's whole state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Frontier {
    limit: usize,
    /// The pages to hand out next, all at the same distance from the front page.
    level: BTreeSet<String>,
    /// The pages that are one link further away.
    further: BTreeSet<String>,
    /// The pages that have been handed out.
    visited: BTreeSet<String>,
}

impl Frontier {
    /// A frontier of the front page only, which will admit `limit` pages.
    pub(crate) fn new(front_page: String, limit: usize) -> Self {
        Self { limit, level: BTreeSet::from([front_page]), further: BTreeSet::new(), visited: BTreeSet::new() }
    }

    /// The frontier that the variables `SITE` and `MAX_PAGES` describe.
    pub(crate) fn from_env() -> anyhow::Result<Self> {
        Ok(Self::new(Site::from_env()?.front_page(), setting::number("MAX_PAGES", 200)?))
    }

    /// Whether nothing is left to visit.
    pub(crate) fn is_empty(&self) -> bool {
        self.level.is_empty() && self.further.is_empty()
    }

    /// Begins a round: at most `pages` pages, of the same distance from the front page.
    pub(crate) fn round(&mut self, pages: usize) -> Vec<Option<String>> {
        if self.level.is_empty() {
            self.level = std::mem::take(&mut self.further);
        }
        (0..pages).map(|_| self.next()).collect()
    }

    /// Ends a round with the links that were found in it.
    pub(crate) fn admit(&mut self, links: Links) {
        for link in links {
            if self.known() < self.limit && link.len() <= MAX_PATH_BYTES && !self.knows(&link) {
                self.further.insert(link);
            }
        }
    }

    /// How many pages were handed out.
    pub(crate) fn visited(&self) -> usize {
        self.visited.len()
    }

    fn next(&mut self) -> Option<String> {
        let path = self.level.pop_first()?;
        self.visited.insert(path.clone());
        Some(path)
    }

    fn known(&self) -> usize {
        self.level.len() + self.further.len() + self.visited.len()
    }

    fn knows(&self, path: &str) -> bool {
        self.visited.contains(path) || self.level.contains(path) || self.further.contains(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn links(paths: &[&str]) -> Links {
        paths.iter().map(|path| (*path).to_owned()).collect()
    }

    fn pair(a: &str, b: &str) -> [Option<String>; 2] {
        [a, b].map(|path| Some(path.to_owned()).filter(|path| !path.is_empty()))
    }

    #[test]
    fn goes_breadth_first_in_text_order() {
        let mut frontier = Frontier::new("/".into(), 100);
        assert_eq!(frontier.round(2), pair("/", ""));
        frontier.admit(links(&["/c", "/a", "/b"]));
        assert_eq!(frontier.round(2), pair("/a", "/b"));
        // `/a/1` is found before `/c` is visited and sorts first, but it is one link further away.
        frontier.admit(links(&["/a/1"]));
        assert_eq!(frontier.round(2), pair("/c", ""));
        assert_eq!(frontier.round(2), pair("/a/1", ""));
        assert!(frontier.is_empty());
        assert_eq!(frontier.visited(), 5);
    }

    #[test]
    fn the_order_of_discovery_within_a_level_does_not_matter() {
        let order = |first: &[&str], second: &[&str]| {
            let mut frontier = Frontier::new("/".into(), 100);
            frontier.round(2);
            frontier.admit(links(first));
            frontier.admit(links(second));
            let mut order = Vec::new();
            while !frontier.is_empty() {
                order.push(frontier.round(2));
            }
            order
        };
        assert_eq!(order(&["/d", "/a"], &["/c", "/b", "/a"]), order(&["/c", "/a"], &["/b", "/d"]));
    }

    #[test]
    fn hands_each_page_out_once() {
        let mut frontier = Frontier::new("/".into(), 100);
        frontier.round(2);
        frontier.admit(links(&["/", "/a"]));
        assert_eq!(frontier.round(2), pair("/a", ""));
        frontier.admit(links(&["/", "/a"]));
        assert!(frontier.is_empty());
    }

    #[test]
    fn admits_no_more_than_its_limit_and_no_traps() {
        let mut frontier = Frontier::new("/".into(), 3);
        frontier.round(2);
        frontier.admit(links(&[&format!("/{}", "0".repeat(MAX_PATH_BYTES)), "/a", "/b", "/c"]));
        assert_eq!(frontier.round(2), pair("/a", "/b"));
        assert!(frontier.is_empty());
    }

    #[test]
    fn resumes_from_its_checkpoint() {
        let mut frontier = Frontier::new("/".into(), 100);
        frontier.round(2);
        frontier.admit(links(&["/a", "/b", "/c"]));
        frontier.round(2);
        frontier.admit(links(&["/d"]));
        let saved = serde_json::to_value(&frontier).expect("JSON");
        let mut restored: Frontier = serde_json::from_value(saved).expect("a frontier");
        assert_eq!(restored, frontier);
        assert_eq!(restored.round(2), pair("/c", ""));
    }
}
