//! The store alone: what comes back is what was asked for, whatever process is killed when.

mod long_sessions;

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use proptest::prelude::*;
use rekindle_deployment_core::Message;
use rekindle_deployment_core::store::{Change, StoredSession};
use rekindle_protocol::history::{Base, History};
use rekindle_protocol::image::{Direction, RoleId};
use rekindle_statemachine::agents::{DiskProgress, RoleProgress};
use rekindle_statemachine::ids::{Generation, Incarnation, SessionId, SessionKey, StoreId};
use serde_json::value::RawValue;

use super::disk::{Batch, Disk};
use super::free_space::SpaceMonitor;
use super::keys::{self, Head, RecordKind};
use super::writer::Store;

#[path = "../../../../proto/src/payload/tests/recorded.rs"]
mod recorded;

/// The layout of keys has no version of its own: it belongs to that of the values.
#[test]
fn what_earlier_releases_wrote_is_read() {
    let session = session("crawl", 41);
    let record = |subject, index, value: Vec<u8>| [value, keys::key(&session, RoleId(1), subject, index)].concat();
    let key_of = |subject, index| keys::key(&session, RoleId(1), subject, index);
    let value = |bytes: &[u8], key: &[u8]| bytes.strip_suffix(key).map(<[u8]>::to_vec);
    let event = (7, Some(9));
    recorded::check("event", &event, &record(RecordKind::Event, 300, keys::encode_event(event)), |bytes| {
        keys::decode(&value(bytes, &key_of(RecordKind::Event, 300))?)
    });
    let subject = RecordKind::Message(Direction::Send, RoleId(2));
    let sent = message(3, 5);
    let (label, payload) = (sent.label.clone(), sent.payload.get().to_owned());
    let parts = (sent.incarnation, sent.border, label, payload);
    recorded::check("message", &parts, &record(subject, 5, keys::encode_message(&sent)), |bytes| {
        let message = keys::decode_message(5, &value(bytes, &key_of(subject, 5))?)?;
        Some((message.incarnation, message.border, message.label, message.payload.get().to_owned()))
    });
    let counts = || [(RoleId(2), 4)].into_iter().collect();
    let base = Base { position: 4, state: None, sent: counts(), received: counts(), border: 1 };
    let head = Head { incarnation: Incarnation(3), base: base.clone() };
    recorded::check("head", &(head.incarnation, base), &record(RecordKind::Head, 0, keys::encode(&head)), |bytes| {
        let Head { incarnation, base } = keys::decode(&value(bytes, &key_of(RecordKind::Head, 0))?)?;
        Some((incarnation, base))
    });
    let id = StoreId(1 << 40);
    recorded::check("identity", &id, &[keys::encode(&id), keys::IDENTITY_KEY.to_vec()].concat(), |bytes| {
        keys::decode(&value(bytes, keys::IDENTITY_KEY)?)
    });
}

fn session(name: &str, generation: u64) -> SessionKey {
    (SessionId(name.to_owned()), Generation(generation))
}

fn message(incarnation: u64, index: u64) -> Arc<Message> {
    let payload = RawValue::from_string(format!("[{index}, \"é\"]")).expect("JSON");
    let (incarnation, label) = (Incarnation(incarnation), "m".to_owned());
    Arc::new(Message { incarnation, index, border: index / 2, label, payload })
}

fn change() -> impl Strategy<Value = Change> {
    let role = || (0..2u16).prop_map(RoleId);
    let peer = || prop_oneof![Just(RoleId(1)), Just(RoleId(255)), Just(RoleId(256))];
    let direction = || prop_oneof![Just(Direction::Send), Just(Direction::Receive)];
    let base = || {
        (0..6u64, peer(), 0..6u64).prop_map(|(position, peer, count)| Base {
            position,
            sent: [(peer, count)].into_iter().collect(),
            received: [(peer, count / 2)].into_iter().collect(),
            ..Base::default()
        })
    };
    let raised = |at: u64| if at.is_multiple_of(2) { vec![(at, at + 9)] } else { vec![] };
    prop_oneof![
        1 => (role(), 1..9u64, base(), prop::collection::vec(0..3u16, 0..4)).prop_map(
            move |(role, incarnation, base, steps)| {
                let raised = if steps.is_empty() { vec![] } else { raised(base.position) };
                Change::Begin { role, incarnation: Incarnation(incarnation), history: History { base, steps, raised } }
            }),
        4 => (role(), 0..9u64, 0..3u16, prop::option::of(0..9u64)).prop_map(
            |(role, position, step, raised)| Change::Event { role, position, event: (step, raised) }),
        8 => (role(), peer(), direction(), 1..3u64, 1..9u64).prop_map(|(role, peer, direction, incarnation, index)| {
            Change::Message { role, peer, direction, message: message(incarnation, index) }
        }),
        2 => (role(), peer(), direction(), 0..9u64).prop_map(
            |(role, peer, direction, last)| Change::Undo { role, peer, direction, last }),
        1 => (role(), 1..9u64, base()).prop_map(
            |(role, incarnation, base)| Change::Forget { role, incarnation: Incarnation(incarnation), base }),
        1 => role().prop_map(|role| Change::Leave { role }),
    ]
}

