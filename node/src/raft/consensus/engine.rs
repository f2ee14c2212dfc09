//! Starts and stops Raft with its service and background tasks.

use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;

use futures::{FutureExt, future};
use openraft::async_runtime::WatchReceiver;
use rekindle_files::volume;
use rekindle_net::log_throttle::LogThrottle;
use rekindle_net::secret::{Credential, Guard};
use rekindle_proto::v1::raft_server::RaftServer;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::service::interceptor::InterceptedService;

use super::entries::EntryEncoder;
use super::group_commit::GroupCommitter;
use super::reads::Reads;
use super::settings::settings;
use super::{Consensus, status};
use crate::admission::fair_queue::FairQueue;
use crate::config::{Environment, NodeConfig, Timings};
use crate::error::FailureCause;
use crate::history::HistoryStore;
use crate::raft::election_timer::run_election_timer;
use crate::raft::heartbeat::beat;
use crate::raft::network::Network;
use crate::raft::peers::directory::Directory;
use crate::raft::peers::reachability::Reachability;
use crate::raft::peers::unknown_peers::PeerReports;
use crate::raft::peers::validation::MessageValidator;
use crate::raft::records::Records;
use crate::raft::service::{RaftService, TargetCheck};
use crate::raft::store::compaction::{Compactor, purge};
use crate::raft::store::level_check::SupportedLevel;
use crate::raft::store::log_store::LogStore;
use crate::raft::store::scrubber::Scrubber;
use crate::raft::store::snapshot_receiver::{Received, SnapshotReceiver};
use crate::raft::store::snapshots::Snapshots;
use crate::raft::store::state_store::StateStore;
use crate::raft::types::Raft;
use crate::raft::{disk_watchdog, target_name};
use crate::state::replica::Replica;
use crate::storage::Disk;
use crate::storage::free_space::Space;
use crate::storage::writer::Writer;

/// The service and tasks behind a [`Consensus`].
pub(crate) struct Engine {
    pub(crate) consensus: Consensus,
    pub(crate) service: InterceptedService<RaftServer<RaftService>, TargetCheck>,
    /// Completes with the cause when the node cannot continue.
    pub(crate) failure: JoinHandle<FailureCause>,
    tasks: [JoinHandle<()>; 9],
}

/// Recovers the log and state from disk. Participation and bootstrap are decided elsewhere. `clients` is the runtime
/// that serves client requests.
pub(crate) async fn start(
    config: NodeConfig,
    environment: Environment,
    disk: Arc<dyn Disk>,
    writer: Writer,
    replica: Arc<Replica>,
    guard: Guard,
    (clients, stop): (Handle, CancellationToken),
) -> Result<Engine, Box<dyn Error + Send + Sync>> {
    let log = LogStore::open(Arc::clone(&disk), writer.clone())?;
    let history = HistoryStore::open(Arc::clone(&disk), writer.clone(), Arc::clone(&replica))?;
    let snapshots = Snapshots::new(Arc::clone(&disk), writer.clone());
    let reachability = Reachability::default();
    let directory = Directory::new(Arc::clone(&environment.connector), config.timings.connect_timeout());
    let peer_reports = PeerReports::default();
    let network = Network {
        id: config.id.0,
        cluster: config.cluster.clone(),
        credential: Credential::new(config.secret.as_ref()),
        timings: config.timings,
        directory: directory.clone(),
        reachability: reachability.clone(),
        log: log.clone(),
        history: history.clone(),
        peer_reports: peer_reports.clone(),
    };
    let settings = Arc::new(settings(&config)?);
    let received = Received::default();
    // A node with an injected disk has no data directory.
    let own_directory = environment.disk.is_none().then(|| config.data_dir.clone());
    let supported = SupportedLevel(config.highest_level);
    let compactor = compactor(&config, own_directory.clone(), log.space());
    let purgeable = compactor.purgeable();
    let records = Records { network: network.clone(), replica: Arc::clone(&replica), stop: stop.clone() };
    let mut state =
        StateStore::new(snapshots.clone(), history.clone(), records.clone(), received.clone(), supported, compactor);
    state.recover(&log).await?;
    let raft = Box::pin(Raft::new(config.id.0, settings, network, log.clone(), state)).await?;
    let own = target_name(&config.cluster, config.id.0)?;
    let validator = validator(&config, peer_reports.clone(), log.clone(), raft.clone());
    let directory = tokio::spawn(directory.follow(raft.clone()));
    let folder = own_directory.unwrap_or_else(std::env::temp_dir);
    let snapshot_receiver = SnapshotReceiver::new(folder, config.timings.snapshot_timeout, received, supported);
    let target_check = TargetCheck { own, guard, log_throttle: LogThrottle::default() };
    let leader_activity = reachability.leader.clone();
    let service = RaftService {
        raft: raft.clone(),
        space: log.space(),
        reachability,
        validator: Arc::clone(&validator),
        receiver: snapshot_receiver,
        history: history.clone(),
        log_throttle: LogThrottle::default(),
        stop,
    }
    .server(target_check);
    let (follow, leadership, isolated) = status::follow(&raft);
    let heartbeat = tokio::spawn(beat(raft.clone(), leadership.clone(), config.timings));
    let (hang_tx, hangs) = watch::channel(false);
    let election_timer = tokio::spawn(run_election_timer(
        raft.clone(),
        leader_activity.clone(),
        (leadership.clone(), hangs.clone()),
        config.timings,
    ));
    let (scrubbed_tx, last_scrub) = watch::channel(0);
    let scrubber = Scrubber {
        raft: raft.clone(),
        disk,
        writer: writer.clone(),
        snapshots,
        history: history.clone(),
        erased: replica.erased(),
        lacks_disk: replica.notifications().lacks_disk.subscribe(),
        scrubbed: scrubbed_tx,
    };
    let failure = tokio::spawn(watch_for_failure(raft.clone(), writer, config.timings, hang_tx));
    let (reads, confirming) = Reads::new(raft.clone());
    let (groups, committing) = GroupCommitter::new(raft.clone());
    let purging = tokio::spawn(purge(raft.clone(), purgeable));
    // It fails only if the disk does, which stops the node.
    let indexing = clients.spawn(history.clone().complete_index().map(drop));
    let (confirming, committing) = (clients.spawn(confirming), clients.spawn(committing));
    let scrubbing = clients.spawn(scrubber.run());
    let tasks = [follow, heartbeat, election_timer, directory, purging, indexing, confirming, committing, scrubbing];
    let consensus = Consensus {
        id: config.id,
        raft,
        log,
        encoder: EntryEncoder::new(config.id, Arc::clone(&replica), history.clone()),
        history,
        records,
        peers: Arc::new(config.peers),
        peer_reports,
        validator,
        leader_activity,
        replica,
        fair_queue: FairQueue::new(),
        reads,
        groups,
        leadership,
        isolated,
        hangs,
        scrubbed: last_scrub,
    };
    Ok(Engine { consensus, service, failure, tasks })
}

