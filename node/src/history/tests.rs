//! A follower's store, under any order of applied entries, pages and restarts, ends with exactly the leader's keys.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rekindle_model::cluster::features::Level;
use rekindle_model::effect::HistoryWrite;
use rekindle_model::ids::{EntryTime, Generation, NodeId};
use rekindle_model::session::lifecycle::Status;
use rekindle_model::session::summary::Summary;
use rekindle_proto::v1;
use rekindle_state::entry::{Entry, EntryCommand};
use rekindle_statemachine::StateMachine;
use tokio::sync::watch;

use super::*;
use crate::runtime::clock::SystemClock;
use crate::state::hub::Hub;
use crate::storage::Table;
use crate::storage::free_space::Space;
use crate::storage::writer::WriterMode;

/// Large enough for a copy to take several pages.
static VALUE: [u8; BATCH_BYTES / 4] = [0; BATCH_BYTES / 4];

#[derive(Default)]
struct MemoryDisk(std::sync::Mutex<BTreeMap<Bytes, Bytes>>);

impl Disk for MemoryDisk {
    fn write(&self, ops: &[Op], _: Durability) -> io::Result<()> {
        let mut pairs = self.0.lock().expect("no panic");
        for op in ops.iter().cloned() {
            match op {
                Op::Put { key, value, .. } => drop(pairs.insert(key, value)),
                Op::Delete { key, .. } => drop(pairs.remove(&key)),
                Op::DeleteRange { from, to, .. } => pairs.retain(|key, _| *key < from || *key >= to),
            }
        }
        Ok(())
    }

    fn get(&self, _: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.lock().expect("no panic").get(key).map(|value| value.to_vec()))
    }

    fn scan(&self, _: Table, from: &[u8], to: &[u8], visit: Visit<'_>) -> io::Result<()> {
        let pairs = self.0.lock().expect("no panic");
        let mut within = pairs.iter().filter(|(key, _)| (from..to).contains(&key.as_ref()));
        let _: ControlFlow<()> = within.try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }

    fn last(&self, _: Table) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        Ok(self.0.lock().expect("no panic").last_key_value().map(|(key, value)| (key.to_vec(), value.to_vec())))
    }
}

/// A store at feature level 6, whose state comes from a snapshot at `index`.
async fn open(disk: Arc<dyn Disk>, index: u64) -> HistoryStore {
    let writer = Writer::start(Arc::clone(&disk), WriterMode::Task, watch::channel(Space::Enough).1).expect("a writer");
    let replica = Arc::new(Replica::new(Arc::new(Hub::default()), Arc::new(SystemClock::default())));
    let store = HistoryStore::open(disk, writer.0, replica).expect("readable marks");
    install(&store, index).await;
    store
}

async fn install(store: &HistoryStore, index: u64) {
    let (mut state, command) = (StateMachine::default(), EntryCommand::RaiseLevel { to: Level::HIGHEST });
    state.apply(1, &Entry { time: EntryTime(0), proposer: NodeId(1), request: None, command, lookups: None });
    store.replica.install(index, state, 0, BTreeMap::new());
    store.flush().await.expect("written");
}

fn applied(store: &HistoryStore) -> u64 {
    *store.replica.applied().borrow()
}

/// Applies the next entry of a log that begins at index 2. Its value is identified by its length.
fn apply_next(store: &HistoryStore, log: &[(u8, u8)]) {
    let index = applied(store) + 1;
    let at = usize::try_from(index).expect("a short log");
    let Some(&(action, key)) = log.get(at - 2) else { return };
    let write = match action {
        0..=5 => HistoryWrite::Put { key: vec![2, key], value: VALUE[at..].to_vec() },
        6..=8 => HistoryWrite::Delete { key: vec![2, key] },
        _ => HistoryWrite::DeleteRange { from: vec![2, key], to: vec![2, key + 2] },
    };
    store.buffer().push(index, write);
    store.replica.pass(index);
}

fn contents(store: &HistoryStore) -> Vec<(Vec<u8>, usize)> {
    let pages =
        std::iter::successors(store.scan(&[], END_KEY, 3).ok(), |page| store.scan(&key_after(page)?, END_KEY, 3).ok());
    pages.flatten().map(|(key, value)| (key, value.len())).collect()
}