/// As text; channels without messages are none.
fn shown(mut kept: StoredSession) -> String {
    for role in kept.roles.values_mut() {
        role.messages.retain(|_, messages| !messages.is_empty());
    }
    kept.roles.retain(|_, role| {
        role.incarnation.0 > 0 || role.base != Base::default() || !role.events.is_empty() || !role.messages.is_empty()
    });
    format!("{kept:#?}")
}

fn write(disk: &Disk, session: &SessionKey, changes: &[Change]) {
    let mut batch = Batch::default();
    for change in changes {
        batch.add(session, change);
    }
    disk.write(&mut batch).expect("written");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn the_disk_has_what_the_changes_say(batches in prop::collection::vec(prop::collection::vec(change(), 1..12), 1..12)) {
        let folder = tempfile::tempdir().expect("a folder");
        let (one, other) = (session("s", 7), session("s", 8));
        let mut kept = StoredSession::default();
        let disk = Disk::open(folder.path()).expect("a new store");
        write(&disk, &other, &batches[0]);
        let mut reused = Batch::default();
        for batch in &batches {
            for change in batch {
                reused.add(&one, change);
                kept.apply(change);
            }
            disk.write(&mut reused).expect("written");
        }
        let id = disk.id();
        drop(disk);
        let disk = Disk::open(folder.path()).expect("the same store");
        prop_assert_eq!(disk.id(), id);
        prop_assert_eq!(shown(disk.load(&one).expect("readable")), shown(kept));
        let mut batch = Batch::default();
        batch.forget(&one);
        disk.write(&mut batch).expect("written");
        prop_assert_eq!(shown(disk.load(&one).expect("readable")), shown(StoredSession::default()));
        prop_assert!(!disk.sessions().expect("readable").contains(&one));
    }
}

/// What the cluster is told of a disk: how far each role got.
fn reached(kept: &StoredSession, session: &SessionKey) -> DiskProgress {
    let roles = kept.roles.iter().filter(|(_, role)| role.incarnation.0 > 0);
    let reached = roles.map(|(id, role)| {
        let position = role.history().position();
        ((session.0.clone(), session.1, *id), RoleProgress { incarnation: role.incarnation, position })
    });
    reached.collect()
}

#[test]
fn the_disk_says_how_far_roles_got_and_begins_anew_as_another_one() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut disk = Disk::open(folder.path()).expect("a new store");
    let (one, other) = (session("s", 7), session("t", 8));
    let begin = |role, incarnation, steps: &[u16]| Change::Begin {
        role: RoleId(role),
        incarnation: Incarnation(incarnation),
        history: History { steps: steps.to_vec(), ..History::default() },
    };
    let event = |position| Change::Event { role: RoleId(1), position, event: (0, None) };
    let (mut first, mut second) = (StoredSession::default(), StoredSession::default());
    for change in [begin(0, 3, &[0, 1]), begin(1, 1, &[]), event(0), event(1), event(2)] {
        first.apply(&change);
        write(&disk, &one, &[change]);
    }
    let change = begin(2, 1, &[]);
    second.apply(&change);
    write(&disk, &other, &[change]);
    let mut expected = reached(&first, &one);
    expected.extend(reached(&second, &other));
    assert_eq!((expected.len(), disk.reached().expect("readable")), (3, expected));
    let before = disk.id();
    let id = disk.start_over().expect("written");
    assert!(id != before && disk.id() == id);
    drop(disk);
    let disk = Disk::open(folder.path()).expect("the same store");
    assert_eq!(
        (disk.id(), disk.reached().expect("readable"), disk.sessions().expect("readable")),
        (id, DiskProgress::new(), vec![])
    );
}

const DIRECTORY_VARIABLE: &str = "REKINDLE_TEST_STORE";

/// Writes until it is killed, and says how far it got.
fn writes_for_ever(folder: &Path) -> ! {
    use std::io::Write;
    let disk = Disk::open(folder).expect("a store");
    let from = disk.load(&session("s", 1)).expect("readable").roles.remove(&RoleId(0));
    let from = from.map_or(0, |mut role| role.take(Direction::Send, RoleId(1)).len() as u64);
    for index in from + 1.. {
        let change = Change::Message {
            role: RoleId(0),
            peer: RoleId(1),
            direction: Direction::Send,
            message: message(1, index),
        };
        write(&disk, &session("s", 1), &[change]);
        // The reader may be gone with the test.
        drop(writeln!(std::io::stderr(), "synced {index}"));
    }
    unreachable!("numbers do not end")
}

