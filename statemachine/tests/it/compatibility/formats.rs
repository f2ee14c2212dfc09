//! Backward compatibility: reads recorded logs and snapshots of earlier releases.
//!
//! `formats/v5` holds this release's encoding of the same data. `REWRITE=1` records only missing files, so the bytes of
//! a release never change. `formats/v1` and `formats/v2` were recorded by running scripts from `testdata/legacy/` on
//! the releases that wrote those versions. Each script has its length-prefixed entries, and snapshots taken after a
//! given number of entries. `formats/v3` and `formats/v4` hold the same scripts in formats 3 and 4.

use std::fs;
use std::path::{Path, PathBuf};

use rekindle_model::cluster::access::TokenDigest;
use rekindle_model::cluster::traits::AgentProfile;
use rekindle_model::ids::{AgentId, AgentInstance, EntryTime, NodeId, StoreId};
use rekindle_state::codec::{decode_entry, encode_entry};
use rekindle_state::entry::{Entry, EntryCommand};
use rekindle_statemachine::StateMachine;

use crate::trace;

/// Format versions that are still read but no longer written.
const OLD_VERSIONS: [u8; 4] = [1, 2, 3, 4];
const CURRENT_VERSION: u8 = 5;

fn folder(version: u8) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/formats/v{version}"))
}

/// The recorded files with this extension, as (file stem, contents).
fn recorded(version: u8, extension: &str) -> Vec<(String, Vec<u8>)> {
    let paths = fs::read_dir(folder(version)).expect("recorded bytes").map(|entry| entry.expect("an entry").path());
    let mut paths: Vec<PathBuf> = paths.filter(|path| path.extension().is_some_and(|end| end == extension)).collect();
    paths.sort();
    let name = |path: &PathBuf| path.file_stem().expect("a name").to_str().expect("UTF-8").to_owned();
    paths.iter().map(|path| (name(path), fs::read(path).expect("readable"))).collect()
}

fn entries(version: u8, mut bytes: &[u8]) -> Vec<Entry> {
    let mut entries = Vec::new();
    while let Some((length, rest)) = bytes.split_first_chunk::<4>() {
        let (entry, rest) = rest.split_at(u32::from_be_bytes(*length) as usize);
        assert_eq!(entry[0], version, "recorded by that version");
        entries.push(decode_entry(entry).expect("a recorded entry"));
        bytes = rest;
    }
    entries
}

/// Renders all externally visible state.
fn shown(machine: &StateMachine) -> String {
    let mut text = String::new();
    for session in machine.state().deployments.sessions() {
        let image = machine.state().deployments.protocol(&session.protocol).expect("its protocol");
        text += &trace::session(session, image);
        text += &trace::events(session, image);
        session.recoveries().for_each(|recovery| text += &trace::recovery(recovery, image));
    }
    for agent in machine.state().agents() {
        for order in machine.legacy().outstanding(&agent.id) {
            text += &format!("{} {}\n", agent.id, trace::order(&order, None));
        }
    }
    text + &trace::awaited(&machine.legacy().awaited(..).flat_map(|(_, pending)| pending).collect::<Vec<_>>(), None)
}

#[test]
fn logs_and_snapshots_of_earlier_versions_yield_the_same_state() {
    for version in OLD_VERSIONS {
        let (logs, snapshots) = (recorded(version, "entries"), recorded(version, "snapshot"));
        assert!(logs.len() >= 3 && snapshots.len() >= 3, "the recorded bytes are missing");
        for (name, bytes) in snapshots {
            // The name is `LOG.ENTRIES`, or `LOG` for a snapshot after all entries.
            let (log, count) = name.split_once('.').map_or((&*name, None), |(log, count)| (log, Some(count)));
            let (_, log) = logs.iter().find(|(name, _)| name == log).expect("the log of a snapshot");
            let entries = entries(version, log);
            let count = count.map_or(entries.len(), |count| count.parse().expect("a number"));
            assert_eq!(bytes[0], version, "recorded by that version");
            let restored = StateMachine::restore(&bytes).expect("a recorded snapshot");
            come_to_the_same_state(&name, restored, count, &entries);
        }
    }
}