/// Returns how many snapshots the follower has installed.
async fn follow(seed: u64) -> usize {
    let mut random = StdRng::seed_from_u64(seed);
    let log: Vec<(u8, u8)> = (0..120).map(|_| (random.random_range(0..10), random.random_range(0..16))).collect();
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::default());
    let (leader, mut follower) = (open(Arc::new(MemoryDisk::default()), 1).await, open(Arc::clone(&disk), 1).await);
    let (mut leader_snapshot, mut follower_snapshot, mut late, mut installed) = (1, 1, Bytes::new(), 0);
    while applied(&leader) <= log.len() as u64 {
        match random.random_range(0..32) {
            0..=11 => apply_next(&leader, &log),
            12..=14 => {
                leader.flush().await.expect("written");
                leader_snapshot = applied(&leader);
            }
            15 => drop(leader.start_changes_after(&mut *leader.progress.lock().await, leader_snapshot)),
            16..=18 if applied(&follower) < applied(&leader) => apply_next(&follower, &log),
            19 => follower.flush().await.expect("written"),
            20 => follower = open(Arc::clone(&disk), follower_snapshot).await,
            21 => drop(follower.clone().receive(late.clone()).await.expect("a valid page")),
            22..=23 if applied(&follower) < leader_snapshot && follower.position().await.through >= leader_snapshot => {
                follower.flush().await.expect("written");
                install(&follower, leader_snapshot).await;
                (follower_snapshot, installed) = (leader_snapshot, installed + 1);
            }
            _ if follower.position().await.through < leader_snapshot => {
                let (page, _) = leader.page_for(follower.position().await).await.expect("a page");
                if random.random_ratio(1, 5) {
                    late = page;
                } else {
                    follower.clone().receive(page).await.expect("a valid page");
                }
            }
            _ => {}
        }
    }
    while applied(&follower) < applied(&leader) {
        apply_next(&follower, &log);
    }
    let expected = contents(&leader);
    assert_eq!(contents(&follower), expected, "seed {seed}");
    follower.flush().await.expect("written");
    assert_eq!(contents(&follower), expected, "seed {seed}");
    installed
}

#[tokio::test]
async fn a_follower_ends_with_the_leaders_records() {
    let mut installed = 0;
    for seed in rekindle_testkit::seeds(30, 150) {
        installed += follow(seed).await;
    }
    assert!(installed > 100, "only {installed} snapshots were installed");
}

#[tokio::test]
async fn a_follower_that_lacks_few_changes_receives_only_those() {
    let log: Vec<(u8, u8)> = (0..13).map(|key| (0, key)).chain([(6, 0)]).collect();
    let (leader, follower) =
        (open(Arc::new(MemoryDisk::default()), 1).await, open(Arc::new(MemoryDisk::default()), 1).await);
    for number in 0..log.len() {
        apply_next(&leader, &log);
        leader.flush().await.expect("written");
        if number < 12 {
            apply_next(&follower, &log);
        }
    }
    let (page, next) = leader.page_for(follower.position().await).await.expect("a page");
    assert!(page.len() < 2 * VALUE.len());
    assert_eq!(next.through, applied(&leader));
    assert_eq!(follower.clone().receive(page).await.expect("a valid page"), next);
    assert_eq!(contents(&follower), contents(&leader));
}

#[tokio::test]
async fn the_pages_of_a_copy_can_be_read_ahead() {
    let log: Vec<(u8, u8)> = (0..13).map(|key| (0, key)).collect();
    let (leader, follower) =
        (open(Arc::new(MemoryDisk::default()), 1).await, open(Arc::new(MemoryDisk::default()), 1).await);
    (0..log.len()).for_each(|_| apply_next(&leader, &log));
    leader.flush().await.expect("written");
    drop(leader.start_changes_after(&mut *leader.progress.lock().await, applied(&leader)));
    let (mut position, mut pages) = (follower.position().await, Vec::new());
    while position.through < applied(&leader) {
        let (page, next) = leader.page_for(position).await.expect("a page");
        pages.push((page, next.clone()));
        position = next;
    }
    assert!(pages.len() > 1);
    for (page, next) in pages {
        assert_eq!(follower.clone().receive(page).await.expect("a valid page"), next);
    }
    assert_eq!(contents(&follower), contents(&leader));
}

#[tokio::test]
async fn frozen_pages_ignore_later_writes() {
    let (store, log) =
        (open(Arc::new(MemoryDisk::default()), 1).await, [(0, 1), (0, 2), (0, 3), (6, 1), (6, 2), (0, 4)]);
    (0..2).for_each(|_| apply_next(&store, &log));
    store.flush().await.expect("written");
    (0..2).for_each(|_| apply_next(&store, &log));
    let frozen = store.frozen_pages(Apps::default()).expect("a view");
    (0..2).for_each(|_| apply_next(&store, &log));
    store.flush().await.expect("written");
    let puts = frozen.flat_map(|page| pages::puts(&page.expect("readable")).expect("a valid page"));
    let keys: Vec<_> = puts.filter_map(|put| if let Op::Put { key, .. } = put { Some(key) } else { None }).collect();
    assert_eq!(keys, [on_disk(&[2, 2]), on_disk(&[2, 3])]);
}

