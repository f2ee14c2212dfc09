//! Implements the client side of Raft's RPCs, which sends votes, log entries and snapshots to other nodes.
//!
//! Invariants
//! * every call has a deadline, and a stream has one per awaited response, since openraft sets none for streams;
//! * heartbeats and snapshots have their own connections, so that neither queues behind the log;
//! * a call names its target node, and any other node rejects it;
//! * calls to an unresponsive node back off, see [`reachability`](super::peers::reachability).

mod pacing;
mod transfer;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, stream};
use openraft::errors::{NetworkError, RPCError, Timeout, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetStreamAppend, NetTransferLeader, NetVote, RPCOption, RPCTypes, RaftNetworkFactory,
};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, OptionalSend};
use rekindle_net::secret::Credential;
use rekindle_proto::v1::RaftMessage;
use rekindle_proto::v1::raft_client::RaftClient;
use tokio::sync::mpsc;
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};

use self::pacing::Pace;
use super::encoding::messages::Candidacy;
use super::encoding::{Encoded, decode, encode};
use super::peers::directory::{Directory, Purpose};
use super::peers::reachability::{Call, PeerReachability, Reachability, backoff};
use super::peers::unknown_peers::PeerReports;
use super::peers::validation::Answer;
use super::store::log_store::LogStore;
use super::types::{TypeConfig, Vote};
use super::{MESSAGE, TARGET_NODE_HEADER, target_name};
use crate::config::Timings;
use crate::history::HistoryStore;
use crate::net::MESSAGE_LIMIT;

type Error = RPCError<TypeConfig>;

/// Creates openraft's clients.
#[derive(Clone)]
pub(crate) struct Network {
    pub(super) id: u64,
    pub(super) cluster: String,
    pub(super) credential: Credential,
    pub(super) timings: Timings,
    pub(super) directory: Directory,
    pub(super) reachability: Reachability,
    pub(super) log: LogStore,
    pub(super) history: HistoryStore,
    pub(super) peer_reports: PeerReports,
}

/// The client for one node and one purpose.
pub(crate) struct Peer {
    id: u64,
    target: u64,
    purpose: Purpose,
    timings: Timings,
    peer_state: Arc<PeerReachability>,
    /// Used to validate responses.
    log: LogStore,
    history: HistoryStore,
    peer_reports: PeerReports,
    directory: Directory,
    stamp: Result<TargetStamp, String>,
    /// The stream that carried the last successful heartbeat. It is reused, because opening one costs more than the
    /// heartbeat, and every read waits for a heartbeat.
    heartbeat_stream: Mutex<Option<(mpsc::Sender<RaftMessage>, Streaming<RaftMessage>)>>,
}

/// Adds the target node's name and the cluster secret to every call.
#[derive(Clone)]
pub(crate) struct TargetStamp {
    to: MetadataValue<Ascii>,
    credential: Credential,
}

impl Interceptor for TargetStamp {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request.metadata_mut().insert(TARGET_NODE_HEADER, self.to.clone());
        self.credential.call(request)
    }
}

impl Network {
    /// A node's copy of an offloaded session's record, which is empty if it has none. `None` if the node does not answer.
    pub(super) async fn fetch_record(&self, target: u64, request: RaftMessage) -> Option<Bytes> {
        let mut client = self.known_peer(target, Purpose::Snapshot).client().ok()?;
        Some(client.fetch_record(request).await.ok()?.into_inner().data)
    }

    fn peer(&self, target: u64, node: &BasicNode, purpose: Purpose) -> Peer {
        self.directory.enter(target, &node.addr);
        self.known_peer(target, purpose)
    }

