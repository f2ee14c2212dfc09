//! An inverted index of the finished sessions by status, app, workflow, label, orphaned steps and relatives, so that a search reads only summaries
//! that may match.
//!
//! A key is `255, 2`, a hash of the term, and the key of a summary, so each term lists its sessions newest first. The keys are written
//! and deleted in the same batch as their summary.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use rekindle_model::ids::Generation;
use rekindle_model::session::provenance::{ERASED_LABEL, ancestor_ids, possible_ancestors, unnumbered};
use rekindle_model::session::summary::Summary;
use rekindle_proto::convert::apps as convert;
use rekindle_proto::v1;
use rekindle_state::history::{self, SUMMARIES_END, summary_generation, summary_key};

use super::listing_cache::Sieve;
use super::{HistoryStore, key_after, residue};
use crate::state::history_buffer::{KeyRange, Writes, op};
use crate::storage::Op;

pub(super) const INDEX: [u8; 2] = [u8::MAX, 2];
/// The number of a term's keys that a search reads at once.
const READ_AHEAD: usize = 256;
/// The number of earlier summaries that are indexed in one write. Flushes wait for it.
const BACKFILL_BATCH_SIZE: usize = 2_048;

/// The common prefix of a term's keys.
struct Term(Vec<u8>);

impl Term {
    fn key(&self, summary_key: &[u8]) -> Vec<u8> {
        [&self.0, summary_key].concat()
    }
}

/// Hashes terms, with the disk's secret if it has one.
#[derive(Clone)]
pub(super) struct Terms(pub(super) Option<[u8; 32]>);

impl Terms {
    fn term(&self, parts: &[&[u8]]) -> Term {
        let mut hasher = self.0.as_ref().map_or_else(blake3::Hasher::new, blake3::Hasher::new_keyed);
        for part in parts {
            hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
        }
        Term([&INDEX[..], &hasher.finalize().as_bytes()[..8]].concat())
    }

    fn status(&self, status: v1::AppStatus) -> Term {
        self.term(&[b"status", &i32::from(status).to_le_bytes()])
    }

    fn app(&self, name: &str) -> Term {
        self.term(&[b"app", name.as_bytes()])
    }

    fn workflow(&self, app: &str, name: &str) -> Term {
        self.term(&[b"workflow", app.as_bytes(), name.as_bytes()])
    }

    fn orphaned(&self) -> Term {
        self.term(&[b"orphaned"])
    }

    fn label(&self, (key, value): (&String, &String)) -> Term {
        self.term(&[b"label", key.as_bytes(), value.as_bytes()])
    }

    fn earlier_run(&self, id: &str) -> Term {
        self.term(&[b"earlier run", id.as_bytes()])
    }

    fn descendant(&self, ancestor: &str) -> Term {
        self.term(&[b"descendant", ancestor.as_bytes()])
    }

    /// The index keys of a stored summary. One that cannot be decoded has none; reading it reports the error.
    fn keys(&self, key: &[u8], value: &[u8]) -> Vec<Vec<u8>> {
        history::decode::<Summary>(value).map_or_default(|summary| self.keys_of(key, &summary))
    }

    fn keys_of(&self, key: &[u8], summary: &Summary) -> Vec<Vec<u8>> {
        let workflow = (!summary.workflow.is_empty()).then(|| self.workflow(&summary.app, &summary.workflow));
        let terms = [self.status(convert::status(summary.status)), self.app(&summary.app)].into_iter().chain(workflow);
        // A resolution must leave the keys as they are, or the deletion of the summary would miss one.
        let orphaned = (summary.orphans > 0 || !summary.resolutions.is_empty()).then(|| self.orphaned());
        let labels = summary.labels.iter().map(|label| self.label(label));
        let run = unnumbered(&summary.id.0).map(|(former, _)| self.earlier_run(former));
        let label = |name: &str| summary.labels.get(name).map(String::as_str);
        let ancestors = possible_ancestors(&summary.id.0, ancestor_ids(summary.provenance.as_deref()), label);
        let ancestors: BTreeSet<&str> = ancestors.into_iter().collect();
        let relations = ancestors.into_iter().map(|id| self.descendant(id)).chain(run);
        terms.chain(orphaned).chain(labels).chain(relations).map(|term| term.key(key)).collect()
    }

    /// The changes to the index that go with `writes`, and the key ranges of the sessions that those delete or erase.
    /// `stored` reads a key from the disk as it is before them.
    pub(super) fn updates(
        &self,
        writes: &Writes,
        stored: impl Fn(&[u8]) -> io::Result<Option<Bytes>>,
    ) -> io::Result<(Vec<Op>, Vec<KeyRange>)> {
        let mut ops = Vec::new();
        let mut removed = Vec::new();
        for (key, value) in writes.records.range(..SUMMARIES_END.to_vec()) {
            let summary = value.as_ref().and_then(|value| history::decode::<Summary>(value).ok());
            if value.is_none() || summary.as_ref().is_some_and(|it| it.labels.contains_key(ERASED_LABEL)) {
                let earlier = stored(key)?.map_or_default(|earlier| self.keys(key, &earlier));
                ops.extend(earlier.iter().map(|key| op(key, None)));
                removed.extend(earlier.iter().map(|key| residue::of_key(key)));
                removed.extend(summary_generation(key).into_iter().flat_map(residue::of_session));
            }
            let keys = summary.map_or_default(|summary| self.keys_of(key, &summary));
            ops.extend(keys.iter().map(|key| op(key, Some(Bytes::new()))));
        }
        Ok((ops, removed))
    }
}