#[tokio::test]
async fn an_entry_whose_records_exceed_a_message_arrives_in_fragments() {
    let leader = open(Arc::new(MemoryDisk::default()), 1).await;
    let follower = open(Arc::new(MemoryDisk::default()), 1).await;
    for key in 0..8 {
        leader.buffer().push(2, HistoryWrite::Put { key: vec![2, key], value: vec![key; 5 << 20] });
    }
    leader.replica.pass(2);
    leader.flush().await.expect("written");
    let (page, next) = leader.page_for(follower.position().await).await.expect("a page");
    let messages: Vec<Bytes> = fragments::split(page).collect();
    assert!(messages.iter().all(|message| message.len() < crate::net::MESSAGE_LIMIT));

    follower.clone().receive(messages[0].clone()).await.expect("the first fragment");
    assert!(follower.clone().receive(messages[2].clone()).await.is_err(), "a fragment is missing");
    for message in messages {
        assert_eq!(contents(&follower), []);
        follower.clone().receive(message).await.expect("the next fragment");
    }
    assert_eq!(follower.position().await, next);
    assert_eq!(contents(&follower), contents(&leader));
}

#[tokio::test]
async fn the_keys_of_a_deleted_session_are_scrubbed_once_even_after_a_restart() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::default());
    let delete = async |store: &HistoryStore, session| {
        let index = applied(store) + 1;
        store.buffer().push(index, HistoryWrite::Delete { key: history::summary_key(Generation(session)) });
        store.replica.pass(index);
        store.flush().await.expect("written");
    };
    let scrubbed = async |store: &HistoryStore| {
        let spans = store.begin_scrub().await;
        let is_covered = |key: Bytes| spans.iter().any(|span| span.from <= key && key < span.to);
        (1..=9)
            .filter(|session| is_covered(on_disk(&history::journals_key(Generation(*session)))))
            .collect::<Vec<u64>>()
    };
    delete(&open(Arc::clone(&disk), 1).await, 3).await;
    let store = open(Arc::clone(&disk), 2).await;
    assert_eq!(scrubbed(&store).await, [3]);
    delete(&store, 7).await;
    assert_eq!(scrubbed(&open(Arc::clone(&disk), 3).await).await, [3, 7]);
    store.finish_scrub().await.expect("written");
    assert_eq!(scrubbed(&open(disk, 3).await).await, [7]);
}

fn summary(session: Generation, id: &str, app: &str) -> Summary {
    Summary {
        id: SessionId(id.to_owned()),
        generation: session,
        app: app.to_owned(),
        revision: 1,
        status: Status::Completed,
        reason: String::new(),
        started: EntryTime(0),
        finished: Some(EntryTime(0)),
        labels: BTreeMap::new(),
        inherited_labels: BTreeSet::new(),
        has_children: false,
        agent: None,
        workflow: String::new(),
        flow: <_>::default(),
        orphans: 0,
        resolutions: Vec::new(),
        provenance: None,
        erased_blobs: Vec::new(),
        erased_at: 0,
        versions: BTreeMap::new(),
    }
}

fn write_summary(store: &HistoryStore, session: Generation, summary: Option<Summary>) {
    let index = applied(store) + 1;
    let key = history::summary_key(session);
    let write = match summary {
        Some(summary) => HistoryWrite::Put { key, value: rekindle_model::encoding::bytes::versioned(1, &summary) },
        None => HistoryWrite::Delete { key },
    };
    store.buffer().push(index, write);
    store.replica.pass(index);
}

/// The candidates up to `newest`, and how many summaries were read to find them.
fn search(store: &HistoryStore, text: &str, app: &str, newest: Generation) -> (Vec<Generation>, usize) {
    list(store, &v1::AppListRequest { search: text.to_owned(), app: app.to_owned(), ..Default::default() }, newest)
}

fn list(store: &HistoryStore, request: &v1::AppListRequest, newest: Generation) -> (Vec<Generation>, usize) {
    let mut candidates = store.candidates(request, "");
    let mut found = Vec::new();
    let mut next = Some(newest);
    while let Some(from) = next
        && let Some(session) = candidates.skip_from(from).expect("readable")
    {
        found.extend((session == from).then_some(session));
        next = session.0.checked_sub(u64::from(session == from)).map(Generation);
    }
    (found, candidates.sieve.reads)
}

async fn open_indexed() -> HistoryStore {
    let store = open(Arc::new(MemoryDisk::default()), 1).await;
    store.clone().complete_index().await.expect("indexed");
    store
}