    fn known_peer(&self, target: u64, purpose: Purpose) -> Peer {
        let stamp = target_name(&self.cluster, target)
            .map(|to| TargetStamp { to, credential: self.credential.clone() })
            .map_err(|error| error.to_string());
        Peer {
            id: self.id,
            target,
            purpose,
            timings: self.timings,
            log: self.log.clone(),
            history: self.history.clone(),
            peer_reports: self.peer_reports.clone(),
            peer_state: self.reachability.of(target),
            directory: self.directory.clone(),
            stamp,
            heartbeat_stream: Mutex::default(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        self.peer(target, node, Purpose::Log)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        self.peer(target, node, Purpose::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        self.peer(target, node, Purpose::Snapshot)
    }
}

impl Peer {
    /// A client for the node's current endpoint.
    fn client(&self) -> Result<RaftClient<InterceptedService<Channel, TargetStamp>>, Error> {
        let unreachable = |reason: String| RPCError::Unreachable(Unreachable::from_string(reason));
        let stamp = self.stamp.clone().map_err(unreachable)?;
        let channel = self.directory.channel(self.target, self.purpose).map_err(unreachable)?;
        let client = RaftClient::with_interceptor(channel, stamp);
        Ok(client.max_decoding_message_size(MESSAGE_LIMIT).max_encoding_message_size(MESSAGE_LIMIT))
    }

    fn backing_off(&self) -> Error {
        let reason = format!("node {} recently did not answer; backing off before the next attempt", self.target);
        RPCError::Unreachable(Unreachable::from_string(reason))
    }

    /// Records a call's outcome in the node's reachability, and converts it to openraft's result.
    fn outcome<T>(
        &self,
        turn: Call<'_>,
        what: RPCTypes,
        time_limit: Duration,
        answer: Result<Result<T, Status>, Elapsed>,
    ) -> Result<T, Error> {
        match answer {
            Ok(Ok(answer)) => {
                turn.answered();
                Ok(answer)
            }
            Ok(Err(status)) => {
                let error = failed(&status);
                if matches!(error, RPCError::Unreachable(_)) {
                    turn.failed(status.message());
                } else if std::error::Error::source(&status).is_none() && status.code() != Code::Unknown {
                    // Other statuses were created locally, from a broken connection or a channel that was not ready.
                    turn.answered();
                }
                Err(error)
            }
            Err(_) => {
                turn.failed(&format!("no answer within {} ms", time_limit.as_millis()));
                Err(self.timed_out(what, time_limit))
            }
        }
    }

    /// Makes a unary call. All unary calls belong to elections.
    async fn unary<Q, R, F>(
        &self,
        what: RPCTypes,
        question: &Q,
        option: &RPCOption,
        call: impl FnOnce(RaftClient<InterceptedService<Channel, TargetStamp>>, RaftMessage) -> F,
    ) -> Result<R, Error>
    where
        Q: Encoded,
        R: Encoded + Answer,
        F: Future<Output = Result<Response<RaftMessage>, Status>>,
    {
        let client = self.client()?;
        let turn = self.peer_state.election_call();
        let answer = timeout(option.hard_ttl(), call(client, message(question))).await;
        self.read(self.outcome(turn, what, option.hard_ttl(), answer)?.get_ref())
    }

    /// Decodes and validates a response.
    fn read<T: Encoded + Answer>(&self, message: &RaftMessage) -> Result<T, Error> {
        let mut answer: T =
            decode(MESSAGE, &message.payload).map_err(|error| RPCError::Network(NetworkError::new(&error)))?;
        let Some(vote) = answer.vote() else { return Ok(answer) };
        let log_status = self.log.log_status();
        if let Err(refusal) = self.peer_reports.check_term(vote, &log_status) {
            tracing::warn!(node = self.target, %refusal, "rejected an invalid response from a node");
            return Err(RPCError::Unreachable(Unreachable::new(&refusal)));
        }
        if vote.leader_id.node_id == self.id && log_status.vote.is_none_or(|own| *vote > own) {
            // The peer holds a vote in this node's name that this node never cast, and which would make it the leader
            // of a term without an election. The term is still adopted; otherwise that peer would reject every leader.
            tracing::warn!(
                node = self.target,
                term = vote.leader_id.term,
                "another node was called in the name of this one"
            );
            *vote = Vote::new(vote.leader_id.term, self.target);
        }
        Ok(answer)
    }

    fn timed_out(&self, action: RPCTypes, timeout: Duration) -> Error {
        RPCError::Timeout(Timeout { action, id: self.id, target: self.target, timeout })
    }

    /// Sends one heartbeat. Fails instead of waiting for the backoff, because the next heartbeat follows soon.
    async fn beat(&self, request: AppendEntriesRequest<TypeConfig>) -> Result<AppendResult<TypeConfig>, Error> {
        let turn = self.peer_state.call(self.timings.replication_timeout).ok_or_else(|| self.backing_off())?;
        let (mut client, time_limit) = (self.client()?, self.timings.answer_timeout());
        let heartbeat_stream = || self.heartbeat_stream.lock().unwrap_or_else(PoisonError::into_inner);
        // The stream is put back only after its response, so a late response is never matched to the next heartbeat.
        let open = heartbeat_stream().take();
        let exchange = async {
            let ended = || Status::aborted("the stream of heartbeats has ended");
            let (request_tx, mut answers) = if let Some((request_tx, answers)) = open {
                request_tx.try_send(message(&request)).map_err(|_| ended())?;
                (request_tx, answers)
            } else {
                let (request_tx, request_rx) = mpsc::channel(1);
                let requests = stream::iter([message(&request)]).chain(ReceiverStream::new(request_rx));
                (request_tx, client.append_entries(requests).await?.into_inner())
            };
            Ok((answers.message().await?.ok_or_else(ended)?, (request_tx, answers)))
        };
        // A late heartbeat is abandoned rather than failed: one delay must not start a backoff.
        let answer =
            timeout(time_limit, exchange).await.map_err(|_| self.timed_out(RPCTypes::AppendEntries, time_limit))?;
        let (answer, open) = self.outcome(turn, RPCTypes::AppendEntries, time_limit, Ok(answer))?;
        let answer: AppendResult<TypeConfig> = self.read(&answer)?;
        *heartbeat_stream() = answer.is_ok().then_some(open);
        Ok(answer)
    }

    async fn open_stream<S>(&self, input: S, option: &RPCOption) -> Result<Answers<'_>, Error>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let sent = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&sent);
        let pace = Pace::default();
        let log = self.log.clone();
        let committed = move || log.log_status().committed.map(|id| id.index);
        let requests = pace.apply(input.boxed(), committed).map(move |request| {
            counter.fetch_add(1, Ordering::Relaxed);
            message(&request)
        });
        let time_limit = option.hard_ttl().max(self.timings.election_min * crate::runtime::load().slowdown());
        let turn = self
            .peer_state
            .call_after_backoff(self.timings.replication_timeout)
            .await
            .ok_or_else(|| self.backing_off())?;
        // Resolve the endpoint after the backoff: the node may have moved or been removed meanwhile.
        let mut client = self.client()?;
        let answers = timeout(time_limit, client.append_entries(requests)).await;
        let answers = self.outcome(turn, RPCTypes::AppendEntries, time_limit, answers)?;
        Ok(Answers { peer: self, sent, answered: 0, pace, stream: answers.into_inner() })
    }
}

/// The responses of one replication stream.
struct Answers<'a> {
    peer: &'a Peer,
    /// The number of requests so far.
    sent: Arc<AtomicU64>,
    answered: u64,
    pace: Pace,
    stream: Streaming<RaftMessage>,
}

impl Answers<'_> {
    /// The next response. Times out only while a request is outstanding.
    async fn next(&mut self) -> Option<Result<AppendResult<TypeConfig>, Error>> {
        let time_limit = self.peer.timings.replication_timeout * crate::runtime::load().slowdown();
        loop {
            match timeout(time_limit, self.stream.message()).await {
                Ok(Ok(Some(answer))) => {
                    self.answered += 1;
                    let answer = self.peer.read::<AppendResult<TypeConfig>>(&answer);
                    if let Ok(Ok(matched)) = &answer {
                        let committed = self.peer.log.log_status().committed;
                        self.pace.acknowledge(matched.map(|id| id.index), committed.map(|id| id.index));
                    }
                    return Some(answer);
                }
                Ok(Ok(None)) => return None,
                Ok(Err(status)) => return Some(Err(failed(&status))),
                Err(_) if self.answered >= self.sent.load(Ordering::Relaxed) => {}
                Err(_) => return Some(Err(self.peer.timed_out(RPCTypes::AppendEntries, time_limit))),
            }
        }
    }
}

