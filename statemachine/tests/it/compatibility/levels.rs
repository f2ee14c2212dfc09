//! Entries applied at a feature level must always produce the same state. Checked with recorded logs and a digest after
//! each entry.
//!
//! `formats/levels/LEVEL` holds the log of each script in `testdata/legacy/`, as applied at that level. While a level is in
//! force, nodes of the previous build apply the same entries by the same rules. A failure here therefore means that a
//! rule changed without being gated on a level ([`features`](rekindle_model::cluster::features)). `REWRITE=1` re-records
//! only the newest level, and only while no release supports it.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use rekindle_model::cluster::features::Level;
use rekindle_model::cluster::traits::{AgentProfile, namespace_label};
use rekindle_model::encoding::bytes::DecodeError;
use rekindle_model::ids::{AgentId, AgentInstance, EntryTime, NodeId, StoreId};
use rekindle_state::codec::{decode_entry, encode_entry};
use rekindle_state::entry::{Entry, EntryCommand};
use rekindle_statemachine::StateMachine;

use crate::fixture::machine_at;

/// Maximum size of a recorded log. Longer logs only repeat the same cases.
const MAX_LOG_BYTES: usize = 16 << 10;

/// The highest level that a release supports. Its logs and those of lower levels are never recorded again.
const RELEASED: Level = Level(12);

fn is_being_recorded(level: Level) -> bool {
    level > RELEASED && std::env::var_os("REWRITE").is_some()
}

fn folder(level: Level) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/formats/levels/{level}"))
}

fn digests(level: Level, log: &[Entry]) -> String {
    let mut machine = machine_at(level);
    let mut text = String::new();
    for (index, entry) in (2..).zip(log) {
        machine.apply(index, entry);
        let digest = machine.state().digest();
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{:02x}{:02x}{:02x}{:02x}", digest[0], digest[1], digest[2], digest[3]);
    }
    text
}

/// Records a script's log if `REWRITE` is set and the newest level is unreleased.
pub(crate) fn record(script: &str, log: &[Entry]) {
    if !is_being_recorded(Level::HIGHEST) {
        return;
    }
    let mut bytes = Vec::new();
    for entry in log {
        let encoded = encode_entry(entry);
        bytes.extend(u32::try_from(encoded.len()).expect("a small entry").to_be_bytes());
        bytes.extend(encoded);
    }
    if bytes.len() > MAX_LOG_BYTES {
        return;
    }
    let folder = folder(Level::HIGHEST);
    fs::create_dir_all(&folder).expect("a folder");
    fs::write(folder.join(format!("{script}.entries")), bytes).expect("the folder is writable");
    fs::write(folder.join(format!("{script}.digests")), digests(Level::HIGHEST, log)).expect("the folder is writable");
}

fn read(mut bytes: &[u8]) -> Vec<Entry> {
    let mut entries = Vec::new();
    while let Some((length, rest)) = bytes.split_first_chunk::<4>() {
        let (entry, rest) = rest.split_at(u32::from_be_bytes(*length) as usize);
        entries.push(decode_entry(entry).expect("a recorded entry"));
        bytes = rest;
    }
    entries
}

#[test]
fn recorded_logs_produce_the_recorded_digests() {
    for level in (Level::FIRST.0..=Level::HIGHEST.0).map(Level).filter(|level| !is_being_recorded(*level)) {
        let files = fs::read_dir(folder(level)).expect("recorded logs").map(|file| file.expect("a file").path());
        let logs: Vec<PathBuf> = files.filter(|path| path.extension().is_some_and(|end| end == "entries")).collect();
        assert!(logs.len() > 50, "the logs of level {level} are missing");
        for path in logs {
            let log = read(&fs::read(&path).expect("readable"));
            let recorded = fs::read_to_string(path.with_extension("digests")).expect("the digests of a log");
            let now = digests(level, &log);
            let differs = recorded.lines().zip(now.lines()).position(|(recorded, now)| recorded != now);
            assert_eq!(
                differs.map(|at| &log[at].command),
                None,
                "level {level}, {}: a rule was changed",
                path.display()
            );
            assert_eq!(recorded.lines().count(), log.len());
        }
    }
}

#[test]
fn data_of_a_higher_level_is_neither_read_nor_applied() {
    let raise = |to: u32| Entry {
        time: EntryTime(1),
        proposer: NodeId(1),
        request: None,
        command: EntryCommand::RaiseLevel { to: Level(to) },
        lookups: None,
    };
    let next = Level::HIGHEST.0 + 1;
    let error = decode_entry(&encode_entry(&raise(next))).expect_err("nobody knows that level");
    assert_eq!(error, DecodeError::Level { found: Level(next), highest: Level::HIGHEST });
    let mut machine = machine_at(Level::HIGHEST);
    for to in [next, 0, 1] {
        machine.apply(2, &raise(to));
        assert_eq!(machine.state().level(), Level::HIGHEST, "it never falls, and knows its rules");
    }
    let snapshot = machine.state().snapshot();
    assert_eq!(StateMachine::restore(&snapshot).as_ref(), Ok(&machine));
    // A snapshot starts with the version, followed by the level.
    let mut newer = snapshot;
    newer[1] += 1;
    assert_eq!(StateMachine::restore(&newer), Err(DecodeError::Level { found: Level(next), highest: Level::HIGHEST }));
}

/// A build that only supports the first level can read them.
#[test]
fn snapshots_of_the_first_level_keep_their_format() {
    assert_eq!(machine_at(Level::FIRST).state().snapshot()[0], 5);
    assert_eq!(machine_at(Level::FIRST), StateMachine::default());
    assert_eq!(machine_at(Level(2)).state().snapshot()[0], 6);
}

/// A node of the previous build would assign it roles from any namespace, or diverge.
#[test]
fn reserving_an_agent_for_a_namespace_requires_the_feature_level() {
    let (agent, traits) =
        (AgentId("a".to_owned()), AgentProfile { labels: [namespace_label("ci")].into(), capacity: None });
    let (instance, address, store) = (AgentInstance(1), "a:1".to_owned(), StoreId::NONE);
    let command = EntryCommand::RegisterAgent { agent: agent.clone(), instance, address, store, traits };
    let entry = Entry { time: EntryTime(1), proposer: NodeId(1), request: None, command, lookups: None };
    for (level, is_there) in [(2, false), (3, true)] {
        let mut machine = machine_at(Level(level));
        machine.apply(2, &entry);
        assert_eq!(machine.state().agent(&agent).is_some(), is_there);
    }
}
