//! Compatibility with the app data of released binaries: this build reads the same bytes, and derives the same bytes from the same log.
//!
//! `python -m tools.compat write-log` records `formats/releases/COMMIT` from a node that ran every app command. Each file is a list of
//! key-value pairs, each part preceded by its length in 4 big-endian bytes. `entries` has the log by index. `INDEX.snapshot` is instead the
//! raw snapshot after that entry, and `INDEX.history` has the history records at that time. `segments` has the archive's segments by
//! file name, uncompressed. `make bless` adds `digests`, if it is missing, with a line for each entry. Never change the files of a release.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use rekindle_model::directive::{Assignment, Notices, ToAgent};
use rekindle_model::effect::{Effect, HistoryWrite};
use rekindle_model::ids::NodeId;
use rekindle_model::session::Outputs;
use rekindle_model::session::offloaded::RecordId;
use rekindle_model::session::summary::{Details, Summary};
use rekindle_state::codec::{decode_entry, encode_entry};
use rekindle_state::entry::{Entry, EntryCommand};
use rekindle_state::history::{self, Finished, Kind, Segment, is_record_key, record_key};
use rekindle_statemachine::StateMachine;

/// Each release, with the app commands that it has.
const RELEASES: [(&str, &str); 8] = [
    (
        "9339f13e",
        "Control Delegation DeleteApp Deploy Expire Place Report Reshape Restore Signal Start StartChild Tick Wake",
    ),
    (
        "be91d4be",
        "Archive Callback Control Delegation DeleteApp Deploy Expire Place Relocate Report Reshape Restore Rewind \
         Schedule Send Signal Start StartChild Tick Vacated Wake",
    ),
    (
        "fe7b329e",
        "Adopt Archive Callback Control Delegation DeleteApp Deploy Expire Place Promote Relocate Report Reshape Restore \
         Rewind Schedule Send Signal Start StartChild Tick Vacated Wake",
    ),
    (
        "acd68799",
        "Adopt Archive Callback Control Delegation DeleteApp Deploy Expire Place Promote Rebind Relocate Report Reshape \
         Restore ResumeUndone Rewind Rollout Schedule Send Signal Start StartChild Tick Vacated Wake",
    ),
    (
        "4e215796",
        // `Operate` wraps the commands of operators.
        "Adopt Archive Callback Delegation DeleteApp Deploy Expire Operate Place Promote Rebind Relocate Report Restore \
         Rollout Schedule Send Signal Start StartChild Tick Vacated Wake",
    ),
    (
        "cad44a49",
        // It also wraps `Move` and `Resolve`.
        "Adopt Archive Callback Delegation DeleteApp Deploy Erase Expire Operate Place Promote Rebind Relocate Report \
         Restore Rollout Schedule Send Signal Start StartChild Tick Vacated Wake",
    ),
    (
        "cf139602",
        // Its rollout uses `Transfer` in place of `Adopt`.
        "Archive Callback Delegation DeleteApp Deploy Erase Expire Offload Operate Place Promote Rebind RecordStore Relocate \
         Report Restore Rollout Schedule Send Signal Start StartChild Tick Transfer Vacated Wake",
    ),
    (
        "5705ef55",
        // Its log begins with the deployment sessions of cf139602, which it imports.
        "Archive Callback Checkpoint Delegation DeleteApp Deploy Erase Expire Offload Operate OverrideLimit Place Promote Rebind \
         RecordStore Release Relocate Report Restore Rollout Schedule Send Signal Start StartChild Tick Transfer Vacated Wake",
    ),
];
/// The releases that have `segments`, `digests`, and the history's index in the store.
const SINCE_LEVEL_6: &[(&str, &str)] = RELEASES.split_at(1).1;

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

fn directory(release: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/formats/releases").join(release)
}

fn pairs(file: &Path) -> Pairs {
    let bytes = fs::read(file).expect("recorded bytes");
    let mut rest = &bytes[..];
    let mut part = || {
        let (length, after) = rest.split_first_chunk::<4>()?;
        let (part, after) = after.split_at(u32::from_be_bytes(*length) as usize);
        rest = after;
        Some(part.to_vec())
    };
    std::iter::from_fn(|| part().zip(part())).collect()
}

/// The entries with their indexes. Checks that each one encodes to its recorded bytes.
fn log(release: &str) -> Vec<(u64, Entry)> {
    let read = |(index, bytes): (Vec<u8>, Vec<u8>)| {
        let entry = decode_entry(&bytes).expect("a recorded entry");
        assert!(encode_entry(&entry) == bytes, "{release}: other bytes are written for {entry:?}");
        (u64::from_be_bytes(index.try_into().expect("an index")), entry)
    };
    pairs(&directory(release).join("entries")).into_iter().map(read).collect()
}

