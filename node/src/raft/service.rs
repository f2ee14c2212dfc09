//! Implements the gRPC service that answers other nodes' Raft RPCs, such as votes, appends and snapshot transfers.

use std::fmt::Display;
use std::io;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use openraft::raft::{AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, VoteRequest};
use rekindle_net::log_throttle::LogThrottle;
use rekindle_net::secret::Guard;
use rekindle_proto::v1::raft_server::{self, RaftServer};
use rekindle_proto::v1::{HistoryStored, RaftMessage, SnapshotChunk, SnapshotFound, StoredRecord};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::{Code, Request, Response, Status, Streaming};

use super::append_window::AppendWindow;
use super::election_timer::LeaderActivity;
use super::encoding::{Encoded, decode, encode};
use super::peers::reachability::Reachability;
use super::peers::validation::MessageValidator;
use super::records::RECORD_REQUEST;
use super::store::snapshot_receiver::{Header, SnapshotReceiver};
use super::store::snapshots::Data;
use super::types::{Raft, Snapshot, TypeConfig};
use super::{MESSAGE, TARGET_NODE_HEADER};
use crate::history::HistoryStore;
use crate::net::MESSAGE_LIMIT;
use crate::runtime::threads::offload;
use crate::storage::free_space::Space;

/// Larger messages are decoded off the tasks that serve Raft.
const LARGE_MESSAGE_BYTES: usize = 64 << 10;

/// The service between nodes.
pub(crate) struct RaftService {
    pub(super) raft: Raft,
    pub(super) space: watch::Receiver<Space>,
    pub(super) reachability: Reachability,
    pub(super) validator: Arc<MessageValidator>,
    pub(super) receiver: SnapshotReceiver,
    pub(super) history: HistoryStore,
    pub(super) log_throttle: LogThrottle,
    /// Ends the streams when the node stops.
    pub(super) stop: CancellationToken,
}

/// Accepts only calls from this cluster for this node: endpoints may be mixed up, and answering for another node would
/// be fatal.
#[derive(Clone)]
pub(crate) struct TargetCheck {
    pub(super) own: MetadataValue<Ascii>,
    pub(super) guard: Guard,
    pub(super) log_throttle: LogThrottle,
}

impl Interceptor for TargetCheck {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        self.guard.check(&request)?;
        let named = request.metadata().get(TARGET_NODE_HEADER);
        if named == Some(&self.own) {
            return Ok(request);
        }
        let named = named.and_then(|named| named.to_str().ok()).unwrap_or("nobody");
        let own = self.own.to_str().unwrap_or_default();
        let refusal = Status::failed_precondition(format!(
            "this is {own}, the call is for {named}: check the peers of both nodes"
        ));
        log_rejection(&self.log_throttle, "call", Err(refusal))
    }
}

impl RaftService {
    pub(super) fn server(self, target_check: TargetCheck) -> InterceptedService<RaftServer<Self>, TargetCheck> {
        let server =
            RaftServer::new(self).max_decoding_message_size(MESSAGE_LIMIT).max_encoding_message_size(MESSAGE_LIMIT);
        InterceptedService::new(server, target_check)
    }
}

impl raft_server::Raft for RaftService {
    type AppendEntriesStream = BoxStream<'static, Result<RaftMessage, Status>>;

    async fn vote(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        let question = log_rejection(&self.log_throttle, "vote", self.question(request.get_ref()).await)?;
        self.reachability.heard_from(question.vote.leader_id.node_id);
        answer(self.raft.vote(question).await)
    }

    async fn pre_vote(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        let question = log_rejection(&self.log_throttle, "vote", self.question(request.get_ref()).await)?;
        self.reachability.heard_from(question.vote.leader_id.node_id);
        answer(self.raft.pre_vote(question).await)
    }