/// Lets the compactor count on half of the directory's free space, also if that is low: only a snapshot frees the log and the records.
fn compactor(config: &NodeConfig, directory: Option<PathBuf>, space: watch::Receiver<Space>) -> Compactor {
    let has_free_space = move |bytes: u64| {
        let free = directory.as_deref().map_or(Ok(u64::MAX), |directory| volume(directory).map(|volume| volume.free));
        space.borrow().allows_flush() && free.is_ok_and(|free| free / 2 >= bytes)
    };
    Compactor::new(config.compaction, Box::new(has_free_space))
}

fn validator(config: &NodeConfig, peer_reports: PeerReports, log: LogStore, raft: Raft) -> Arc<MessageValidator> {
    Arc::new(MessageValidator {
        own: config.id.0,
        peers: config.peers.keys().map(|id| id.0).collect(),
        peer_reports,
        log,
        raft,
        supported: SupportedLevel(config.highest_level),
        transfer_timeout: config.timings.election_max,
        announced: watch::Sender::new(None),
    })
}

impl Engine {
    /// Stops Raft. Everything that was acknowledged is on disk.
    pub(crate) async fn stop(self) {
        self.failure.abort();
        // An error only means that the Raft core has already stopped.
        let _ = self.consensus.raft.shutdown().await;
        self.tasks.iter().for_each(JoinHandle::abort);
        let _ = future::join(self.failure, future::join_all(self.tasks)).await;
    }
}

/// Completes when the node must stop. openraft's core stops on a storage error but leaves the process running, and it
/// notices neither a stalled write nor read errors outside of Raft.
async fn watch_for_failure(raft: Raft, writer: Writer, timings: Timings, hang_tx: watch::Sender<bool>) -> FailureCause {
    let mut metrics = raft.metrics();
    let stopped = async {
        loop {
            if let Err(fatal) = &metrics.borrow_watched().running_state {
                return FailureCause::Stopped(fatal.to_string());
            }
            if metrics.changed().await.is_err() {
                return FailureCause::Stopped("Raft has stopped".to_owned());
            }
        }
    };
    tokio::select! {
        biased;
        reason = writer.damage.met() => FailureCause::Disk(reason),
        cause = stopped => cause,
        reason = disk_watchdog::watch(writer.clone(), timings, hang_tx) => FailureCause::Disk(reason),
    }
}
