//! Reconciles the history store with a state that comes from a backup of level 5 or from a surviving node. That store
//! may have records from after the state, or of sessions that the state has deleted.

use std::collections::BTreeSet;

use rekindle_model::effect::HistoryWrite;
use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::values::blobs::{IdHash, id_hash};
use rekindle_state::history::{Finished, History, Key, decode};
use rekindle_state::tables::Apps;

/// Checks every record of a store, and then corrects the state's totals.
#[derive(Debug)]
pub struct Audit {
    apps: Apps,
    /// The index of the state's last entry.
    index: u64,
    /// The ids of the sessions that the state holds itself.
    live: BTreeSet<IdHash>,
    /// At level 5, the finished sessions.
    finished: Option<BTreeSet<Generation>>,
    /// The sessions that borrow blobs, and that the store has not shown so far.
    lost_borrowers: BTreeSet<Generation>,
    count: u64,
    bytes: u64,
    first_expiry_second: Option<u64>,
}

impl Audit {
    /// `others` are the sessions of deployment files that the state holds.
    pub(crate) fn new<'a>(apps: Apps, others: impl Iterator<Item = &'a SessionId>, index: u64) -> Self {
        let live = apps.ids.keys().map(id_hash).chain(others.map(id_hash)).collect();
        let in_memory = || apps.history.in_memory().iter();
        let finished = apps.history.stored.is_none().then(|| in_memory().map(|it| it.generation).collect());
        let (count, bytes) = in_memory().fold((0, 0), |(count, bytes), it| (count + 1, bytes + it.bytes));
        let lost_borrowers = apps.history.stored.iter().flat_map(|it| it.borrowed_blobs.keys()).copied().collect();
        Audit { apps, index, live, finished, lost_borrowers, count, bytes, first_expiry_second: None }
    }

    /// The write that a stored record needs, if any.
    pub fn check(&mut self, key: &[u8], value: &[u8]) -> Option<HistoryWrite> {
        let belongs = match Key::parse(key)? {
            Key::Session(generation) => self.apps.session(generation).is_none() && self.has_finished(generation),
            Key::Outputs { session, role, last } => match self.apps.session(session) {
                Some(session) => session.past.spilled_outputs(role).is_some_and(|spilled| last <= spilled),
                None => self.has_finished(session),
            },
            Key::Id => match decode(value).ok().filter(|finished| self.is_indexed(finished)) {
                Some(finished) => return Some(self.add(&finished)),
                None => false,
            },
            Key::Expiry { second } => {
                // `Expire` deletes it if no session matches.
                self.note_expiry(second);
                self.finished.is_none()
            }
        };
        (!belongs).then(|| HistoryWrite::Delete { key: key.to_vec() })
    }

    fn has_finished(&self, session: Generation) -> bool {
        self.finished.as_ref().map_or(session.0 <= self.index, |finished| finished.contains(&session))
    }

    fn is_indexed(&self, finished: &Finished) -> bool {
        self.finished.is_none()
            && finished.generation.0 <= self.index
            && !self.live.contains(&finished.hash)
            && self.apps.history.in_memory().get(&finished.hash).is_none()
    }

    /// Counts a session, and returns the write of its expiry key, which an interrupted copy may lack.
    fn add(&mut self, finished: &Finished) -> HistoryWrite {
        (self.count, self.bytes) = (self.count + 1, self.bytes + finished.bytes);
        self.note_expiry(finished.expires_second);
        if !finished.kind.is_erased() {
            self.lost_borrowers.remove(&finished.generation);
        }
        let [_, expiry] = finished.index_puts();
        expiry
    }

    fn note_expiry(&mut self, second: u64) {
        self.first_expiry_second = self.first_expiry_second.into_iter().chain([second]).min();
    }

    pub(crate) fn correct(&self, history: &mut History) {
        history.correct(self.count, self.bytes, self.first_expiry_second);
        for session in &self.lost_borrowers {
            history.stored.iter_mut().for_each(|index| drop(index.borrowed_blobs.remove(session)));
        }
    }
}
