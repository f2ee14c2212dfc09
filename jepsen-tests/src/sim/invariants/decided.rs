//! State machine safety: all nodes apply the same entry at a given index.

use std::collections::BTreeMap;

use rekindle_model::effect::{Effect, HistoryWrite, Kind};
use rekindle_model::session::offloaded::RecordId;
use rekindle_node::{Content, LeaderTerm, LoggedEntry};
use rekindle_state::codec::decode_entry;
use rekindle_state::history::{is_record_key, record_key};
use rekindle_statemachine::StateMachine;

use super::broken;
use super::requests::Requests;
use crate::checkers::settling::{Change, ChangeKind, Log};
use crate::load::commands::PREFIX;

pub(crate) const NAME: &str = "decided";

/// The committed entries and the resulting state.
#[derive(Default)]
pub(crate) struct Decided {
    /// Per index: the entry's leader term, and the latest leader term known to the first node that applied it.
    entries: Vec<(LeaderTerm, LeaderTerm)>,
    pub(crate) machine: StateMachine,
    /// The records of offloaded sessions, by key.
    records: BTreeMap<Vec<u8>, Vec<u8>>,
    pub(crate) loads: u64,
    pub(crate) requests: Requests,
    /// The entries' effects on the clients' names.
    pub(crate) log: Log,
}

impl Decided {
    pub(crate) fn count(&self) -> u64 {
        self.entries.len() as u64
    }

    /// The entries starting at `index`, each with its leader term and the latest term in which it can have been
    /// committed.
    pub(crate) fn from(&self, index: u64) -> impl Iterator<Item = (u64, LeaderTerm, LeaderTerm)> {
        let skip = usize::try_from(index).unwrap_or(usize::MAX);
        (0..).zip(&self.entries).skip(skip).map(|(index, (of, by))| (index, *of, *by))
    }

    /// Checks entries applied by a node whose latest known leader is `by`. Returns the last entry's leader term.
    pub(crate) fn check<'a>(
        &mut self,
        at: usize,
        by: LeaderTerm,
        entries: impl Iterator<Item = &'a LoggedEntry>,
    ) -> Option<LeaderTerm> {
        let mut last = None;
        for entry in entries {
            let place = usize::try_from(entry.index).unwrap_or(usize::MAX);
            match self.entries.get(place) {
                Some((known, _)) if *known == entry.leader_term => {}
                Some((known, _)) => broken(
                    NAME,
                    format!(
                        "n{} applies entry {} of {:?}, but other nodes applied that of {known:?}",
                        at + 1,
                        entry.index,
                        entry.leader_term
                    ),
                ),
                None if place == self.entries.len() => {
                    self.entries.push((entry.leader_term, by));
                    self.apply(entry);
                }
                None => broken(NAME, format!("entry {} is applied, and was not seen before", entry.index)),
            }
            last = Some(entry.leader_term);
        }
        last
    }

    fn apply(&mut self, logged: &LoggedEntry) {
        match &logged.content {
            Content::Nothing => {}
            Content::Nodes(nodes) => self.machine.note_nodes(nodes.iter().copied()),
            Content::Command(bytes) => match decode_entry(bytes) {
                Ok(entry) => {
                    let open =
                        |id: RecordId| id.open(&self.records[&record_key(&id)]).expect("a record as it was written");
                    let records: Vec<_> = self.machine.records_for(&entry.command).into_iter().map(open).collect();
                    self.loads += records.len() as u64;
                    let applied = self.machine.apply_with(logged.index, &entry, records);
                    self.records.extend(applied.effects.iter().filter_map(written_record));
                    self.requests.check(&entry, &applied);
                    self.log.changes.extend(applied.effects.iter().filter_map(|it| change(logged.index, it)));
                }
                Err(error) => broken(NAME, format!("entry {} cannot be read: {error}", logged.index)),
            },
        }
    }
}

fn written_record(effect: &Effect) -> Option<(Vec<u8>, Vec<u8>)> {
    let Effect::History(HistoryWrite::Put { key, value }) = effect else { return None };
    is_record_key(key).then(|| (key.clone(), value.clone()))
}

fn change(index: u64, effect: &Effect) -> Option<Change> {
    let Effect::Event(event) = effect else { return None };
    let deed = match event.kind {
        Kind::Started => ChangeKind::Started,
        Kind::Ended { .. } => ChangeKind::Cancelled,
        _ => return None,
    };
    let name = Some(event.id.0.clone()).filter(|name| name.starts_with(PREFIX))?;
    Some(Change { index, name, deed, seen: u64::MAX })
}