/// The indexes at which a snapshot was taken.
fn snapshots(release: &str) -> BTreeSet<u64> {
    let files = fs::read_dir(directory(release)).expect("recorded bytes").map(|file| file.expect("a file").file_name());
    files.filter_map(|name| name.to_str()?.strip_suffix(".snapshot")?.parse().ok()).collect()
}

/// The history records at the time of each snapshot.
fn histories(release: &str) -> impl Iterator<Item = Pairs> {
    snapshots(release).into_iter().map(move |index| pairs(&directory(release).join(format!("{index}.history"))))
}

/// The segment that a stored value refers to in place of a session's details. Checks that it encodes to its recorded bytes.
fn segment(release: &str, details: &[u8]) -> Option<Segment> {
    let path = history::segment_of(details)?.name.to_string();
    let (_, name) = path.split_once('/').expect("a directory and a file");
    let bytes = &pairs(&directory(release).join("segments"))[name.as_bytes()];
    let segment: Segment = history::decode(bytes).expect("a segment");
    assert!(segment.encode() == *bytes, "{release}: other bytes are written for {path}");
    Some(segment)
}

/// For each entry, digests of the state after it and of the assignments that agents may receive because of it.
fn digests(release: &str) -> Vec<String> {
    let mut machine = StateMachine::default();
    machine.note_nodes([NodeId(1)]);
    let mut store = Store::default();
    let mut lines = Vec::new();
    for (index, entry) in log(release) {
        let mut assignments = blake3::Hasher::new();
        for effect in store.apply(&mut machine, index, &entry) {
            if let Effect::Direct { session, .. } = effect
                && let Some(session) = machine.state().apps().loaded(session)
            {
                let mut directive = ToAgent::Assign(Box::new(Assignment::from(session)));
                directive.adapt_to(machine.state().level());
                let ToAgent::Assign(assignment) = directive else { unreachable!("the kind stays") };
                assignments.update(&postcard::to_vec(&assignment).expect("an assignment"));
            }
        }
        let state = blake3::Hash::from(machine.state().digest()).to_hex();
        lines.push(format!("{index} state {state:.8} assignments {:.8}", assignments.finalize().to_hex()));
    }
    lines
}

/// The history records that replaying the log produces.
#[derive(Default)]
struct Store {
    kept: Pairs,
    deleted: Pairs,
}

impl Store {
    /// Applies an entry with the records that it needs. Stores its writes, and returns its other effects.
    fn apply(&mut self, machine: &mut StateMachine, index: u64, entry: &Entry) -> Vec<Effect> {
        let open = |id: RecordId| id.open(&self.kept[&record_key(&id)]).expect("an intact record");
        let records = machine.records_for(&entry.command).into_iter().map(open).collect();
        let mut others = Vec::new();
        for effect in machine.apply_with(index, entry, records).effects {
            match effect {
                Effect::History(HistoryWrite::Put { key, value }) => drop(self.kept.insert(key, value)),
                Effect::History(HistoryWrite::Delete { key }) => self.deleted.extend(self.kept.remove_entry(&key)),
                Effect::History(HistoryWrite::DeleteRange { from, to }) => {
                    self.deleted.extend(self.kept.extract_if(from..to, |_, _| true));
                }
                other => others.push(other),
            }
        }
        others
    }

    /// A node deletes records in batches, so it may still have some that are deleted here. A backup omits those of sessions that are no
    /// longer offloaded.
    fn matches(&self, machine: &StateMachine, mut recorded: Pairs) -> bool {
        recorded.retain(|key, value| self.kept.contains_key(key) || self.deleted.get(key) != Some(&*value));
        let is_current = |key: &[u8]| !is_record_key(key) || machine.state().apps().record_at(key).is_some();
        recorded.iter().eq(self.kept.iter().filter(|(key, _)| is_current(key)))
    }
}

#[test]
fn the_log_of_a_release_has_each_of_its_app_commands() {
    for (release, expected) in RELEASES {
        let name = |(_, entry): &(u64, Entry)| match &entry.command {
            EntryCommand::Engine(command) => format!("{command:?}").split(['(', ' ']).next().map(str::to_owned),
            _ => None,
        };
        let names: BTreeSet<String> = log(release).iter().filter_map(name).collect();
        assert_eq!(Vec::from_iter(names).join(" "), expected, "{release}");
    }
}

#[test]
fn the_log_of_a_release_yields_its_snapshots_and_history_records() {
    for (release, _) in RELEASES {
        let (mut machine, mut store, mut remaining) = (StateMachine::default(), Store::default(), snapshots(release));
        assert!(remaining.len() >= 2, "the snapshots of {release} are missing");
        machine.note_nodes([NodeId(1)]);
        for (index, entry) in log(release) {
            store.apply(&mut machine, index, &entry);
            if remaining.remove(&index) {
                let file = |extension: &str| directory(release).join(format!("{index}.{extension}"));
                let snapshot = fs::read(file("snapshot")).expect("recorded bytes");
                assert_eq!(StateMachine::restore(&snapshot).as_ref(), Ok(&machine), "{release}, entry {index}");
                assert!(
                    machine.state().snapshot() == snapshot,
                    "{release}: another snapshot is written after entry {index}"
                );
                assert!(
                    store.matches(&machine, pairs(&file("history"))),
                    "{release}: other records are written up to entry {index}"
                );
            }
        }
        assert!(remaining.is_empty(), "{release}: the log lacks the entries {remaining:?}");
    }
}