    async fn append_entries(
        &self,
        request: Request<Streaming<RaftMessage>>,
    ) -> Result<Response<Self::AppendEntriesStream>, Status> {
        let refusal = Arc::new(OnceLock::new());
        let window = AppendWindow::default();
        let input = Appends {
            window: window.clone(),
            stream: request.into_inner(),
            leader_activity: self.reachability.leader.clone(),
            validator: Arc::clone(&self.validator),
            log_throttle: self.log_throttle.clone(),
            refusal: Arc::clone(&refusal),
        };
        let input = while_disk_has_space(input.requests(), self.space.clone(), Arc::clone(&refusal));
        let answers = self.raft.stream_append(input).inspect(move |_| window.release());
        let answers = answers.map(|answer| match answer {
            Ok(answer) => Ok(message(&answer)),
            Err(fatal) => Err(stopping(&fatal)),
        });
        let last = stream::once(async move { refusal.get().cloned() });
        let answers = answers.chain(last.filter_map(async |refusal| refusal.map(Err)));
        Ok(Response::new(answers.take_until(self.stop.clone().cancelled_owned()).boxed()))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<RaftMessage>, Status> {
        self.check_space_for_snapshot()?;
        log_rejection(&self.log_throttle, "snapshot", self.install(request.into_inner()).await)
    }

    async fn find_snapshot(&self, request: Request<SnapshotChunk>) -> Result<Response<SnapshotFound>, Status> {
        self.check_space_for_snapshot()?;
        let header = log_rejection(&self.log_throttle, "snapshot", Header::read(request.get_ref()))?;
        Ok(Response::new(SnapshotFound { bytes: self.receiver.found(&header) }))
    }

    async fn store_history(&self, request: Request<SnapshotChunk>) -> Result<Response<HistoryStored>, Status> {
        self.check_space_for_snapshot()?;
        let chunk = request.into_inner();
        let header = log_rejection(&self.log_throttle, "snapshot", Header::read(&chunk))?;
        self.validator.snapshot(&header.vote, &header.meta)?;
        // Ignore records from a deposed leader. Its transfer fails, and it learns of the newer vote from its other calls.
        let page = if self.validator.newer_vote(&header.vote).is_none() { chunk.data } else { Bytes::new() };
        // A task of its own stores the page completely, even if the leader cancels the call.
        let stored = tokio::spawn(self.history.clone().receive(page)).await.map_err(io::Error::other).flatten();
        let position = stored.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(HistoryStored { position: position.encode().into() }))
    }

    async fn fetch_record(&self, request: Request<RaftMessage>) -> Result<Response<StoredRecord>, Status> {
        let id = RECORD_REQUEST.decode(&request.get_ref().payload);
        let (id, history) = (id.map_err(|error| Status::invalid_argument(error.to_string()))?, self.history.clone());
        let stored = offload(move || history.record(&id)).await.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(StoredRecord { data: stored.unwrap_or_default() }))
    }

    async fn transfer_leader(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        let question =
            log_rejection(&self.log_throttle, "transfer of the leadership", self.transfer(request.get_ref()))?;
        answer(self.raft.handle_transfer_leader(question).await)
    }
}

impl RaftService {
    async fn question(&self, message: &RaftMessage) -> Result<VoteRequest<TypeConfig>, Status> {
        let candidacy = read(message)?;
        self.validator.vote(&candidacy)?;
        let leadership_transfer_from = self.validator.transferring_leader(&candidacy).await?;
        Ok(VoteRequest { vote: candidacy.vote, last_log_id: candidacy.last_log_id, leadership_transfer_from })
    }

    fn transfer(&self, message: &RaftMessage) -> Result<TransferLeaderRequest<TypeConfig>, Status> {
        let request = read(message)?;
        self.validator.transfer(&request)?;
        Ok(request)
    }

    fn check_space_for_snapshot(&self) -> Result<(), Status> {
        if *self.space.borrow() != Space::Enough {
            // A partial snapshot may be what fills the disk.
            self.receiver.discard_partial();
            return Err(Status::unavailable("this node has too little free disk space for a snapshot"));
        }
        Ok(())
    }

    async fn install(&self, mut chunks: Streaming<SnapshotChunk>) -> Result<Response<RaftMessage>, Status> {
        let (header, first) = self.receiver.header(&mut chunks).await?;
        self.validator.snapshot(&header.vote, &header.meta)?;
        if let Some(newer) = self.validator.newer_vote(&header.vote) {
            return Ok(Response::new(message(&SnapshotResponse::<TypeConfig>::new(newer))));
        }
        let arrived = self.receiver.receive(&header, first, chunks).await?;
        let last = header.meta.last_log_id.map_or(0, |last| last.index);
        if arrived.needs_history && self.history.position().await.through < last {
            // This node has restarted since it received the history, and may have undone some of it by replaying its log.
            return Err(Status::unavailable("this node lacks the history that the snapshot refers to"));
        }
        let snapshot = Snapshot { meta: header.meta, snapshot: Data::Held(arrived.data.clone()) };
        answer(self.raft.install_full_snapshot(header.vote, snapshot).await)
    }
}

