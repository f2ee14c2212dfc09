//! Finds the blobs that the state refers to, and those that it never will.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use crate::apps::history::summary_key;
use crate::apps::model::{AppSession, Code, Lifetime, Name, Reference};
use crate::apps::state::Apps;
use crate::ids::Generation;

impl Apps {
    /// The blobs of revisions and unfinished sessions, without the outputs that have moved to the history store. Some may be repeated.
    pub fn references(&self) -> impl Iterator<Item = Reference> {
        let values = self.sessions.values().flat_map(|session| {
            let outputs = session.roles.iter().flat_map(|role| &role.outputs.recent);
            references(session).chain(outputs.filter_map(Reference::of))
        });
        self.bundles().cloned().chain(values)
    }

    fn bundles(&self) -> impl Iterator<Item = &Reference> {
        self.revisions.values().filter_map(|revision| match &revision.spec.code {
            Code::Stored(bundle) => Some(bundle),
            Code::Bundle(_) | Code::Directory(_) => None,
        })
    }

    /// The blobs in `found` that no entry refers to or will refer to. The state must be at least as recent as the listing of the store, and
    /// the caller must exclude uploads that it has yet to propose. `is_stored` tells whether the history store has a key.
    pub fn garbage(&self, mut found: Vec<Name>, is_stored: impl Fn(&[u8]) -> bool) -> Vec<Name> {
        // Reading every session is slow, and needed only for a blob whose own session is unknown.
        let everywhere = OnceCell::<BTreeSet<Name>>::new();
        let is_used = |name: &Name| {
            everywhere.get_or_init(|| self.sessions.values().flat_map(|it| blobs(it)).collect()).contains(name)
        };
        let is_code = |name: &Name| self.bundles().any(|bundle| bundle.name == *name);
        let mut own: Option<(Generation, BTreeSet<Name>)> = None;
        found.sort_unstable();
        found.retain(|name| match *name {
            Name::Uploaded { id, .. } => !self.history.has_hash(&id, &is_stored) && !is_code(name) && !is_used(name),
            Name::Archived { expires_second, .. } => !self.history.may_have_until(expires_second),
            Name::Reported { session, lifetime: Lifetime::History, .. } => {
                self.session(session).is_none() && !is_stored(&summary_key(session)) && !is_used(name)
            }
            Name::Reported { session, epoch, sequence, .. } => self.session(session).is_none_or(|session| {
                let last_applied = if session.host().is_some() { session.placement.sequence } else { u64::MAX };
                own.take_if(|(generation, _)| *generation != session.generation);
                let (_, used) = own.get_or_insert_with(|| (session.generation, blobs(session).collect()));
                (epoch, sequence) <= (session.placement.epoch, last_applied) && !used.contains(name)
            }),
        });
        found
    }
}

/// The blobs that replay needs.
fn blobs(session: &AppSession) -> impl Iterator<Item = Name> {
    references(session).map(|reference| reference.name)
}

fn references(session: &AppSession) -> impl Iterator<Item = Reference> {
    let journals = session.roles.iter().flat_map(|role| role.journal.values());
    let signals = session.signals.buffered.iter().map(|signal| &signal.payload);
    let child_inputs = session.children.unfinished.iter().map(|child| &child.request.input);
    let child_results = session.timers.iter().filter_map(|timer| timer.outcome.as_ref()).map(|child| &child.result);
    let values = [&session.input].into_iter().chain(journals).chain(signals).chain(child_inputs).chain(child_results);
    values.chain(session.rollbacks.iter().flat_map(|it| it.values())).filter_map(Reference::of)
}
