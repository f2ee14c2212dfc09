//! The handle through which the rest of the node uses Raft.

pub(crate) mod engine;
mod entries;
mod errors;
mod group_commit;
pub(crate) mod inspection;
pub(crate) mod membership;
mod reads;
mod records;
mod settings;
mod status;
pub(crate) mod submission;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt, future, stream};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use openraft::{BasicNode, ReadPolicy};
use rekindle_model::cluster::features::Level;
use rekindle_model::command::{Action, Command};
use rekindle_model::ids::{NodeId, RequestId, SessionId};
use rekindle_model::reply::EntryReply;
use rekindle_proto::status::RequestError;
use rekindle_state::entry::EntryCommand;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use self::entries::{Batches, EntryEncoder};
use self::errors::{QUORUM_TIMEOUT, stopping};
use self::group_commit::GroupCommitter;
use self::reads::Reads;
use self::submission::Submission;
use super::election_timer::LeaderActivity;
use super::log_command::LogCommand;
use super::peers::unknown_peers::PeerReports;
use super::peers::validation::MessageValidator;
use super::records::Records;
use super::store::log_store::LogStore;
use super::types::{Raft, Vote, endpoints};
use crate::admission::fair_queue::FairQueue;
use crate::history::HistoryStore;
use crate::history::lookups::Hold;
use crate::runtime::mutants::Mutant;
pub(crate) use crate::state::leadership::{Leadership, Member, Progress};
use crate::state::replica::Replica;
use crate::storage::free_space::Space;

/// This many commands in one batch cost a node as much as a single command in its own call, so they weigh as one in the
/// admission queue.
const COMMANDS_PER_WEIGHT: usize = 3;

/// The session and the action of a command that controls one.
pub(crate) fn control(command: &EntryCommand) -> Option<(&SessionId, Action)> {
    let EntryCommand::Engine(command) = command else { return None };
    let command = if let Command::Operate(_, operation) = command { operation } else { command };
    if let Command::Control { id, action, .. } = command { Some((id, *action)) } else { None }
}

/// Whether a node accepts the command although its disk is nearly full.
fn frees_space(command: &EntryCommand) -> bool {
    matches!(control(command), Some((_, Action::Terminate | Action::Delete)))
}