/// A stream of appends.
struct Appends {
    stream: Streaming<RaftMessage>,
    window: AppendWindow,
    leader_activity: LeaderActivity,
    validator: Arc<MessageValidator>,
    log_throttle: LogThrottle,
    /// Why this node ended the stream, if it did.
    refusal: Arc<OnceLock<Status>>,
}

impl Appends {
    /// Yields requests until one is rejected or the connection breaks. The leader then opens a new stream.
    fn requests(self) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static {
        stream::unfold(self, |mut appends| async {
            let message =
                appends.stream.message().await.inspect_err(|_| appends.leader_activity.note_break()).ok()??;
            appends.window.admit(message.payload.len()).await;
            let validated = decode_and_validate(Arc::clone(&appends.validator), message).await;
            match log_rejection(&appends.log_throttle, "stream of entries", validated) {
                Ok(request) => {
                    // A deposed leader gets a response, but does not reset the election timer.
                    if appends.validator.newer_vote(&request.vote).is_none() {
                        appends.leader_activity.note(request.leader_commit.map_or(0, |committed| committed.index));
                    }
                    Some((request, appends))
                }
                Err(refusal) => {
                    // The stream ends at its first refusal, so this is set only once.
                    let _ = appends.refusal.set(refusal);
                    None
                }
            }
        })
    }
}

async fn decode_and_validate(
    validator: Arc<MessageValidator>,
    message: RaftMessage,
) -> Result<AppendEntriesRequest<TypeConfig>, Status> {
    let long = message.payload.len() > LARGE_MESSAGE_BYTES;
    let decode_and_validate = move || {
        let mut request = read(&message)?;
        validator.append(&mut request)?;
        Ok(request)
    };
    if !long {
        return decode_and_validate();
    }
    offload(decode_and_validate).await.map_err(|error| Status::internal(error.to_string()))?
}

/// Logs a rejected call, with throttling, and returns the result unchanged.
fn log_rejection<T>(log_throttle: &LogThrottle, call: &'static str, validated: Result<T, Status>) -> Result<T, Status> {
    if let Err(status) = &validated
        && matches!(status.code(), Code::FailedPrecondition | Code::InvalidArgument)
        && log_throttle.is_due(call)
    {
        tracing::warn!(reason = status.message(), "rejected a {call} from another node");
    }
    validated
}

/// Ends the stream at entries for which the disk has no space; the leader opens another one after a while. Heartbeats
/// have no entries, and pass.
fn while_disk_has_space(
    requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    space: watch::Receiver<Space>,
    refusal: Arc<OnceLock<Status>>,
) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static {
    requests.take_while(move |request| {
        let fits = request.entries.is_empty() || !matches!(*space.borrow(), Space::Critical { .. });
        if !fits {
            // The stream ends at its first refusal, so this is set only once.
            let _ = refusal.set(Status::unavailable("this node has too little free disk space for entries"));
        }
        std::future::ready(fits)
    })
}

fn read<T: Encoded>(message: &RaftMessage) -> Result<T, Status> {
    decode(MESSAGE, &message.payload).map_err(|error| Status::invalid_argument(error.to_string()))
}

fn message<T: Encoded>(value: &T) -> RaftMessage {
    RaftMessage { payload: encode(MESSAGE, value).into() }
}

/// Converts Raft's result to a response. An error means that Raft has stopped.
fn answer<T: Encoded, E: Display>(result: Result<T, E>) -> Result<Response<RaftMessage>, Status> {
    let value = result.map_err(|fatal| stopping(&fatal))?;
    Ok(Response::new(message(&value)))
}

fn stopping(fatal: &impl Display) -> Status {
    Status::unavailable(format!("this node is stopping: {fatal}"))
}