#[test]
fn what_was_synced_is_there_after_kill_9_and_with_a_torn_end() {
    if let Some(folder) = std::env::var_os(DIRECTORY_VARIABLE) {
        writes_for_ever(Path::new(&folder));
    }
    let folder = tempfile::tempdir().expect("a folder");
    let mut known = 0;
    for round in 0..3 {
        let test = "store::tests::what_was_synced_is_there_after_kill_9_and_with_a_torn_end";
        let mut writer = Command::new(std::env::current_exe().expect("this test"))
            .args([test, "--exact", "--nocapture"])
            .env(DIRECTORY_VARIABLE, folder.path())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("it runs");
        let mut lines = std::io::BufRead::lines(std::io::BufReader::new(writer.stderr.take().expect("piped")));
        let mut synced = known;
        while synced < known + 20 {
            let line = lines.next().expect("it writes on").expect("text");
            synced = line.strip_prefix("synced ").map_or(synced, |number| number.parse().expect("a number"));
        }
        writer.kill().expect("it runs");
        writer.wait().expect("a child");
        if round > 0 {
            tear(folder.path(), if round == 1 { 0 } else { 4_096 });
        }
        let disk = Disk::open(folder.path()).expect("opens after a crash");
        let mut kept = disk.load(&session("s", 1)).expect("readable");
        let messages = kept.roles.remove(&RoleId(0)).expect("a role").take(Direction::Send, RoleId(1));
        known = messages.len() as u64;
        assert!(known >= synced, "{synced} were synced, {known} are there");
        assert!(messages.keys().copied().eq(1..=known), "one after the other");
    }
}

/// The beginning of a record that never got further, as a loss of power leaves it at the end of the log, before so many zeros.
fn tear(folder: &Path, zeros: usize) {
    let logs = std::fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path());
    let newest = logs.filter(|path| path.extension().is_some_and(|end| end == "log")).max().expect("a log");
    let mut log = std::fs::File::options().append(true).open(newest).expect("writable");
    std::io::Write::write_all(
        &mut log,
        &[vec![0x5a, 0x01, 0x02, 0x03, 0x40, 0x00, 0x01, 0x77], vec![0; zeros]].concat(),
    )
    .expect("written");
}

#[test]
fn without_room_changes_wait_and_the_agent_does_not() {
    let (folder, free) = (tempfile::tempdir().expect("a folder"), Arc::new(AtomicU64::new(99)));
    let left = Arc::clone(&free);
    let space_monitor = SpaceMonitor::with_probe(Box::new(move || {
        Ok(rekindle_files::Volume { total: 1_600, free: left.load(Ordering::Relaxed) })
    }));
    let (store, writer) = Store::open(folder.path(), space_monitor, |error| panic!("{error}")).expect("a store");
    let begin = |name| {
        let change = Change::Begin { role: RoleId(0), incarnation: Incarnation(1), history: History::default() };
        store.keep(session(name, 1), vec![change])
    };
    let roles = || store.reached().blocking_recv().expect("an answer").len();
    let mut synced = begin("first");
    for short in [99, 124] {
        free.store(short, Ordering::Relaxed);
        assert_eq!((roles(), store.waits_for_space()), (0, true), "{short} bytes");
        synced.try_recv().expect_err("nobody is told");
    }
    free.store(125, Ordering::Relaxed);
    synced.blocking_recv().expect("it is written");
    assert_eq!((roles(), store.waits_for_space()), (1, false));
    free.store(0, Ordering::Relaxed);
    let (forgotten, loaded, synced) = (begin("first"), begin("second"), begin("third"));
    store.forget(session("first", 1));
    forgotten.blocking_recv().expect("nobody waits for what is deleted");
    assert!(store.load(session("second", 1)).blocking_recv().expect("an answer").roles.is_empty());
    loaded.blocking_recv().expect_err("it is never written");
    assert_eq!(roles(), 0);
    drop(store);
    writer.join().expect("it ends without room");
    synced.blocking_recv().expect_err("nobody is told");
}

#[test]
fn nothing_is_acknowledged_once_the_folder_is_gone() {
    let (folder, (fail, failed)) = (tempfile::tempdir().expect("a folder"), std::sync::mpsc::channel());
    let space_monitor = SpaceMonitor::for_directory(folder.path().to_owned());
    let (store, _writer) =
        Store::open(folder.path(), space_monitor, move |error| drop(fail.send(error))).expect("a store");
    folder.close().expect("removed");
    let synced = store.keep(session("s", 1), vec![Change::Leave { role: RoleId(0) }]);
    synced.blocking_recv().expect_err("nobody is told");
    assert!(failed.recv().expect("a reason").contains("No such file"));
}
