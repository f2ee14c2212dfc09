//! Runs openraft's storage test suite on the real disk.

use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::testing::{blank_ent, log_id};
use openraft::{RaftLogReader, StorageError};
use rekindle_model::cluster::features::Level;
use rekindle_model::ids::NodeId;
use rekindle_net::secret::Credential;
use tempfile::TempDir;
use tokio::sync::watch;

use crate::config::{Compaction, Environment, Timings};
use crate::history::HistoryStore;
use crate::raft::network::Network;
use crate::raft::peers::directory::Directory;
use crate::raft::records::Records;
use crate::raft::store::compaction::Compactor;
use crate::raft::store::level_check::SupportedLevel;
use crate::raft::store::log_store::LogStore;
use crate::raft::store::snapshot_receiver::Received;
use crate::raft::store::snapshots::Snapshots;
use crate::raft::store::state_store::StateStore;
use crate::raft::types::TypeConfig;
use crate::runtime::clock::SystemClock;
use crate::state::hub::Hub;
use crate::state::replica::Replica;
use crate::storage::data_dir;
use crate::storage::free_space::{Limits, Space};
use crate::storage::writer::{Writer, WriterMode, WriterThread};

struct Builder(WriterMode, mpsc::Sender<WriterThread>);

impl StoreBuilder<TypeConfig, LogStore, StateStore, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateStore), StorageError<TypeConfig>> {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let (log, state, thread) = open(folder.path(), self.0);
        self.1.send(thread).expect("somebody joins it");
        Ok((folder, log, state))
    }
}

fn open(folder: &Path, mode: WriterMode) -> (LogStore, StateStore, WriterThread) {
    let disk = data_dir::open(folder, "suite", NodeId(1), Limits::of(1 << 40, None)).expect("an empty folder opens");
    let (writer, thread) = Writer::start(Arc::clone(&disk), mode, watch::channel(Space::Enough).1).expect("a writer");
    let log = LogStore::open(Arc::clone(&disk), writer.clone()).expect("an empty log");
    let replica = Arc::new(Replica::new(Arc::new(Hub::default()), Arc::new(SystemClock::default())));
    let history =
        HistoryStore::open(Arc::clone(&disk), writer.clone(), Arc::clone(&replica)).expect("an empty history");
    let (snapshots, supported) = (Snapshots::new(disk, writer), SupportedLevel(Level::HIGHEST));
    let always = Compaction { snapshot_after: 0, replay: Duration::ZERO, ..Compaction::default() };
    let compactor = Compactor::new(always, Box::new(|_| true));
    let network = Network {
        id: 1,
        cluster: "suite".to_owned(),
        credential: Credential::new(None),
        timings: Timings::default(),
        directory: Directory::new(Environment::default().connector, Duration::ZERO),
        reachability: <_>::default(),
        log: log.clone(),
        history: history.clone(),
        peer_reports: <_>::default(),
    };
    let records = Records { network, replica, stop: <_>::default() };
    (log, StateStore::new(snapshots, history, records, Received::default(), supported, compactor), thread)
}

fn passes(mode: WriterMode) {
    let (tell, threads) = mpsc::channel();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(Suite::test_all(Builder(mode, tell))).expect("the suite passes");
    // The runtime's tasks hold writers. The writer threads must close the databases before the process exits.
    drop(runtime);
    threads.into_iter().for_each(WriterThread::join);
}

#[test]
fn storage_suite_with_a_writer_thread() {
    passes(WriterMode::Thread);
}

#[test]
fn storage_suite_with_a_writer_task() {
    passes(WriterMode::Task);
}

#[test]
fn a_read_of_purged_entries_returns_no_later_ones() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let thread = runtime.block_on(async {
        let (mut log, _, thread) = open(directory.path(), WriterMode::Thread);
        log.blocking_append((0..70).map(|index| blank_ent::<TypeConfig>(1, 1, index))).await.expect("appended");
        log.purge(log_id::<TypeConfig>(1, 1, 60)).await.expect("purged");
        assert_eq!(log.limited_get_log_entries(60, 70).await.expect("read"), []);
        assert_eq!(log.limited_get_log_entries(61, 70).await.expect("read").len(), 9);
        thread
    });
    drop(runtime);
    thread.join();
}
