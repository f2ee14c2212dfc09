//! Starts Raft, and provides the handle through which the rest of the node uses it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, Stream, StreamExt, future};
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ForwardToLeader, InitializeError, RaftError};
use openraft::metrics::RaftServerMetrics;
use openraft::{BasicNode, ServerState};
use rekindle_files::volume;
use rekindle_net::log_throttle::LogThrottle;
use rekindle_net::secret::Guard;
use rekindle_proto::status::{LeaderHint, RequestError};
use rekindle_proto::v1::raft_server::RaftServer;
use rekindle_statemachine::codec::encode_entry;
use rekindle_statemachine::command::{Command, Entry, Reply};
use rekindle_statemachine::features::{Feature, Level};
use rekindle_statemachine::ids::{NodeId, RequestId};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::service::interceptor::InterceptedService;

use super::compaction::{Compactor, purge};
use super::directory::Directory;
use super::election_timer::{LeaderActivity, run_election_timer};
use super::group_commit::GroupCommitter;
use super::heartbeat::beat;
use super::history::HistoryStore;
use super::history::lookups::{Hold, InFlight};
use super::level_check::SupportedLevel;
use super::log_store::LogStore;
use super::network::Network;
use super::reachability::Reachability;
use super::reads::Reads;
use super::service::{RaftService, TargetCheck};
use super::settings::{SettingsError, settings};
use super::snapshot_receiver::{Received, SnapshotReceiver};
use super::snapshots::Snapshots;
use super::state_store::StateStore;
use super::submission::{Committed, Submission};
use super::types::{EntryBytes, Membership, Raft, TypeConfig};
use super::unknown_peers::PeerReports;
use super::validation::MessageValidator;
use super::{ENTRY_LIMIT, target_name};
use crate::admission::fair_queue::FairQueue;
use crate::config::{Environment, NodeConfig, Timings};
use crate::error::FailureCause;
use crate::raft::disk_watchdog;
use crate::runtime::mutants::Mutant;
pub(crate) use crate::state::leadership::{Leadership, Member, Progress};
use crate::state::replica::Replica;
use crate::storage::Disk;
use crate::storage::free_space::Space;
use crate::storage::writer::Writer;

/// The timeout for writes and reads, after which the quorum may be lost and a write's outcome is unknown.
pub(super) const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);
/// This many commands in one batch cost a node as much as a single command in its own call, so they weigh as one in the
/// admission queue.
const COMMANDS_PER_WEIGHT: usize = 3;

/// A handle to Raft. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Consensus {
    id: NodeId,
    pub(super) raft: Raft,
    pub(super) log: LogStore,
    history: HistoryStore,
    lookups: InFlight,
    /// The peers that this node was started with.
    peers: Arc<BTreeMap<NodeId, String>>,
    peer_reports: PeerReports,
    validator: Arc<MessageValidator>,
    leader_activity: LeaderActivity,
    replica: Arc<Replica>,
    fair_queue: FairQueue,
    reads: Reads,
    groups: GroupCommitter,
    leadership: watch::Receiver<Leadership>,
    /// Whether the disk is stalled.
    hangs: watch::Receiver<bool>,
}

/// The service and tasks behind a [`Consensus`].
pub(crate) struct Engine {
    pub(crate) consensus: Consensus,
    pub(crate) service: InterceptedService<RaftServer<RaftService>, TargetCheck>,
    /// Completes with the cause when the node cannot continue.
    pub(crate) failure: JoinHandle<FailureCause>,
    tasks: [JoinHandle<()>; 8],
}

/// Why Raft did not start.
#[derive(Debug)]
pub(crate) struct EngineError(String);

impl fmt::Display for EngineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<io::Error> for EngineError {
    fn from(error: io::Error) -> Self {
        EngineError(error.to_string())
    }
}

