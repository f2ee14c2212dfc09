//! Stops a role that resumes from a checkpoint if it repeats a call from before its loop.
//!
//! A checkpoint holds the sites of the calls before the first checkpoint, and the call that followed it. A restored role may make that
//! call from one of those sites, as with a priming read, provided that it then continues behind it.

use std::panic::Location;

use serde::{Deserialize, Serialize};

use super::landmarks::Landmarks;
use super::memos::Memos;

/// Only so many calls before and after the first checkpoint are looked at.
const EXAMINED_CALLS: usize = 16;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Call {
    site: Option<String>,
    what: String,
    duration_ms: Option<u64>,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Saved {
    pub(crate) landmarks: Landmarks,
    /// A site that is used again after a checkpoint is in the loop, and is removed.
    sites: Vec<String>,
    next: Option<Call>,
}

#[derive(Default)]
pub(crate) struct Setup {
    pub(crate) is_enabled: bool,
    pub(crate) saved: Saved,
    is_in_loop: bool,
    examined: usize,
    awaits_next: bool,
    /// From a restore until the role has caught up: the call that followed the checkpoint, and a place that has stood in for it.
    restored: Option<(Call, Option<String>)>,
}

impl Setup {
    pub(crate) fn save(&self) -> Option<&Saved> {
        Some(&self.saved).filter(|saved| !saved.sites.is_empty())
    }

    pub(crate) fn restore(&mut self, saved: Option<Saved>) {
        self.is_in_loop = true;
        self.saved = saved.filter(|_| self.is_enabled).unwrap_or_default();
        self.restored = self.saved.next.clone().map(|next| (next, None));
    }

    /// A checkpoint is about to be sent, with the role's next call.
    pub(crate) fn await_next(&mut self) {
        self.saved.next = None;
        self.awaits_next = true;
    }

    pub(crate) fn note_call(
        &mut self,
        memos: &mut Memos,
        what: &str,
        duration_ms: Option<u64>,
        location: Option<&Location>,
    ) {
        self.examined += 1;
        let is_wanted = self.examined <= EXAMINED_CALLS || self.awaits_next || self.restored.is_some();
        if !self.is_enabled || !is_wanted || (self.is_in_loop && self.saved.sites.is_empty()) {
            return;
        }
        // An edit may have put a guard around a call, so the order of the places proves nothing.
        self.saved.landmarks.anchor = Some(0);
        let site = location.map(|location| self.saved.landmarks.identify(what, location).0);
        let call = Call { site, what: what.to_owned(), duration_ms };
        if std::mem::take(&mut self.awaits_next) {
            self.saved.next = Some(call.clone());
        }
        let own = location.filter(|_| call.site.as_ref().is_some_and(|site| self.saved.sites.contains(site)));
        match (self.restored.take(), own) {
            (None, _) if self.is_in_loop => self.saved.sites.retain(|site| Some(site) != call.site.as_ref()),
            (None, _) => self.saved.sites.extend(call.site),
            (Some((next, place)), _) if next.site == call.site => {
                if let Some(place) = place {
                    stop(memos, &next.what, &place);
                }
            }
            (Some((next, place)), Some(own)) if next.what == what && next.duration_ms == duration_ms => {
                self.restored = Some((next, place.or_else(|| Some(own.to_string()))));
            }
            (Some((_, None)), Some(own)) => stop(memos, what, &own.to_string()),
            (Some(_), _) => {}
        }
    }

    pub(crate) fn has_suspect(&self) -> bool {
        matches!(self.restored, Some((_, Some(_))))
    }

    /// `is_unchanged` means that the state is that from which the role was restored. Returns a warning.
    pub(crate) fn pass_checkpoint(&mut self, memos: &mut Memos, is_unchanged: bool) -> Option<String> {
        if !std::mem::replace(&mut self.is_in_loop, true) {
            self.examined = 0;
        }
        let (next, place) = self.restored.take().filter(|_| is_unchanged)?;
        // Any call but a sleep has a result, which the loop may have used.
        if next.duration_ms.is_none() {
            return Some(describe(&next.what, &place?));
        }
        stop(memos, &next.what, &place?);
        None
    }
}

fn stop(memos: &mut Memos, what: &str, place: &str) {
    memos.dispute(&format!("setup/{what}"), &describe(what, place));
}

fn describe(what: &str, place: &str) -> String {
    format!(
        "the role was restored from a checkpoint, but repeats {what} at {place}, which comes before its loop; make that call only if \
         `ctx.restored()` is `None`"
    )
}
