//! Serves the `Batch` stream, on which a client starts many sessions and waits for their results, as with calls of `Start` and `Wait`.
//!
//! Invariants
//! * each call is admitted, audited and redacted like a unary call with the stream's metadata;
//! * calls continue while the client does not read, so it cannot hold on to their admission permits;
//! * running calls and unsent answers are bounded.

use std::collections::{BTreeMap, VecDeque};

use futures::future::{AbortHandle, Abortable, BoxFuture, abortable};
use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use prost::Message;
use rekindle_model::values::blobs::Reference;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1::app_answer::Outcome;
use rekindle_proto::v1::applications_server::Applications;
use rekindle_proto::v1::{self, app_call};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Status, Streaming};

use crate::access::replies::{Obligation, ObligationSlot};
use crate::raft::consensus::Leadership;
use crate::services::applications::AppsService;

/// The most running calls of a stream: as many as a connection may have unary calls.
const MAX_CALLS: usize = 1024;
/// The largest session in an answer, and the size at which a message takes no further answer.
const MAX_ANSWER_BYTES: usize = 256 << 10;

type Reply = Result<v1::AppAnswers, Status>;

/// Answers the calls of a stream. Dropping the result cancels them.
pub(crate) fn serve(service: AppsService, request: Request<Streaming<v1::AppCalls>>) -> BoxStream<'static, Reply> {
    let (metadata, extensions, requests) = request.into_parts();
    let (replies, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let handler = Handler { service, metadata, extensions };
        if let Err(status) = Calls::new(&handler).run(requests, &replies).await {
            drop(replies.send(Err(status)).await);
        }
    });
    stream::iter([Ok(v1::AppAnswers::default())]).chain(ReceiverStream::new(receiver)).boxed()
}

/// Passes calls to the handlers of the unary RPCs.
struct Handler {
    service: AppsService,
    metadata: MetadataMap,
    extensions: Extensions,
}

impl Handler {
    async fn answer(&self, v1::AppCall { number, request }: v1::AppCall) -> v1::AppAnswer {
        let slot = ObligationSlot::default();
        let outcome = self.call(request, &slot).await;
        let mut answer = outcome.map(|outcome| v1::AppAnswer { number, outcome: Some(outcome) });
        match slot.take() {
            Some(Obligation::Audit(entry)) => entry.log(answer.as_ref().map_or_else(Status::code, |_| Code::Ok)),
            Some(Obligation::Redact(redactor)) => {
                answer = answer.and_then(|answer| {
                    redactor.redact_answer(&answer).map_err(|error| Status::internal(error.to_string()))
                });
            }
            None => {}
        }
        answer.unwrap_or_else(|status| failure(number, &status))
    }

    async fn call(&self, request: Option<app_call::Request>, slot: &ObligationSlot) -> Result<Outcome, Status> {
        match request {
            Some(app_call::Request::Start(start)) => {
                Ok(Outcome::Start(self.service.start(self.request(*start, slot)).await?.into_inner()))
            }
            Some(app_call::Request::Wait(wait)) => {
                let session = self.service.wait_without_blobs(self.request(wait, slot)).await?;
                Ok(if is_large(&session) { Outcome::TooLarge(true) } else { Outcome::Wait(Box::new(session)) })
            }
            None => Err(Status::unimplemented("the call is neither a start nor a wait")),
        }
    }

    fn request<T>(&self, message: T, slot: &ObligationSlot) -> Request<T> {
        let mut extensions = self.extensions.clone();
        extensions.insert(slot.clone());
        Request::from_parts(self.metadata.clone(), extensions, message)
    }

    /// Returns when this node can serve no further call. The client's next stream is relayed to the new leader.
    async fn unavailable(&self) -> Status {
        let cluster = &self.service.cluster;
        let mut leadership = cluster.consensus.leadership();
        let deposed = async { drop(leadership.wait_for(|now| !matches!(now, Leadership::Leading { .. })).await) };
        cluster.stop.run_until_cancelled(deposed).await;
        // Not `NOT_LEADER`, because an unanswered start may have taken effect.
        Status::unavailable("the node is stopping or no longer leads")
    }
}

