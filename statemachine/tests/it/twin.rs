//! The reference for offloading: a second state machine that applies the same entries, and offloads sessions at random moments.
//!
//! Its replies, effects and sessions must equal those of the machine that never offloads. It also models one node's disk: it takes snapshots,
//! deletes obsolete records, damages others, and restarts. Its `Offload` entries reuse the previous index, because generations are indexes.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::cluster::features::Feature;
use rekindle_model::command::Command;
use rekindle_model::effect::{Effect, HistoryWrite};
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::session::offloaded::{RecordId, SessionRecord};
use rekindle_model::session::retries::Retrying;
use rekindle_model::session::summary::Summary;
use rekindle_state::entry::{Entry, EntryCommand};
use rekindle_state::history::{is_record_key, record_key};
use rekindle_state::tables::Apps;
use rekindle_statemachine::{Applied, StateMachine};

#[derive(Default)]
pub(crate) struct Twin {
    machine: StateMachine,
    disk: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The peers' copies of the records that are damaged on this disk.
    at_peers: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The last snapshot, with the index of its last entry.
    snapshot: Option<(Vec<u8>, u64)>,
    /// The entries since.
    log: Vec<(u64, Entry)>,
    random: u64,
}

impl Twin {
    pub(crate) fn of(machine: &StateMachine) -> Self {
        let snapshot = machine.state().snapshot();
        let machine = StateMachine::restore(&snapshot).expect("its own snapshot");
        Twin { machine, snapshot: Some((snapshot, 0)), ..Twin::default() }
    }

    /// Applies the entry that `plain` has just applied with this result.
    pub(crate) fn follow(&mut self, (index, entry): (u64, &Entry), plain: &StateMachine, expected: &Applied) {
        let applied = self.commit(index, entry.clone());
        assert_eq!(applied, *expected, "offloading has changed the result of {entry:?}");
        let is_changed = |effect: &Effect| if let Effect::Changed(it) = effect { Some(*it) } else { None };
        for session in applied.effects.iter().filter_map(is_changed).collect::<BTreeSet<_>>() {
            self.compare(plain.state().apps(), session);
        }
        assert_eq!(self.machine.index().next_due(), plain.index().next_due());
        if !plain.state().level().has(Feature::Offloading) {
            return;
        }
        self.random ^= entry.time.0;
        let waiting: Vec<_> = self.machine.state().apps().offloadable(EntryTime(0)).map(|it| it.generation).collect();
        let chosen: Vec<_> = waiting.into_iter().filter(|_| self.draw(3) > 0).collect();
        if !chosen.is_empty() {
            let command = EntryCommand::Engine(Command::Offload(chosen.clone()));
            self.commit(index, Entry { command, request: None, lookups: None, ..entry.clone() });
            for session in chosen {
                self.compare(plain.state().apps(), session);
            }
        }
        match self.draw(if self.disk.is_empty() { 0 } else { 64 }) {
            1 => self.take_snapshot(index, plain),
            2 => self.sweep(),
            3 => self.restart(),
            4..8 => self.damage(),
            _ => {}
        }
    }

    /// Takes a snapshot, which must leave only the records of offloaded sessions. Compares every session.
    pub(crate) fn take_snapshot(&mut self, index: u64, plain: &StateMachine) {
        self.snapshot = Some((self.machine.state().snapshot(), index));
        self.log.clear();
        self.sweep();
        let (own, plain) = (self.machine.state().apps(), plain.state().apps());
        assert_eq!(
            self.disk.keys().cloned().collect::<BTreeSet<_>>(),
            own.records().map(|it| record_key(&it)).collect()
        );
        assert!(own.sessions().map(|it| it.generation).eq(plain.sessions().map(|it| it.generation)));
        assert!(own.references().eq(plain.references()), "the blob collector would see other references");
        plain.sessions().for_each(|session| self.compare(plain, session.generation));
    }

    /// A number below `bound`, or 0.
    fn draw(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33).checked_rem(bound).unwrap_or(0)
    }

    fn commit(&mut self, index: u64, entry: Entry) -> Applied {
        let applied = self.apply(index, &entry);
        self.log.push((index, entry));
        applied
    }

    /// The result is without the writes of records.
    fn apply(&mut self, index: u64, entry: &Entry) -> Applied {
        let records = self.machine.records_for(&entry.command).into_iter().map(|id| self.read(id)).collect();
        let mut applied = self.machine.apply_with(index, entry, records);
        applied.effects.retain(|effect| match effect {
            Effect::History(HistoryWrite::Put { key, value }) if is_record_key(key) => {
                self.disk.insert(key.clone(), value.clone());
                false
            }
            _ => true,
        });
        applied
    }

    fn read(&self, id: RecordId) -> SessionRecord {
        let stored = self.disk.get(&record_key(&id)).unwrap_or_else(|| panic!("{id:?} was deleted"));
        id.open(stored).or_else(|| id.open(self.at_peers.get(&record_key(&id))?)).expect("an intact copy")
    }

    fn compare(&self, plain: &Apps, generation: Generation) {
        let (own, expected) = (self.machine.state().apps().share_at(generation), plain.loaded(generation));
        assert_eq!(own.is_some(), expected.is_some());
        let Some(((head, revision), expected)) = own.zip(expected) else { return };
        assert_eq!(Summary::of(&head, &revision), Summary::of(expected, &revision));
        assert_eq!(Retrying::of(&*head), Retrying::of(expected));
        let whole = head.loaded().unwrap_or_else(|id| head.with_record(self.read(id)).expect("its own record"));
        assert_eq!(*whole, *expected);
    }

    fn restored(&self) -> (StateMachine, u64) {
        let restore = |(bytes, index): &(Vec<u8>, u64)| (StateMachine::restore(bytes).expect("its snapshot"), *index);
        self.snapshot.as_ref().map_or_default(restore)
    }

    fn sweep(&mut self) {
        let (saved, index) = self.restored();
        self.disk.retain(|key, _| !saved.state().apps().is_obsolete_record(index, key));
    }

    fn restart(&mut self) {
        let (restored, _) = self.restored();
        let before = std::mem::replace(&mut self.machine, restored);
        let log = std::mem::take(&mut self.log);
        for (index, entry) in &log {
            self.apply(*index, entry);
        }
        self.log = log;
        assert_eq!(self.machine, before, "a restart has changed the state");
    }

    /// Replaces a record by another one, which only its digest tells apart.
    fn damage(&mut self) {
        let [victim, other] = [(); 2].map(|()| usize::try_from(self.draw(self.disk.len() as u64)).expect("an index"));
        let other = self.disk.values().nth(other).cloned().expect("a record");
        let (key, stored) = self.disk.iter_mut().nth(victim).expect("a record");
        self.at_peers.entry(key.clone()).or_insert(std::mem::replace(stored, other));
    }
}
