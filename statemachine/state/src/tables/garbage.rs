//! Finds the blobs that the state refers to, and those that it never will, which can be deleted from the blob store.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use rekindle_model::ids::Generation;
use rekindle_model::revision::Code;
use rekindle_model::session::SessionHead;
use rekindle_model::values::blobs::{Lifetime, Name, Reference};

use crate::history::{details_key, journals_key, summary_key, values};
use crate::tables::Apps;

impl Apps {
    /// The blobs of revisions and unfinished sessions, without the outputs that have moved to the history store. Some may be repeated.
    pub fn references(&self) -> impl Iterator<Item = Reference> {
        self.bundles().cloned().chain(self.sessions().flat_map(references))
    }

    fn bundles(&self) -> impl Iterator<Item = &Reference> {
        self.revisions.values().filter_map(|revision| match &revision.spec.code {
            Code::Stored(bundle) => Some(bundle),
            Code::Bundle(_) | Code::Directory(_) => None,
        })
    }

    /// The blobs in `found` that no entry refers to or will refer to. The state must be at least as recent as the listing of the store, and
    /// the caller must exclude uploads that it has yet to propose. `get` reads the history store; an unreadable record keeps its blobs.
    ///
    /// An upload stays for as long as the history has a session with its id.
    pub fn garbage<V: AsRef<[u8]>, E>(
        &self,
        found: Vec<Name>,
        get: impl Fn(&[u8]) -> Result<Option<V>, E>,
    ) -> Vec<Name> {
        self.exact_garbage(found, get, |_, _| true)
    }

    /// Like [`Apps::garbage`], but includes the uploads of an id's other runs. `refers` tells whether a finished session refers to a blob.
    pub fn exact_garbage<V: AsRef<[u8]>, E>(
        &self,
        mut found: Vec<Name>,
        get: impl Fn(&[u8]) -> Result<Option<V>, E>,
        mut refers: impl FnMut(Generation, &Name) -> bool,
    ) -> Vec<Name> {
        let is_stored = |key: &[u8]| !matches!(get(key), Ok(None));
        let needed_by = |generation: Generation| -> Option<BTreeSet<Name>> {
            if let Some(session) = self.session(generation) {
                return Some(blobs(session).collect());
            }
            let key = journals_key(generation);
            let Some(journals) = get(&key).ok()? else { return Some(BTreeSet::new()) };
            let (_, values) = values(&key, journals.as_ref())?;
            Some(values.iter().filter_map(Reference::of).map(|it| it.name).collect())
        };
        // Reading every session is slow, and needed only for a blob whose own session is unknown.
        let everywhere = OnceCell::<BTreeSet<Name>>::new();
        let is_used = |name: &Name| {
            everywhere
                .get_or_init(|| self.sessions().flat_map(blobs).chain(self.history.borrowed_blobs()).collect())
                .contains(name)
        };
        let is_code = |name: &Name| self.bundles().any(|bundle| bundle.name == *name);
        let mut own: Option<(Generation, Option<BTreeSet<Name>>)> = None;
        found.sort_unstable();
        found.retain(|name| match *name {
            Name::Uploaded { id, .. } => {
                let holder = || self.history.holder(&id, |key| get(key).ok().flatten());
                let is_kept = self.history.has_hash(&id, is_stored)
                    && holder().is_none_or(|it| !it.kind.is_erased() && refers(it.generation, name));
                !is_kept && !is_code(name) && !is_used(name)
            }
            Name::Archived { expires_second, .. } => !self.history.may_have_until(expires_second),
            Name::Reported { session, lifetime: Lifetime::History, .. } => {
                // A tombstone has only a summary.
                let is_finished = || is_stored(&summary_key(session)) && is_stored(&details_key(session));
                self.session(session).is_none() && !is_finished() && !is_used(name)
            }
            Name::Reported { session, epoch, sequence, .. } => {
                let is_applied = self.session(session).is_none_or(|session| {
                    let last_applied = if session.host().is_some() { session.placement.sequence } else { u64::MAX };
                    (epoch, sequence) <= (session.placement.epoch, last_applied)
                });
                own.take_if(|(generation, _)| *generation != session);
                let (_, needed) = own.get_or_insert_with(|| (session, needed_by(session)));
                is_applied && needed.as_ref().is_some_and(|needed| !needed.contains(name))
            }
        });
        found
    }
}

fn blobs(session: &SessionHead) -> impl Iterator<Item = Name> {
    references(session).map(|reference| reference.name)
}

fn references(session: &SessionHead) -> impl Iterator<Item = Reference> {
    let signals = session.signals.buffered.iter().map(|signal| &signal.payload);
    let child_inputs = session.children.unfinished.iter().map(|child| &child.request.input);
    let child_results = session.timers.iter().filter_map(|timer| timer.outcome.as_ref()).map(|child| &child.result);
    let values = signals.chain(child_inputs).chain(child_results);
    let values = values.chain(session.signals.successor.iter().flat_map(|successor| successor.values()));
    values.filter_map(Reference::of).chain(session.past.references())
}