fn is_large(session: &v1::AppSession) -> bool {
    let mut values = session.result.iter().chain(&session.input);
    session.encoded_len() > MAX_ANSWER_BYTES
        || values.any(|value| Reference::parse(&value.content_type, &value.data).is_some())
}

fn failure(number: u64, status: &Status) -> v1::AppAnswer {
    let error = v1::AppCallError {
        code: status.code().into(),
        message: status.message().to_owned(),
        details: status.details().to_vec(),
    };
    v1::AppAnswer { number, outcome: Some(Outcome::Error(error)) }
}

/// The calls of one stream. They share a task, so those that one commit completes are answered in one message.
struct Calls<'a> {
    handler: &'a Handler,
    running: FuturesUnordered<Abortable<BoxFuture<'a, v1::AppAnswer>>>,
    by_number: BTreeMap<u64, AbortHandle>,
    unsent: VecDeque<v1::AppAnswer>,
}

impl<'a> Calls<'a> {
    fn new(handler: &'a Handler) -> Self {
        Calls { handler, running: FuturesUnordered::new(), by_number: BTreeMap::new(), unsent: VecDeque::new() }
    }

    /// Returns when the client has closed its side and has all answers, or has left. Fails when the node becomes unavailable.
    async fn run(mut self, mut requests: Streaming<v1::AppCalls>, replies: &mpsc::Sender<Reply>) -> Result<(), Status> {
        let mut unavailable = std::pin::pin!(self.handler.unavailable());
        let mut disconnected = std::pin::pin!(replies.closed());
        let mut is_open = true;
        while is_open || !self.by_number.is_empty() || !self.unsent.is_empty() {
            tokio::select! {
                biased;
                Some(finished) = self.running.next() => {
                    if let Ok(answer) = finished {
                        self.by_number.remove(&answer.number);
                        self.unsent.push_back(answer);
                    }
                }
                () = &mut disconnected => break,
                Ok(permit) = replies.reserve(), if !self.unsent.is_empty() => permit.send(Ok(self.take_answers())),
                status = &mut unavailable => return Err(status),
                message = requests.next(), if is_open && self.unsent.len() < MAX_CALLS => match message {
                    Some(calls) => self.accept(calls?)?,
                    None => is_open = false,
                },
            }
        }
        Ok(())
    }

    fn accept(&mut self, v1::AppCalls { calls, cancelled }: v1::AppCalls) -> Result<(), RequestError> {
        if calls.len() > MAX_CALLS {
            return Err(RequestError::invalid(format!("a message may have at most {MAX_CALLS} calls")));
        }
        for call in cancelled.iter().filter_map(|number| self.by_number.remove(number)) {
            call.abort();
        }
        for call in calls {
            let number = call.number;
            if self.by_number.contains_key(&number) {
                return Err(RequestError::invalid(format!("two calls have the number {number}")));
            }
            if self.by_number.len() < MAX_CALLS {
                let (answer, handle) = abortable(self.handler.answer(call).boxed());
                self.running.push(answer);
                self.by_number.insert(number, handle);
            } else {
                let full = RequestError::Overloaded { what: format!("the stream has {MAX_CALLS} calls in flight") };
                self.unsent.push_back(failure(number, &full.into()));
            }
        }
        Ok(())
    }

    fn take_answers(&mut self) -> v1::AppAnswers {
        let mut answers = Vec::new();
        let mut bytes = 0;
        while bytes < MAX_ANSWER_BYTES
            && let Some(answer) = self.unsent.pop_front()
        {
            bytes += answer.encoded_len();
            answers.push(answer);
        }
        v1::AppAnswers { answers }
    }
}