impl From<SettingsError> for EngineError {
    fn from(error: SettingsError) -> Self {
        EngineError(error.to_string())
    }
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
) -> Result<Engine, EngineError> {
    let log = LogStore::open(Arc::clone(&disk), writer.clone())?;
    let history = HistoryStore::open(Arc::clone(&disk), writer.clone(), Arc::clone(&replica))?;
    let snapshots = Snapshots::new(disk, writer.clone());
    let reachability = Reachability::default();
    let quorum_acks = Arc::clone(&reachability.quorum_acks);
    let directory = Directory::new(Arc::clone(&environment.connector), config.timings.connect_timeout());
    let peer_reports = PeerReports::default();
    let network = Network::new(
        &config,
        directory.clone(),
        (log.clone(), history.clone()),
        peer_reports.clone(),
        reachability.clone(),
    );
    let settings = Arc::new(settings(&config)?);
    let received = Received::default();
    // A node with an injected disk has no data directory.
    let own_directory = environment.disk.is_none().then(|| config.data_dir.clone());
    let (folder, space) = (own_directory.clone(), log.space());
    let has_free_space = move |bytes: u64| {
        let free = folder.as_deref().map_or(Ok(u64::MAX), |folder| volume(folder).map(|volume| volume.free));
        *space.borrow() == Space::Enough && free.is_ok_and(|free| free / 2 >= bytes)
    };
    let supported = SupportedLevel(config.highest_level);
    let compactor = Compactor::new(config.compaction, Box::new(has_free_space));
    let purgeable = compactor.purgeable();
    let state =
        StateStore::new(Arc::clone(&replica), snapshots, history.clone(), received.clone(), supported, compactor);
    let raft = Raft::new(config.id.0, settings, network, log.clone(), state)
        .await
        .map_err(|fatal| EngineError(fatal.to_string()))?;
    let own = target_name(&config.cluster, config.id.0).map_err(|error| EngineError(error.to_string()))?;
    let space = log.space();
    let peers = config.peers.keys().map(|id| id.0).collect();
    let transfer_timeout = config.timings.election_max;
    let validator = MessageValidator::new(
        config.id.0,
        peers,
        peer_reports.clone(),
        log.clone(),
        raft.clone(),
        supported,
        transfer_timeout,
    );
    let validator = Arc::new(validator);
    let directory = tokio::spawn(directory.follow(raft.clone()));
    let folder = own_directory.unwrap_or_else(std::env::temp_dir);
    let snapshot_receiver = SnapshotReceiver::new(folder, config.timings.snapshot_timeout, received, supported);
    let target_check = TargetCheck { own, guard, log_throttle: LogThrottle::default() };
    let leader_activity = reachability.leader.clone();
    let service = RaftService::server(
        raft.clone(),
        Arc::clone(&validator),
        (snapshot_receiver, history.clone()),
        space,
        reachability,
        target_check,
        stop,
    );
    let (leadership_tx, leadership) = watch::channel(Leadership::Unknown);
    let follow = tokio::spawn(follow_leadership(raft.clone(), leadership_tx));
    let heartbeat = tokio::spawn(beat(raft.clone(), leadership.clone(), config.timings));
    let (hang_tx, hangs) = watch::channel(false);
    let election_timer = tokio::spawn(run_election_timer(
        raft.clone(),
        leader_activity.clone(),
        (leadership.clone(), hangs.clone()),
        config.timings,
    ));
    let failure = tokio::spawn(watch_for_failure(raft.clone(), writer, config.timings, hang_tx));
    let peers = Arc::new(config.peers);
    let fair_queue = FairQueue::new();
    let (reads, confirming) = Reads::new(raft.clone(), quorum_acks);
    let (groups, committing) = GroupCommitter::new(raft.clone());
    let purging = tokio::spawn(purge(raft.clone(), purgeable));
    // It fails only if the disk does, which stops the node.
    let indexing = clients.spawn(history.clone().complete_index().map(drop));
    let (confirming, committing) = (clients.spawn(confirming), clients.spawn(committing));
    let tasks = [follow, heartbeat, election_timer, directory, purging, indexing, confirming, committing];
    let consensus = Consensus {
        id: config.id,
        raft,
        log,
        history,
        lookups: InFlight::default(),
        peers,
        peer_reports,
        validator,
        leader_activity,
        replica,
        fair_queue,
        reads,
        groups,
        leadership,
        hangs,
    };
    Ok(Engine { consensus, service, failure, tasks })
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

impl Consensus {
    /// This node.
    pub(crate) fn id(&self) -> NodeId {
        self.id
    }

    /// The records of finished sessions.
    pub(crate) fn history(&self) -> &HistoryStore {
        &self.history
    }

    /// Whether this node has ever stored a vote or an entry.
    pub(crate) fn has_history(&self) -> bool {
        !self.log.is_pristine()
    }

    /// The members according to the local log; empty while there is no log.
    pub(crate) async fn members(&self) -> Result<BTreeMap<NodeId, String>, RequestError> {
        let effective = self.raft.with_raft_state(|state| endpoints(state.membership_state.effective())).await;
        effective.map_err(|_| stopping())
    }

    /// The endpoints of all members, learners included.
    pub(crate) fn member_endpoints(&self) -> Vec<String> {
        endpoints(&self.raft.server_metrics().borrow_watched().membership_config).into_values().collect()
    }

    /// The other members according to the local log or, without a log, the configured peers.
    pub(crate) fn others(&self) -> BTreeMap<NodeId, String> {
        let logged = self.raft.metrics().borrow_watched().membership_config.clone();
        let mut nodes = if logged.log_id().is_some() { endpoints(&logged) } else { BTreeMap::clone(&self.peers) };
        nodes.remove(&self.id);
        nodes
    }

    /// Records that, according to another node, the entry at this index names these members.
    pub(crate) fn learn_members(&self, at: u64, members: impl IntoIterator<Item = NodeId>) {
        self.peer_reports.learn_members(at, members.into_iter().map(|id| id.0).collect::<BTreeSet<u64>>());
    }

    /// The term of this node's latest vote.
    pub(crate) fn term(&self) -> u64 {
        self.log.log_status().vote.map_or(0, |vote| vote.leader_id.term)
    }

    /// Records the terms that other nodes report.
    pub(crate) fn learn_terms(&self, said: &BTreeMap<NodeId, u64>) {
        let others = self.others();
        let terms = others.keys().filter_map(|id| said.get(id).copied()).chain([self.term()]);
        self.peer_reports.learn_terms(terms.collect(), others.len() + 1);
    }

    /// Returns after a call from a node that is not a known member, or whose term is implausibly high.
    pub(crate) async fn unknown_peer_seen(&self) {
        self.peer_reports.unknown_peer_seen().await;
    }

    /// Sets the round-trip time to a majority: the longer it is, the more commands may be in flight.
    pub(crate) fn set_majority_round_trip(&self, round_trip: Duration) {
        self.fair_queue.set_round_trip(round_trip);
    }

    /// The lengths of the admission, disk and apply queues.
    pub(crate) fn queues(&self) -> [(&'static str, u64); 3] {
        let committed = self.log.log_status().committed.map_or(0, |committed| committed.index);
        let unapplied = committed.saturating_sub(*self.replica.applied().borrow());
        [("turn", self.fair_queue.waiting() as u64), ("disk", self.log.unwritten()), ("apply", unapplied)]
    }

    /// The number of messages received from leaders so far.
    pub(crate) fn leader_message_count(&self) -> u64 {
        self.leader_activity.count()
    }

    /// The commit index in the last message from a leader.
    pub(crate) fn leader_commit_index(&self) -> u64 {
        self.leader_activity.committed()
    }

    /// Bootstraps the cluster with a first entry that lists its members. Does nothing if a log exists.
    pub(crate) async fn initialize(&self, peers: &BTreeMap<NodeId, String>) -> Result<(), RequestError> {
        let members: BTreeMap<u64, BasicNode> =
            peers.iter().map(|(id, endpoint)| (id.0, BasicNode::new(endpoint))).collect();
        match self.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(RequestError::OutcomeUnknown { message: error.to_string() }),
        }
    }

    /// Fails if this node cannot accept writes because its disk is nearly full or stalled.
    pub(crate) fn takes_work(&self) -> Result<(), RequestError> {
        if let Space::Low { free, needed } | Space::Critical { free, needed } = *self.log.space().borrow() {
            return Err(RequestError::DiskFull { free, needed });
        }
        if *self.hangs.borrow() {
            // This node may have been deposed without knowing it, because adopting a new term needs a disk write.
            return Err(RequestError::NotLeader { leader: None });
        }
        Ok(())
    }

    /// Completes when this node stops accepting writes.
    pub(crate) async fn refuses_work(&self) {
        let (mut space, mut hangs) = (self.log.space(), self.hangs.clone());
        let full = async { space.wait_for(|space| *space != Space::Enough).await.is_ok() };
        let hanging = async { hangs.wait_for(|hangs| *hangs).await.is_ok() };
        tokio::select! {
            true = full => {}
            true = hanging => {}
            // The node is stopping, which also cancels the caller.
            else => future::pending().await,
        }
    }

    /// Starts a leadership transfer. The cluster has no leader until an election completes.
    pub(crate) async fn hand_over(&self, to: NodeId) -> Result<(), RequestError> {
        if let Ok(term) = self.leading() {
            // openraft notifies only the other nodes, but this node's vote may be needed too.
            self.validator.announce(to.0, term);
        }
        self.raft.trigger().transfer_leader(to.0).await.map_err(|_| stopping())
    }

    /// Keeps this node from starting elections for a while.
    pub(crate) fn suspend_candidacy(&self) {
        self.leader_activity.suspend_candidacy();
    }

    /// Index of the first uncommitted entry in the local log, if any.
    pub(crate) fn first_uncommitted(&self) -> Option<u64> {
        let next = self.log.log_status().committed.map_or(0, |committed| committed.index + 1);
        Some(next).filter(|next| Some(*next) <= self.raft.metrics().borrow_watched().last_log_index)
    }

    /// Subscribes to changes of leadership.
    pub(crate) fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// The current term if this node leads; otherwise an error.
    pub(crate) fn leading(&self) -> Result<u64, RequestError> {
        match &*self.leadership.borrow() {
            Leadership::Leading { term } => Ok(*term),
            Leadership::Following(_) | Leadership::Unknown => Err(self.not_leading()),
        }
    }

    /// The error that redirects a client to the leader, if one is known.
    pub(crate) fn not_leading(&self) -> RequestError {
        let leader = match &*self.leadership.borrow() {
            Leadership::Following(leader) => Some(leader.clone()),
            Leadership::Leading { .. } | Leadership::Unknown => None,
        };
        RequestError::NotLeader { leader }
    }

    /// Commits one command.
    pub(crate) async fn propose(&self, request: Option<RequestId>, command: Command) -> Result<Reply, RequestError> {
        let mut answers = self.submit(vec![(request, command)]).await?;
        answers.next().await.unwrap_or_else(|| Err(stopping()))
    }

    /// Submits commands as one batch. The replies arrive in the same order, each when its entry is applied.
    pub(crate) async fn submit(
        &self,
        commands: Vec<(Option<RequestId>, Command)>,
    ) -> Result<impl Stream<Item = Result<Reply, RequestError>> + Send + Unpin + use<>, RequestError> {
        let (metrics, start) = (self.replica.metrics().clone(), std::time::Instant::now());
        let (entries, hold) = self.entries(commands)?;
        let answers = Submission::begin(self.raft.clone(), entries).await?.answers();
        Ok(answers.map(move |answer| {
            // The stream keeps the lookups valid for as long as it lives.
            let _ = &hold;
            metrics.committed(start);
            answer.map(|committed| committed.reply)
        }))
    }

    /// Like `submit`, but first waits in the admission queue for at most `queue_timeout`; the replies arrive together.
    /// The admission permit is held until they arrive or the future is dropped, so the caller must poll it.
    pub(crate) async fn submit_queued(
        &self,
        caller: &Arc<str>,
        queue_timeout: Duration,
        commands: Vec<(Option<RequestId>, Command)>,
    ) -> Result<impl Future<Output = Vec<Result<Committed, RequestError>>> + Send + use<>, RequestError> {
        let (metrics, start) = (self.replica.metrics().clone(), std::time::Instant::now());
        let (entries, hold) = self.entries(commands)?;
        let bytes = entries.iter().map(|entry| entry.0.len()).sum();
        let permit =
            timeout(queue_timeout, self.fair_queue.next(caller, entries.len().div_ceil(COMMANDS_PER_WEIGHT), bytes))
                .await;
        let permit = permit.map_err(|_| RequestError::Overloaded {
            what: "the request timed out in the admission queue; retry later".to_owned(),
        })?;
        let answers = self.groups.submit(entries).await?;
        Ok(async move {
            let answers = answers.await;
            drop((permit, hold));
            for _ in &answers {
                metrics.committed(start);
            }
            answers
        })
    }

    /// Encodes the commands with their lookups, which stay valid until the [`Hold`] is dropped.
    fn entries(
        &self,
        commands: Vec<(Option<RequestId>, Command)>,
    ) -> Result<(Vec<EntryBytes>, Option<Hold>), RequestError> {
        self.takes_work()?;
        self.check_feature_level(&commands)?;
        let time = self.replica.now();
        let read = self.lookups.look_up(&self.history, commands.iter().map(|(_, command)| command), time);
        // A read error stops this node, so the client should try another.
        let (lookups, hold) = read.map_err(|_| RequestError::NotLeader { leader: None })?;
        let entry = |((request, command), lookups)| {
            let entry = Entry { time, proposer: self.id, request, command, lookups };
            let bytes = encode_entry(&entry);
            if bytes.len() > ENTRY_LIMIT {
                let message = format!("the request has {} bytes, {ENTRY_LIMIT} are allowed", bytes.len());
                return Err(RequestError::invalid(message));
            }
            Ok(EntryBytes(bytes.into()))
        };
        Ok((commands.into_iter().zip(lookups).map(entry).collect::<Result<_, _>>()?, hold))
    }

    /// Rejects commands above the cluster's feature level, because some nodes may be unable to read them.
    fn check_feature_level(&self, commands: &[(Option<RequestId>, Command)]) -> Result<(), RequestError> {
        let mut needs = commands.iter().filter_map(|(_, command)| command.needs()).map(Feature::since);
        let Some(first) = needs.next() else { return Ok(()) };
        let (needed, in_force) = (needs.fold(first, Level::max), self.replica.state().level());
        if needed <= in_force {
            return Ok(());
        }
        let message = format!(
            "this needs feature level {needed}, and the cluster is at {in_force}\n\
             hint: `rekindle cluster level` shows why the level is not raised"
        );
        Err(RequestError::Unfit { reason: "LEVEL", message })
    }

    /// Returns once the applied state here holds everything that was committed when this was called.
    pub(crate) async fn read_barrier(&self) -> Result<(), RequestError> {
        if Mutant::StaleReads.is_injected() && self.leading().is_ok() {
            return Ok(());
        }
        self.reads.barrier().await
    }

    /// Whether a majority has confirmed this node as leader so recently that no other can lead yet.
    pub(crate) async fn is_confirmed(&self) -> bool {
        self.reads.has_lease(&self.raft).await
    }

    /// Why this node cannot serve requests now, if it cannot: it needs a leader with a quorum.
    pub(crate) fn ready(&self) -> Result<(), String> {
        let leadership = self.leadership.borrow().clone();
        match leadership {
            Leadership::Unknown => Err("it knows of no leader".to_owned()),
            Leadership::Leading { term } if !self.reads.has_quorum(&self.raft, term) => {
                Err("no quorum: it was the leader, and a majority of the nodes does not answer".to_owned())
            }
            Leadership::Following(leader) if !self.leader_activity.is_in_contact() => {
                Err(format!("no quorum: its last leader, node {}, is unreachable or has no majority", leader.id))
            }
            Leadership::Leading { .. } | Leadership::Following(_) => Ok(()),
        }
    }

    /// The local view of the log and its replication.
    pub(crate) fn progress(&self) -> Progress {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let membership = metrics.membership_config.membership();
        let voters: Vec<u64> = membership.voter_ids().collect();
        let matched = |id: &u64| {
            let log_id = metrics.replication.as_ref().and_then(|replication| replication.get(id));
            log_id.map(|log_id| log_id.map_or(0, |log_id| log_id.index))
        };
        let heard = |id: &u64| {
            let at = metrics.heartbeat.as_ref().and_then(|heartbeat| *heartbeat.get(id)?);
            at.map(|at| at.elapsed())
        };
        let member = |(id, node): (&u64, &BasicNode)| Member {
            id: NodeId(*id),
            endpoint: node.addr.clone(),
            voter: voters.contains(id),
            matched: matched(id),
            heard: heard(id),
        };
        Progress {
            term: metrics.current_term,
            leader: metrics.current_leader.map(NodeId),
            last_log: metrics.last_log_index.unwrap_or(0),
            snapshot: metrics.snapshot.map_or(0, |log_id| log_id.index),
            members: membership.nodes().map(member).collect(),
            changing: membership.get_joint_config().len() > 1,
        }
    }
}

/// The nodes with their endpoints.
pub(super) fn endpoints(membership: &Membership) -> BTreeMap<NodeId, String> {
    membership.nodes().map(|(id, node)| (NodeId(*id), node.addr.clone())).collect()
}

pub(super) fn not_leader(forward: ForwardToLeader<TypeConfig>) -> RequestError {
    let leader = forward.leader_id.zip(forward.leader_node);
    RequestError::NotLeader { leader: leader.map(|(id, node)| LeaderHint { id: NodeId(id), endpoint: node.addr }) }
}

pub(super) fn stopping() -> RequestError {
    RequestError::OutcomeUnknown { message: "this node is stopping".to_owned() }
}

async fn follow_leadership(raft: Raft, leadership_tx: watch::Sender<Leadership>) {
    let mut metrics = raft.server_metrics();
    loop {
        let now = leadership(&metrics.borrow_watched());
        leadership_tx.send_if_modified(|known| {
            let changed = *known != now;
            if changed {
                tracing::info!(leadership = ?now, "leadership changed");
                *known = now;
            }
            changed
        });
        if metrics.changed().await.is_err() {
            leadership_tx.send_replace(Leadership::Unknown);
            return;
        }
    }
}

fn leadership(metrics: &RaftServerMetrics<TypeConfig>) -> Leadership {
    if metrics.state == ServerState::Leader {
        return Leadership::Leading { term: metrics.vote.leader_id.term };
    }
    let leader = metrics.current_leader.filter(|leader| *leader != metrics.id);
    let node = leader.and_then(|leader| metrics.membership_config.membership().get_node(&leader));
    match leader.zip(node) {
        Some((id, node)) => Leadership::Following(LeaderHint { id: NodeId(id), endpoint: node.addr.clone() }),
        None => Leadership::Unknown,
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