/// `restored` comes from a snapshot taken after the first `count` entries.
fn come_to_the_same_state(name: &str, mut restored: StateMachine, count: usize, entries: &[Entry]) {
    let mut replayed = StateMachine::default();
    for (index, entry) in (2..).zip(&entries[..count]) {
        replayed.apply(index, entry);
    }
    assert_eq!(shown(&restored), shown(&replayed), "after {count} entries of {name}");
    assert_eq!(restored.state().digest(), replayed.state().digest(), "after {count} entries of {name}");
    for (index, entry) in (2 + count as u64..).zip(&entries[count..]) {
        let (one, other) = (restored.apply(index, entry), replayed.apply(index, entry));
        assert_eq!(one.reply, other.reply, "{entry:?}");
    }
    assert_eq!(restored.state().digest(), replayed.state().digest(), "at the end of {name}");
    let again = StateMachine::restore(&restored.state().snapshot()).expect("a snapshot of now");
    assert_eq!(again, restored);
}

#[test]
fn old_formats_are_rewritten_in_the_current_format() {
    for (version, (name, log)) in
        OLD_VERSIONS.iter().flat_map(|&version| recorded(version, "entries").into_iter().map(move |log| (version, log)))
    {
        let entries = entries(version, &log);
        let mut machine = StateMachine::default();
        let mut bytes = Vec::new();
        for (index, entry) in (2..).zip(&entries) {
            machine.apply(index, entry);
            let encoded = encode_entry(entry);
            assert_eq!(decode_entry(&encoded).as_ref(), Ok(entry));
            bytes.extend(u32::try_from(encoded.len()).expect("a small entry").to_be_bytes());
            bytes.extend(encoded);
        }
        is_recorded(&format!("{name}.entries"), &bytes);
        is_recorded(&format!("{name}.snapshot"), &machine.state().snapshot());
    }
}

/// The first builds with version 5 had no agent tokens, so their snapshots end before them.
#[test]
fn agent_tokens_are_the_last_part_of_a_snapshot() {
    let (agent, instance) = (AgentId("west".to_owned()), AgentInstance(7));
    let (address, store, traits) = ("west:7".to_owned(), StoreId(9), AgentProfile::default());
    let register = EntryCommand::RegisterAgent { agent: agent.clone(), instance, address, store, traits };
    let know = EntryCommand::RecordAgentToken { agent: agent.clone(), instance, token: TokenDigest([5; 32]) };
    let (mut machine, mut log, mut before) = (StateMachine::default(), Vec::new(), Vec::new());
    for (index, command) in (2..).zip([register, know]) {
        before = machine.state().snapshot();
        let entry = Entry { time: EntryTime(index), proposer: NodeId(1), request: None, command, lookups: None };
        machine.apply(index, &entry);
        let encoded = encode_entry(&entry);
        log.extend(u32::try_from(encoded.len()).expect("a small entry").to_be_bytes());
        log.extend(encoded);
    }
    is_recorded("shown.entries", &log);
    is_recorded("shown.snapshot", &machine.state().snapshot());
    assert_eq!(StateMachine::restore(&machine.state().snapshot()).as_ref(), Ok(&machine));
    assert_eq!(machine.agent_token(&agent), Some(&TokenDigest([5; 32])));
    let old = StateMachine::restore(&before).expect("a snapshot without that end");
    assert!(old.state().agent(&agent).is_some() && old.agent_token(&agent).is_none());
}

fn is_recorded(name: &str, bytes: &[u8]) {
    let path = folder(CURRENT_VERSION).join(name);
    if std::env::var_os("REWRITE").is_some() && !path.exists() {
        fs::create_dir_all(folder(CURRENT_VERSION)).expect("a folder");
        fs::write(&path, bytes).expect("the folder is writable");
    }
    let recorded = fs::read(&path).expect("recorded bytes");
    assert!(recorded == bytes, "{name}: other bytes are written; does the format need a new version?");
}
