//! A data directory's database with all its layers: what records, erasures and damaged blocks cost.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rekindle_model::ids::NodeId;

use super::free_space::Limits;
use super::history_keys::{TABLE, listed_op, on_disk, op};
use super::records::{RecordDisk, enable_chunks};
use super::rocks::{Mode, RocksDisk};
use super::*;

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// Files of 1 MiB, so that a small database has many.
fn limits() -> Limits {
    Limits::of(32 << 20, None)
}

fn open(folder: &Path) -> Arc<dyn Disk> {
    data_dir::open(folder, "test", NodeId(1), limits()).expect("it opens")
}

fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut data = vec![0; length];
    blake3::Hasher::new().update(&seed.to_be_bytes()).finalize_xof().fill(&mut data);
    data
}

fn key(session: u64, entry: u64) -> Vec<u8> {
    [&[5][..], &session.to_be_bytes(), &entry.to_be_bytes()].concat()
}

fn store(disk: &dyn Disk, records: impl IntoIterator<Item = (Vec<u8>, Option<Vec<u8>>)>) {
    let ops: Vec<Op> = records.into_iter().flat_map(|(key, value)| listed_op(&key, value.map(Bytes::from))).collect();
    let ops: Vec<Op> = enable_chunks(&ops).into_iter().chain(ops).collect();
    disk.write(&ops, Durability::Buffered).expect("written");
}

/// The pairs in the range of records, by their keys in the history.
fn pairs(scan: impl FnOnce(&[u8], &[u8], Visit<'_>) -> io::Result<()>) -> Pairs {
    let mut pairs = Pairs::new();
    let mut keep = |key: &[u8], value: &[u8]| {
        assert!(pairs.insert(key[on_disk(&[]).len()..].to_vec(), value.to_vec()).is_none());
        ControlFlow::Continue(())
    };
    scan(&on_disk(&[]), &on_disk(&[u8::MAX]), &mut keep).expect("readable");
    pairs
}

fn records(disk: &dyn Disk) -> Pairs {
    pairs(|from, to, visit| disk.scan(TABLE, from, to, visit))
}

fn chunked(folder: &Path) -> (Arc<RocksDisk>, Arc<RecordDisk>) {
    let raw = Arc::new(RocksDisk::open(&folder.join("db"), Mode::Create, limits()).expect("it opens"));
    let disk = RecordDisk::open(Arc::clone(&raw) as Arc<dyn Disk>).expect("readable");
    (raw, Arc::new(disk))
}

fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(folder.join("db")).expect("a folder").flatten().map(|file| file.path());
    paths.filter_map(|path| Some((path.clone(), fs::read(path).ok()?))).collect()
}

/// The files with the first bytes of `marker`, and their offsets.
fn find(folder: &Path, marker: &[u8]) -> Vec<(PathBuf, usize)> {
    let offset =
        |data: &[u8]| (0..data.len()).find(|at| data[*at] == marker[0] && data[*at..].starts_with(&marker[..16]));
    files(folder).into_iter().filter_map(|(path, data)| Some((path, offset(&data)?))).collect()
}

fn scrub(disk: &dyn Disk, spans: &[Span]) {
    let begun = Instant::now();
    loop {
        disk.write(&[op(&[u8::MAX, 9], Some(Bytes::new()))], Durability::Synced).expect("the node continues");
        if disk.scrub(spans).unwrap_or(false) {
            return;
        }
        assert!(begun.elapsed() < Duration::from_mins(2), "the scrub does not end");
        std::thread::yield_now();
    }
}

#[test]
fn a_record_that_grows_in_several_places_stores_only_the_chunks_around_them() {
    let folder = tempfile::tempdir().expect("a folder");
    let (raw, disk) = chunked(folder.path());
    let record = |turn: usize| [noise(turn as u64, 100), noise(1, turn * 8_000), noise(2, turn * 100)].concat();
    let stored = || records(raw.as_ref()).values().map(Vec::len).sum::<usize>();
    store(disk.as_ref(), [(key(1, 200), Some(record(200)))]);
    let before = stored();
    store(disk.as_ref(), [(key(1, 201), Some(record(201)))]);
    assert!(stored() - before < 64 << 10, "{} bytes more", stored() - before);
    assert!(records(disk.as_ref()) == Pairs::from([(key(1, 200), record(200)), (key(1, 201), record(201))]));
}

#[test]
fn records_stay_whole_until_chunks_are_enabled() {
    let folder = tempfile::tempdir().expect("a folder");
    let (raw, disk) = chunked(folder.path());
    disk.write(&[op(&key(1, 1), Some(noise(1, 1 << 20).into()))], Durability::Buffered).expect("written");
    assert!(records(raw.as_ref()) == Pairs::from([(key(1, 1), noise(1, 1 << 20))]));
    store(disk.as_ref(), [(key(1, 1), Some(noise(1, 1 << 20)))]);
    assert!(records(disk.as_ref()) == Pairs::from([(key(1, 1), noise(1, 1 << 20))]));
}