#[test]
fn the_history_records_of_a_release_are_read() {
    for (release, _) in RELEASES {
        let store = histories(release).last().expect("a snapshot");
        let (mut statuses, mut chunks) = (BTreeSet::new(), 0);
        for (key, value) in &store {
            let Some(generation) = history::summary_generation(key) else { continue };
            let summary: Summary = history::decode(value).expect("a summary");
            let details_key = history::details_key(generation);
            if summary.labels.contains_key("erased") {
                assert!(!store.contains_key(&details_key), "{release}: a tombstone has details");
                continue;
            }
            let details: Details = match segment(release, &store[&details_key]) {
                Some(segment) => segment.details(generation).expect("details").expect("a session of the segment"),
                None => history::decode(&store[&details_key]).expect("details"),
            };
            assert_eq!((summary.generation, details.roles.is_empty()), (generation, false));
            statuses.insert(summary.status.name());
            for (_, chunk) in store.range(details_key..history::journals_key(generation)).skip(1) {
                chunks += history::decode::<Outputs>(chunk).expect("outputs").recent.len().min(1);
            }
        }
        assert_eq!(Vec::from_iter(statuses), ["cancelled", "completed", "failed", "terminated", "timed_out"]);
        assert!(chunks > 0, "{release} has no outputs outside the details");
    }
}

#[test]
fn each_entry_of_a_release_yields_its_golden_state_and_assignments() {
    for (release, _) in SINCE_LEVEL_6 {
        let path = directory(release).join("digests");
        let lines = digests(release);
        if std::env::var_os("REWRITE").is_some() && !path.exists() {
            fs::write(&path, lines.join("\n") + "\n").expect("the directory is writable");
        }
        let recorded = fs::read_to_string(path).expect("recorded digests");
        assert_eq!(recorded.lines().count(), lines.len(), "{release}");
        for (line, recorded) in lines.iter().zip(recorded.lines()) {
            assert_eq!(line, recorded, "{release}");
        }
    }
}

#[test]
fn the_index_of_a_release_leads_to_segments_with_the_records_that_they_replaced() {
    for (release, _) in SINCE_LEVEL_6 {
        let stores: Vec<Pairs> = histories(release).collect();
        let [.., before, after] = &stores[..] else { panic!("the snapshots of {release} are missing") };
        let mut with_journals = 0;
        for (key, value) in before.iter().filter(|(key, _)| after.contains_key(*key)) {
            let Some(generation) = history::summary_generation(key) else { continue };
            let summary: Summary = history::decode(value).expect("a summary");
            let finished: Finished =
                history::decode(&after[&history::finished_key(&summary.id)]).expect("an index entry");
            assert_eq!(finished.generation, generation);
            if summary.labels.contains_key("erased") {
                assert!(matches!(finished.kind, Kind::Erased { .. }), "{release}: {finished:?}");
                continue;
            }
            assert!(matches!(finished.kind, Kind::Archived { .. }), "{release}: {finished:?}");

            let details_key = history::details_key(generation);
            let segment = segment(release, &after[&details_key]).expect("a reference");
            let details = history::decode(&before[&details_key]).expect("details");
            assert_eq!(segment.details(generation), Ok(Some(details)));
            let journals =
                before.get(&history::journals_key(generation)).map(|bytes| history::decode(bytes).expect("journals"));
            with_journals += usize::from(journals.is_some());
            assert_eq!(segment.journals(generation), Ok(journals));
        }
        assert!(with_journals > 0, "{release} has no archived journals");
    }
}

#[test]
fn the_state_of_every_release_is_restored_with_all_sessions_paused() {
    for (release, _) in RELEASES {
        let mut count = 0;
        for index in snapshots(release) {
            let bytes = fs::read(directory(release).join(format!("{index}.snapshot"))).expect("recorded bytes");
            let mut machine = StateMachine::restore(&bytes).expect("a recorded snapshot");
            machine.pause_everything(NodeId(1), "2030-01-31T12:00:00Z").expect("a state that can be paused");
            let machine = StateMachine::restore(&machine.state().snapshot()).expect("its own snapshot");
            for session in machine.state().apps().loaded_sessions() {
                assert!(Notices::from(session).pause, "{release}: `{}` is not paused at {index}", session.id);
                count += 1;
            }
        }
        assert!(count > 0, "{release} has no unfinished session");
    }
}