/// The sessions of one term, newest first.
pub(crate) struct Postings {
    term: Term,
    ahead: VecDeque<Generation>,
    is_exhausted: bool,
}

impl Postings {
    fn new(term: Term) -> Self {
        Postings { term, ahead: VecDeque::new(), is_exhausted: false }
    }

    fn seek(&mut self, store: &HistoryStore, newest: Generation) -> io::Result<Option<Generation>> {
        self.ahead.drain(..self.ahead.partition_point(|session| *session > newest));
        if self.ahead.is_empty() && !self.is_exhausted {
            let read = store.scan(&self.term.key(&summary_key(newest)), &self.term.key(&SUMMARIES_END), READ_AHEAD)?;
            self.is_exhausted = read.len() < READ_AHEAD;
            self.ahead = read.iter().filter_map(|(key, _)| summary_generation(&key[self.term.0.len()..])).collect();
        }
        Ok(self.ahead.front().copied())
    }
}

/// The sessions that may match a filter.
pub(crate) struct Candidates<'a> {
    store: &'a HistoryStore,
    /// A session must have one term of each clause.
    pub(crate) clauses: Vec<Vec<Postings>>,
    request: &'a v1::AppListRequest,
    pub(crate) sieve: Sieve,
    /// The candidates without terms, such as the sessions that were not flushed when the search began.
    others: BTreeSet<Generation>,
}

impl Candidates<'_> {
    /// Adds a session that was found by its id, for which the index has no term.
    pub(crate) fn extend(&mut self, session: Option<Generation>) {
        self.others.extend(session);
    }

    /// Returns `newest` if it is a candidate, and otherwise an older generation, with no candidate in between. `None` if none is left.
    /// Successive calls must not go back. Blocks.
    pub(crate) fn skip_from(&mut self, newest: Generation) -> io::Result<Option<Generation>> {
        let mut bound = Some(newest);
        for clause in &mut self.clauses {
            let Some(from) = bound.take() else { break };
            for postings in clause {
                bound = bound.max(postings.seek(self.store, from)?);
            }
        }
        let v1::AppListRequest { search, version, roots, until_ms, .. } = self.request;
        let is_filtered =
            !(search.is_empty() && version.is_empty()) || *roots || *until_ms > 0 || self.request.needs_end();
        // The next call may be for a session above `bound`, so the sieve must not skip that far.
        if bound == Some(newest) && (is_filtered || self.clauses.is_empty()) {
            bound = self.sieve.seek(self.store, self.request, newest, self.clauses.is_empty())?;
        }
        Ok(bound.max(self.others.range(..=newest).next_back().copied()))
    }
}

impl HistoryStore {
    /// An empty `workflow` stands for the whole app. An incomplete index narrows nothing.
    pub(crate) fn candidates<'a>(&'a self, request: &'a v1::AppListRequest, workflow: &str) -> Candidates<'a> {
        let has_all_terms = self.has_all_terms.load(Ordering::Acquire);
        let app = if has_all_terms && !workflow.is_empty() {
            Some(self.terms.workflow(&request.app, workflow))
        } else {
            (!request.app.is_empty()).then(|| self.terms.app(&request.app))
        };
        let single = request
            .labels
            .iter()
            .map(|label| self.terms.label(label))
            .chain(app)
            .chain(request.orphaned.then(|| self.terms.orphaned()))
            .map(|term| vec![Postings::new(term)]);
        let statuses: Vec<_> = request.status().map(|status| self.terms.status(status)).map(Postings::new).collect();
        let runs = request.runs_of.iter().map(|id| self.terms.earlier_run(id));
        let relations = runs.chain(request.descendants_of.iter().map(|id| self.terms.descendant(id)));
        let relations = relations.filter(|_| has_all_terms).map(Postings::new).collect();
        let is_indexed = self.is_indexed.load(Ordering::Acquire);
        let clauses = single.chain([statuses, relations]).filter(|clause| is_indexed && !clause.is_empty()).collect();
        let buffered = self.buffer().range(&[], &SUMMARIES_END).records;
        let others = buffered.keys().filter_map(|it| summary_generation(it)).collect();
        Candidates { store: self, clauses, request, sieve: Sieve::default(), others }
    }

    /// The writes that index the next summaries on disk, and the key after them. Blocks.
    pub(super) fn index_batch(&self, from: Option<&[u8]>) -> io::Result<(Vec<Op>, Option<Vec<u8>>)> {
        let Some(from) = from else { return Ok((Vec::new(), None)) };
        let summaries = self.scan_under(&Writes::default(), from, &SUMMARIES_END, BACKFILL_BATCH_SIZE)?;
        let keys = summaries.iter().flat_map(|(key, value)| self.terms.keys(key, value));
        Ok((keys.map(|key| op(&key, Some(Bytes::new()))).collect(), key_after(&summaries)))
    }
}