#[test]
fn any_writes_of_records_read_back_and_leave_no_chunk_behind() {
    let folder = tempfile::tempdir().expect("a folder");
    let (raw, disk) = chunked(folder.path());
    let mut random = StdRng::seed_from_u64(1);
    let mut expected = Pairs::new();
    for _ in 0..60 {
        let frozen = Arc::clone(&disk).freeze(TABLE).expect("a view");
        let before = expected.clone();
        let mut batch = Vec::new();
        for _ in 0..random.random_range(1..6) {
            let session = random.random_range(0..2);
            let entry: u8 = random.random_range(0..6);
            let value = random.random_ratio(3, 5).then(|| noise(0, usize::from(entry) * 25_000));
            expected.remove(&key(session, entry.into()));
            expected.extend(value.clone().map(|value| (key(session, entry.into()), value)));
            batch.push((key(session, entry.into()), value));
        }
        store(disk.as_ref(), batch);
        assert!(records(disk.as_ref()) == expected);
        assert!(pairs(|from, to, visit| frozen.scan(from, to, visit)) == before);
        for (key, value) in &expected {
            assert!(disk.get(TABLE, &on_disk(key)).expect("readable").as_ref() == Some(value));
            let only = pairs(|_, _, visit| disk.scan(TABLE, &on_disk(key), &on_disk(&[key, &[0][..]].concat()), visit));
            assert!(only.keys().eq([key]));
        }
    }
    store(disk.as_ref(), expected.into_keys().map(|key| (key, None)));
    assert!(records(raw.as_ref()).is_empty());
}

#[test]
fn a_scrub_rewrites_only_the_files_of_its_ranges() {
    let folder = tempfile::tempdir().expect("a folder");
    let disk = open(folder.path());
    for session in 0..200 {
        store(disk.as_ref(), [(key(session, 1), Some(noise(session, 100_000)))]);
    }
    scrub(disk.as_ref(), &Table::ALL.map(Span::of));
    let before = files(folder.path());
    assert!(!find(folder.path(), &noise(50, 16)).is_empty());

    store(disk.as_ref(), [(key(50, 1), None)]);
    scrub(disk.as_ref(), &[Span { table: TABLE, from: on_disk(&key(50, 0)), to: on_disk(&key(51, 0)) }]);
    assert_eq!(find(folder.path(), &noise(50, 16)), []);
    let kept: usize = before.iter().filter(|(path, _)| path.exists()).map(|(_, data)| data.len()).sum();
    assert!(kept > 14_000_000, "only {kept} bytes were spared");
}

/// A database with forty records, two other keys, and a damaged block where `marker` is.
fn damaged(folder: &Path, marker: &[u8]) -> (Arc<dyn Disk>, Pairs) {
    let length = |session| if session % 2 == 0 { 20_000 } else { 100_000 };
    let mut all: Pairs = (0..40).map(|session| (key(session, 1), noise(session, length(session)))).collect();
    all.extend([(vec![0], noise(99, 20_000)), (vec![1], noise(100, 20_000))]);
    let disk = open(folder);
    store(disk.as_ref(), all.clone().into_iter().map(|(key, value)| (key, Some(value))));
    scrub(disk.as_ref(), &Table::ALL.map(Span::of));
    drop(disk);
    let [(path, offset)] = &find(folder, marker)[..] else { panic!("not exactly one copy") };
    let file = fs::File::options().write(true).open(path).expect("writable");
    file.write_all_at(&[0; 16], *offset as u64).expect("written");
    (open(folder), all)
}

#[test]
fn a_database_outlives_a_damaged_record_whether_a_read_or_a_compaction_finds_it() {
    for (session, is_read) in [(10, true), (10, false), (11, true), (11, false)] {
        let folder = tempfile::tempdir().expect("a folder");
        let (disk, mut expected) = damaged(folder.path(), &noise(session, 16));
        // A block may also hold a part of a neighbour, so those are fetched too.
        let block = key(session - 1, 0)..key(session + 2, 0);
        let intact = records(disk.as_ref());
        assert!(!intact.contains_key(&key(session, 1)));
        assert!(expected.iter().all(|(key, value)| block.contains(key) || intact.get(key) == Some(value)));
        if is_read {
            assert!(disk.get(TABLE, &on_disk(&key(session, 1))).is_err());
        }
        store(disk.as_ref(), expected.range(block).map(|(key, value)| (key.clone(), Some(value.clone()))));
        for session in (0..60).filter(|session| session % 7 == 0) {
            expected.remove(&key(session, 1));
            expected.insert(key(session, 2), noise(session, 70_000));
            store(disk.as_ref(), [(key(session, 1), None), (key(session, 2), Some(noise(session, 70_000)))]);
        }

        scrub(disk.as_ref(), &Table::ALL.map(Span::of));
        assert!(records(disk.as_ref()) == expected);
        drop(disk);
        assert!(!folder.path().join("db-copy").exists());
        assert!(records(open(folder.path()).as_ref()) == expected);
    }
}

#[test]
fn damage_to_anything_else_fails_the_writes_and_keeps_the_database() {
    let folder = tempfile::tempdir().expect("a folder");
    let (disk, all) = damaged(folder.path(), &noise(100, 16));
    assert!(!disk.scrub(&Table::ALL.map(Span::of)).unwrap_or(false));
    let begun = Instant::now();
    let error = loop {
        match disk.write(&[], Durability::Buffered) {
            Ok(()) => assert!(begun.elapsed() < Duration::from_mins(2), "the writes continue"),
            Err(error) => break error,
        }
        std::thread::yield_now();
    };
    assert!(error.to_string().contains("cannot be copied"), "{error}");
    assert!(disk.get(TABLE, &on_disk(&[1])).is_err());
    assert!(disk.get(TABLE, &on_disk(&key(20, 1))).expect("readable").as_ref() == all.get(&key(20, 1)));
}