#[tokio::test]
async fn a_search_for_a_part_of_an_id_misses_no_session_whatever_was_cached() {
    for seed in rekindle_testkit::seeds(10, 100) {
        let mut random = StdRng::seed_from_u64(seed);
        let leader = open_indexed().await;
        let follower = open_indexed().await;
        let mut sessions = BTreeMap::new();
        for _ in 0..600 {
            let session = Generation(random.random_range(0..400));
            let app = ["shop", "chat"][random.random_range(0..2)];
            match random.random_range(0..10) {
                0..=4 if !sessions.contains_key(&session) => {
                    let id = format!("Ab-{}é", random.random_range(0..100));
                    write_summary(&leader, session, Some(summary(session, &id, app)));
                    sessions.insert(session, (id, app));
                }
                5 if sessions.remove(&session).is_some() => write_summary(&leader, session, None),
                6 => leader.flush().await.expect("written"),
                7..=9 => {
                    let is_following = random.random_ratio(1, 4);
                    if is_following {
                        leader.flush().await.expect("written");
                    }
                    while is_following && follower.position().await.through < applied(&leader) {
                        let (page, _) = leader.page_for(follower.position().await).await.expect("a page");
                        follower.clone().receive(page).await.expect("a valid page");
                    }
                    let text = ["aB-1", "7é", "-", "éa"][random.random_range(0..4)];
                    let wanted = if random.random() { app } else { "" };
                    let newest = if random.random() { session } else { Generation(u64::MAX) };
                    let (found, _) = search(if is_following { &follower } else { &leader }, text, wanted, newest);
                    for (session, (id, app)) in sessions.range(..=newest) {
                        let matches = id.to_lowercase().contains(&text.to_lowercase()) && app.contains(wanted);
                        assert!(!matches || found.contains(session), "seed {seed}: {id} is missing");
                    }
                }
                _ => {}
            }
        }
    }
}

#[tokio::test]
async fn a_repeated_search_reads_only_its_matches_and_the_newest_ids() {
    let store = open_indexed().await;
    let finish = async |number: u64| {
        let session = Generation(number * 5);
        write_summary(&store, session, Some(summary(session, &format!("order-{number}-x"), "shop")));
        store.flush().await.expect("written");
    };
    for number in 0..1_000 {
        finish(number).await;
    }
    let all = Generation(u64::MAX);
    assert!(search(&store, "der-7-", "", all).1 >= 1_000);
    assert_eq!(search(&store, "der-7-", "", all), (vec![Generation(35)], 0));
    assert_eq!(search(&store, "DER-70-", "shop", all), (vec![Generation(350)], 0));
    for number in 1_000..1_100 {
        finish(number).await;
        let (found, reads) = search(&store, &format!("-{number}-"), "", all);
        assert!(found.contains(&Generation(number * 5)));
        assert!(reads <= 4 * listing_cache::BLOCK_SIZE, "{reads} summaries were read");
    }
}

#[tokio::test]
async fn a_repeated_listing_by_end_version_or_roots_reads_only_its_matches() {
    let store = open_indexed().await;
    for number in 1..=200 {
        let session = Generation(number);
        let mut summary = summary(session, &format!("parent:role:{number}"), "shop");
        summary.finished = Some(EntryTime(if number == 3 { 9_000 } else { number }));
        summary.versions.insert(String::new(), if number == 50 { "v2" } else { "v1" }.to_owned());
        summary.versions.extend((number == 60).then(|| ("bank".to_owned(), "b7".to_owned())));
        summary.labels.extend((number != 70).then(|| ("parent".to_owned(), "parent".to_owned())));
        write_summary(&store, session, Some(summary));
    }
    store.flush().await.expect("written");
    let all = Generation(u64::MAX);
    assert_eq!(list(&store, &v1::AppListRequest::default(), all).1, 200);
    let of_version = |version: &str| v1::AppListRequest { version: version.to_owned(), ..Default::default() };
    for (request, session) in [
        (v1::AppListRequest { ended_since_ms: 1_000, ..Default::default() }, 3),
        (of_version("v2"), 50),
        (of_version("bank=b7"), 60),
        (v1::AppListRequest { roots: true, app: "shop".to_owned(), ..Default::default() }, 70),
    ] {
        assert_eq!(list(&store, &request, all), (vec![Generation(session)], 0));
    }
}

#[tokio::test]
async fn an_undecodable_summary_fails_only_a_search_that_reaches_it() {
    let store = open_indexed().await;
    write_summary(&store, Generation(9), Some(summary(Generation(9), "newest", "shop")));
    let index = applied(&store) + 1;
    store.buffer().push(index, HistoryWrite::Put { key: history::summary_key(Generation(5)), value: vec![1] });
    store.replica.pass(index);
    store.flush().await.expect("written");
    let request = v1::AppListRequest::default();
    let mut candidates = store.candidates(&request, "");
    assert_eq!(candidates.skip_from(Generation(u64::MAX)).expect("readable"), Some(Generation(9)));
    assert!(candidates.skip_from(Generation(8)).is_err());
}