impl NetStreamAppend<TypeConfig> for Peer {
    fn stream_append<S>(
        &mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'_, Result<BoxStream<'_, Result<AppendResult<TypeConfig>, Error>>, Error>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            if self.purpose == Purpose::Heartbeat {
                let peer = &*self;
                return Ok(input.then(move |request| peer.beat(request)).boxed());
            }
            let answers = self.open_stream(input, &option).await?;
            // The stream ends after an error.
            let stream = stream::unfold(Some(answers), |answers| async {
                let mut answers = answers?;
                let answer = answers.next().await?;
                let next = answer.is_ok().then_some(answers);
                Some((answer, next))
            });
            Ok(stream.boxed())
        })
    }
}

impl NetVote<TypeConfig> for Peer {
    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Error> {
        let call = |mut client: RaftClient<_>, message| async move { client.vote(message).await };
        self.unary(RPCTypes::Vote, &Candidacy::from(request), &option, call).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Error> {
        let call = |mut client: RaftClient<_>, message| async move { client.pre_vote(message).await };
        self.unary(RPCTypes::PreVote, &Candidacy::from(request), &option, call).await
    }
}

impl NetTransferLeader<TypeConfig> for Peer {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Error> {
        let call = |mut client: RaftClient<_>, message| async move { client.transfer_leader(message).await };
        self.unary(RPCTypes::TransferLeader, &request, &option, call).await
    }
}

impl NetBackoff<TypeConfig> for Peer {
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(backoff().waits()))
    }
}

fn message<T: Encoded>(value: &T) -> RaftMessage {
    RaftMessage { payload: encode(MESSAGE, value).into() }
}

/// Converts a status to openraft's error. `Unreachable`, for a node that is down or the wrong one, makes it back off.
fn failed(status: &Status) -> Error {
    match status.code() {
        Code::Unavailable | Code::FailedPrecondition | Code::Unauthenticated | Code::Unimplemented => {
            RPCError::Unreachable(Unreachable::new(status))
        }
        _ => RPCError::Network(NetworkError::new(status)),
    }
}
