//! Selects and packs the details and journals of old sessions that the leader moves to the blob store, many sessions to a [`Segment`].
//!
//! The leader reads the records with [`Page::read`], uploads each [`Draft`], and proposes an [`Archive`]. That replaces each session's
//! details by the segment's reference. Summaries, the index and chunks of outputs stay in the history store.
//!
//! Invariants
//! * a session is archived at most once, so a command that was made from outdated records has no effect;
//! * a segment's name holds the second by which all of its sessions expire, so it is garbage once the history has none that early.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::command::{Archive, Moved};
use rekindle_model::encoding::bytes::DecodeError;
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::session::saved::Saved;
use rekindle_model::session::summary::{Details, Summary};
use rekindle_model::values::blobs::{ARCHIVE_PERIOD_SECONDS, Name, Reference};
use serde::{Deserialize, Serialize};

use super::records::{
    DETAILS_END, Finished, Key, decode, details_key, encode, finished_key, journals_key, segment_of, summary_key,
    values,
};

/// The stored records of some sessions.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Segment(BTreeMap<Generation, Records>);

impl Segment {
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    pub fn details(&self, session: Generation) -> Result<Option<Details>, DecodeError> {
        self.0.get(&session).map(|records| decode(&records.details)).transpose()
    }

    pub fn journals(&self, session: Generation) -> Result<Option<Saved>, DecodeError> {
        self.0.get(&session).and_then(|records| records.journals.as_deref()).map(decode).transpose()
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Records {
    details: Vec<u8>,
    journals: Option<Vec<u8>>,
}

/// A segment that has yet to be uploaded.
#[derive(Debug, Default)]
pub struct Draft {
    pub segment: Segment,
    sessions: Vec<Moved>,
    expires_second: u64,
}

impl Draft {
    /// `stored_bytes` is the size of what the segment's reference replaces.
    fn add(&mut self, finished: &Finished, records: Records, stored_bytes: usize) {
        let Finished { hash, generation, expires_second, .. } = *finished;
        self.sessions.push(Moved { hash, generation, bytes: stored_bytes as u64 });
        self.segment.0.insert(generation, records);
        self.expires_second = self.expires_second.max(expires_second);
    }

    /// The sessions of a stored segment that still refer to it and are not `erased`, if there are any. `get` reads the history store.
    pub fn remainder<V: AsRef<[u8]>, E>(
        segment: Segment,
        reference: &Reference,
        erased: &BTreeSet<Generation>,
        get: impl Fn(&[u8]) -> Result<Option<V>, E>,
    ) -> Result<Option<Draft>, E> {
        let mut draft = Draft::default();
        for (session, records) in segment.0.into_iter().filter(|(session, _)| !erased.contains(session)) {
            let stub = get(&details_key(session))?;
            let Some(stub) = stub.filter(|it| segment_of(it.as_ref()).as_ref() == Some(reference)) else { continue };
            let summary = get(&summary_key(session))?;
            let Some(summary) = summary.and_then(|it| decode::<Summary>(it.as_ref()).ok()) else { continue };
            let finished = get(&finished_key(&summary.id))?.and_then(|it| decode::<Finished>(it.as_ref()).ok());
            let Some(finished) = finished.filter(|it| it.generation == session) else { continue };
            draft.add(&finished, records, stub.as_ref().len());
        }
        Ok((!draft.sessions.is_empty()).then_some(draft))
    }

    /// The name under which the segment must be uploaded.
    pub fn name(&self, nonce: u64) -> Name {
        Name::Archived { expires_second: self.expires_second, nonce }
    }

    pub fn into_command(self, segment: Reference) -> Archive {
        Archive { segment, sessions: self.sessions }
    }
}

/// What one read of the history store has found to archive.
#[derive(Debug)]
pub struct Page {
    /// Sessions share a segment only if they expire at about the same time.
    pub drafts: Vec<Draft>,
    /// Where the next page begins; `None` if no later session is old enough.
    pub next: Option<Generation>,
}

impl Page {
    /// The range of keys whose first records make up the page that begins at `first`.
    pub fn keys(first: Generation) -> (Vec<u8>, Vec<u8>) {
        (details_key(first), DETAILS_END.to_vec())
    }

    /// Selects the sessions among `records` that had finished by `cutoff`. `get` reads another key.
    ///
    /// A session stays if it has a record that cannot be decoded, or one that refers to a blob: a backup must find those references
    /// without reading segments.
    pub fn read<V: AsRef<[u8]>, E>(
        records: &[(Vec<u8>, V)],
        cutoff: EntryTime,
        get: impl Fn(&[u8]) -> Result<Option<V>, E>,
    ) -> Result<Page, E> {
        let (mut drafts, mut next) = (BTreeMap::<u64, Draft>::new(), None);
        for (key, value) in records {
            let Some(Key::Session(session) | Key::Outputs { session, .. }) = Key::parse(key) else { continue };
            next = session.0.checked_add(1).map(Generation);
            let details = value.as_ref();
            if *key != details_key(session) || segment_of(details).is_some() {
                continue;
            }
            let summary = get(&summary_key(session))?;
            let Some(summary) = summary.and_then(|it| decode::<Summary>(it.as_ref()).ok()) else { continue };
            if summary.started > cutoff {
                next = None;
                break;
            }

            if summary.finished.is_none_or(|at| at > cutoff) || !is_inline(key, details) {
                continue;
            }
            let finished = get(&finished_key(&summary.id))?.and_then(|it| decode::<Finished>(it.as_ref()).ok());
            let Some(finished) = finished.filter(|it| it.generation == session) else { continue };
            let journals = get(&journals_key(session))?.map(|it| it.as_ref().to_vec());
            if journals.as_ref().is_some_and(|journals| !is_inline(&journals_key(session), journals)) {
                continue;
            }
            let draft = drafts.entry(finished.expires_second / ARCHIVE_PERIOD_SECONDS).or_default();
            let bytes = details.len() + journals.as_ref().map_or(0, |it| journals_key(session).len() + it.len());
            draft.add(&finished, Records { details: details.to_vec(), journals }, bytes);
        }
        Ok(Page { drafts: drafts.into_values().collect(), next })
    }
}

fn is_inline(key: &[u8], record: &[u8]) -> bool {
    values(key, record).is_some_and(|(_, values)| values.iter().all(|value| Reference::of(value).is_none()))
}