/// A handle to Raft. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Consensus {
    id: NodeId,
    raft: Raft,
    log: LogStore,
    history: HistoryStore,
    records: Records,
    encoder: EntryEncoder,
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
    isolated: watch::Receiver<bool>,
    /// Whether the disk is stalled.
    hangs: watch::Receiver<bool>,
    scrubbed: watch::Receiver<u64>,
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

    /// The index of the last erasure whose values this node has removed from its files.
    pub(crate) fn scrubbed(&self) -> u64 {
        *self.scrubbed.borrow()
    }

    /// Whether this node has ever stored a vote or an entry.
    pub(crate) fn has_history(&self) -> bool {
        !self.log.is_pristine()
    }

    /// The members according to the local log; empty while there is no log.
    pub(crate) async fn members(&self) -> Result<BTreeMap<NodeId, String>, RequestError> {
        // `with_raft_state` would log an error whenever the caller has timed out.
        let (reply, members) = oneshot::channel();
        let request =
            self.raft.external_request(|state| drop(reply.send(endpoints(state.membership_state.effective()))));
        request.await.map_err(|_| stopping())?;
        members.await.map_err(|_| stopping())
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
            self.validator.announce(Vote::new_committed(term, self.id.0), to.0);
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

    /// Subscribes to whether this node leads without a quorum.
    pub(crate) fn isolation(&self) -> watch::Receiver<bool> {
        self.isolated.clone()
    }

    /// The current term if this node leads; otherwise an error.
    pub(crate) fn leading(&self) -> Result<u64, RequestError> {
        match &*self.leadership.borrow() {
            Leadership::Leading { term } => Ok(*term),
            // `not_leading` would lock the channel again, and deadlock with a writer that waits for this lock.
            Leadership::Following(leader) => Err(RequestError::NotLeader { leader: Some(leader.clone()) }),
            Leadership::Unknown => Err(RequestError::NotLeader { leader: None }),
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

    /// Whether commands of applications may be proposed without a [check of their clock](crate::state::clock_check).
    pub(crate) fn is_clock_ready(&self) -> bool {
        self.leading().is_ok_and(|term| self.replica.clock_check().is_valid(term))
    }

    /// Waits until commands of applications may be proposed.
    pub(crate) async fn await_clock(&self) -> Result<(), RequestError> {
        if self.is_clock_ready() {
            return Ok(());
        }
        let term = self.leading()?;
        let mut leadership = self.leadership();
        let deposed = async { drop(leadership.wait_for(|now| *now != Leadership::Leading { term }).await) };
        tokio::select! {
            biased;
            () = self.replica.clock_check().wait(term) => Ok(()),
            _ = timeout(QUORUM_TIMEOUT, deposed) => Err(self.not_leading()),
        }
    }

    /// Waits until the leader has raised the feature level of a new or an old cluster to one at which this release runs sessions.
    pub(crate) async fn await_served_level(&self) -> Result<(), RequestError> {
        let level = || self.replica.machine().state().level();
        if level() >= Level::LOWEST_SERVED {
            return Ok(());
        }
        self.leading()?;
        let mut applied = self.replica.applied();
        let raised = async { while level() < Level::LOWEST_SERVED && applied.changed().await.is_ok() {} };
        drop(timeout(QUORUM_TIMEOUT, raised).await);
        if level() >= Level::LOWEST_SERVED {
            return Ok(());
        }
        let what = format!(
            "the cluster is at feature level {}, and this release serves only from level {} on\n\
             hint: `rekindle cluster level` shows why the level is not raised",
            level(),
            Level::LOWEST_SERVED
        );
        Err(RequestError::Overloaded { what })
    }

    /// Encodes commands once this node may propose them.
    async fn prepare(
        &self,
        commands: Vec<(Option<RequestId>, EntryCommand)>,
    ) -> Result<(Vec<LogCommand>, Option<Hold>, Batches), RequestError> {
        let is_low = matches!(*self.log.space().borrow(), Space::Low { .. });
        if !(is_low && commands.iter().all(|(_, command)| frees_space(command))) {
            self.takes_work()?;
        }
        if commands.iter().any(|(_, command)| command.needs().is_some()) {
            self.await_served_level().await?;
        }
        if commands.iter().any(|(_, command)| matches!(command, EntryCommand::Engine(_))) {
            self.await_clock().await?;
            self.check_records(&commands).await?;
        }
        let (commands, batches) = self.encoder.join(commands)?;
        let (entries, hold) = self.encoder.encode(commands)?;
        Ok((entries, hold, batches))
    }

    /// Commits one command.
    pub(crate) async fn propose(
        &self,
        request: Option<RequestId>,
        command: EntryCommand,
    ) -> Result<EntryReply, RequestError> {
        let mut answers = self.submit(vec![(request, command)]).await?;
        answers.next().await.unwrap_or_else(|| Err(stopping()))
    }

    /// Submits commands as one batch. The replies arrive in the same order, each when its entry is applied.
    pub(crate) async fn submit(
        &self,
        commands: Vec<(Option<RequestId>, EntryCommand)>,
    ) -> Result<impl Stream<Item = Result<EntryReply, RequestError>> + Send + Unpin + use<>, RequestError> {
        let (metrics, start) = (self.replica.metrics().clone(), std::time::Instant::now());
        let (entries, hold, batches) = self.prepare(commands).await?;
        let answers = Submission::begin(self.raft.clone(), entries).await?.answers();
        Ok(answers.enumerate().flat_map(move |(position, answer)| {
            // The stream keeps the lookups valid for as long as it lives.
            let _ = &hold;
            metrics.committed(start);
            stream::iter(batches.split(position, answer))
        }))
    }

    /// Like `submit`, but shares a [group commit](group_commit) with concurrent requests; the replies arrive together.
    pub(crate) async fn commit_grouped(
        &self,
        commands: Vec<(Option<RequestId>, EntryCommand)>,
    ) -> Result<Vec<EntryReply>, RequestError> {
        let start = std::time::Instant::now();
        let (entries, _hold, batches) = self.prepare(commands).await?;
        let answers = batches.split_all(self.groups.submit(entries).await?.await);
        let reply = |answer: Result<EntryReply, RequestError>| {
            self.replica.metrics().committed(start);
            answer
        };
        answers.into_iter().map(reply).collect()
    }

    /// Like `submit`, but first waits in the admission queue for at most `queue_timeout`; the replies arrive together.
    /// The admission permit is held until they arrive or the future is dropped, so the caller must poll it.
    pub(crate) async fn submit_queued(
        &self,
        caller: &Arc<str>,
        queue_timeout: Duration,
        commands: Vec<(Option<RequestId>, EntryCommand)>,
    ) -> Result<impl Future<Output = Vec<Result<EntryReply, RequestError>>> + Send + use<>, RequestError> {
        let (metrics, start) = (self.replica.metrics().clone(), std::time::Instant::now());
        let weight = commands.len().div_ceil(COMMANDS_PER_WEIGHT);
        let (entries, hold, batches) = self.prepare(commands).await?;
        let bytes = entries.iter().map(|entry| entry.bytes.len()).sum();
        let permit = timeout(queue_timeout, self.fair_queue.next(caller, weight, bytes)).await;
        let permit = permit.map_err(|_| RequestError::Overloaded {
            what: "the request timed out in the admission queue; retry later".to_owned(),
        })?;
        let answers = self.groups.submit(entries).await?;
        Ok(async move {
            let answers = batches.split_all(answers.await);
            drop((permit, hold));
            for _ in &answers {
                metrics.committed(start);
            }
            answers
        })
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
        self.raft.get_read_linearizer(ReadPolicy::LeaseRead).await.is_ok()
    }

    /// Whether a quorum has answered this leader within an election timeout. Unlike [`Consensus::is_confirmed`], it wakes no other thread.
    pub(crate) fn was_just_confirmed(&self) -> bool {
        status::had_quorum_within(&self.raft, Duration::from_millis(self.raft.config().election_timeout_min))
    }

    /// Why this node cannot serve requests now, if it cannot: it needs a leader with a quorum, and must not lag behind it.
    pub(crate) fn ready(&self) -> Result<(), String> {
        self.has_quorum()?;
        if self.leading().is_ok() { Ok(()) } else { self.caught_up() }
    }

    /// Fails with the reason unless this node is, or follows, a leader with a quorum.
    pub(crate) fn has_quorum(&self) -> Result<(), String> {
        let leadership = self.leadership.borrow().clone();
        match leadership {
            Leadership::Unknown => Err("it knows of no leader".to_owned()),
            Leadership::Leading { .. } if !status::has_quorum(&self.raft) => {
                Err("no quorum: it was the leader, and a majority of the nodes does not answer".to_owned())
            }
            Leadership::Following(leader) if !self.leader_activity.is_in_contact() => {
                Err(format!("no quorum: its last leader, node {}, is unreachable or has no majority", leader.id))
            }
            Leadership::Following(_) | Leadership::Leading { .. } => Ok(()),
        }
    }

    fn caught_up(&self) -> Result<(), String> {
        let applied = self.raft.metrics().borrow_watched().last_applied.as_ref().map_or(0, |last| last.index);
        match self.leader_activity.due_index() {
            Some(due) if applied >= due => Ok(()),
            Some(due) => Err(format!("catching up: it has applied {applied} of at least {due} committed entries")),
            None => Err("catching up: the leader has not sent its commit index yet".to_owned()),
        }
    }

    /// The local view of the log and its replication.
    pub(crate) fn progress(&self) -> Progress {
        status::progress(&self.raft)
    }
}
