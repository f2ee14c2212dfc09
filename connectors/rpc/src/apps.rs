//! Implements the client's calls to the `Applications` gRPC service, which deploys apps and runs their sessions. Waits and streams have no
//! deadline of their own: they resume on the next leader, and fail only if no leader is reachable for the client's timeout.

use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use rekindle_model::ids::RequestId;
use rekindle_model::limits::BLOB_BYTES;
use rekindle_net::secret::Credential;
use rekindle_proto::convert::apps::payload;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_proto::v1::applications_client::ApplicationsClient;
use tokio::time::{Instant, sleep};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use super::proxies::Proxied;
use super::{ATTEMPT_TIMEOUT, Client, ClientError, Node, SideEffect, fill, new_request_id, retry};

/// The timeout of one deploy attempt, which uploads the code and compiles the protocol.
const DEPLOY_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);
/// Reading a session may have to wait for the blob store.
const TRANSFER_TIMEOUT: Duration = Duration::from_mins(5);
/// A call with a larger value gets more time, whether the value goes to the log or to the blob store.
const SMALL_VALUE_BYTES: usize = 256 << 10;
/// Large enough for a session with both its input and its result.
const MAX_MESSAGE_BYTES: usize = 2 * BLOB_BYTES + (16 << 20);

type Service = ApplicationsClient<InterceptedService<Proxied, Credential>>;

/// A stream that yields each item of a session once, in order. An error ends it.
pub type Feed<T> = BoxStream<'static, Result<T, ClientError>>;

/// The request of a call that may take arbitrarily long.
trait LongCall: Clone + Send + Sync + 'static {
    type Reply: Send + 'static;

    fn send(service: Service, request: Request<Self>) -> BoxFuture<'static, Result<Response<Self::Reply>, Status>>;
}

macro_rules! long_calls {
    ($($method:ident($request:ty) -> $reply:ty;)*) => {$(
        impl LongCall for $request {
            type Reply = $reply;

            fn send(mut service: Service, request: Request<Self>) -> BoxFuture<'static, Result<Response<$reply>, Status>> {
                async move { service.$method(request).await }.boxed()
            }
        }
    )*};
}

long_calls! {
    check_deploy(v1::DeployCheckRequest) -> v1::DeployCheckReply;
    check_candidate(v1::CandidateRequest) -> v1::DeployCheckReply;
    control(v1::AppControlRequest) -> v1::AppControlReply;
    rewind(v1::AppRewindRequest) -> v1::AppRewindReply;
    repair(v1::AppRepairRequest) -> v1::AppRewindReply;
    control_schedule(v1::AppScheduleRequest) -> v1::AppScheduleReply;
    erase(v1::AppEraseRequest) -> v1::AppErasure;
    wait(v1::AppWaitRequest) -> v1::AppSession;
    ask(v1::AppSendRequest) -> v1::Payload;
    query(v1::AppQueryRequest) -> v1::AppQueryReply;
    watch(v1::AppGetRequest) -> Streaming<v1::AppSession>;
    outputs(v1::AppOutputsRequest) -> Streaming<v1::AppOutput>;
    stream(v1::AppStreamRequest) -> Streaming<v1::AppStreamEvent>;
    logs(v1::AppLogsRequest) -> Streaming<v1::AppLogLine>;
}

/// Rejects an oversized value as a node would. Far above the limit, the node's transport would end the call without naming the cause.
fn check_size(what: &str, value: Option<&v1::Payload>) -> Result<(), ClientError> {
    payload(value.cloned()).check(what).map_err(|refusal| {
        let error = RequestError::from(refusal);
        ClientError::Refused { code: error.code(), reason: error.reason().to_owned(), message: error.to_string() }
    })
}

impl Client {
    /// Registers a revision, unless the latest one has the same content.
    pub async fn deploy(&self, request: v1::DeployRequest) -> Result<v1::DeployReply, ClientError> {
        // Allow one extra second per MiB of code.
        let extra = Duration::from_secs((request.bundle.len() >> 20) as u64);
        let patient = self.clone().with_timeout(self.timeout.saturating_add(extra));
        patient
            .call_node(Some(new_request_id()), false, DEPLOY_ATTEMPT_TIMEOUT + extra, request, |channel, request| {
                let mut service = self.applications(channel);
                async move { service.deploy(request).await }
            })
            .await
    }

    /// Replays the app's unfinished sessions against a revision, without deploying it.
    pub async fn check_deploy(&self, revision: v1::DeployRequest) -> Result<v1::DeployCheckReply, ClientError> {
        Ok(self.persist(v1::DeployCheckRequest { revision: Some(revision) }).await?.1)
    }

    /// Prepares a worker to attach as a candidate. Nothing is stored.
    pub async fn register_candidate(
        &self,
        request: v1::CandidateRequest,
    ) -> Result<v1::RegisterCandidateReply, ClientError> {
        self.call_apps_within(DEPLOY_ATTEMPT_TIMEOUT, None, request, rpc!(register_candidate)).await
    }

    /// Replays the app's unfinished sessions in an attached candidate and in the workers of the other services.
    pub async fn check_candidate(&self, request: v1::CandidateRequest) -> Result<v1::DeployCheckReply, ClientError> {
        Ok(self.persist(request).await?.1)
    }

    pub async fn control_schedule(
        &self,
        mut request: v1::AppScheduleRequest,
    ) -> Result<v1::AppScheduleReply, ClientError> {
        fill(&mut request.request_id);
        Ok(self.persist(request).await?.1)
    }

    pub async fn set_schedule(&self, mut request: v1::SetScheduleRequest) -> Result<v1::SetScheduleReply, ClientError> {
        fill(&mut request.request_id);
        self.call_apps(Some(new_request_id()), request, rpc!(set_schedule)).await
    }

    /// One page of schedules.
    pub async fn list_schedules(
        &self,
        request: v1::ListSchedulesRequest,
    ) -> Result<v1::ListSchedulesReply, ClientError> {
        self.call_apps(None, request, rpc!(list_schedules)).await
    }

    pub async fn list_apps(&self) -> Result<Vec<v1::AppInfo>, ClientError> {
        Ok(self.call_apps(None, v1::ListAppsRequest {}, rpc!(list_apps)).await?.apps)
    }

    /// The schemas of an app's latest revision as JSON, or nothing.
    pub async fn app_schemas(&self, app: &str) -> Result<String, ClientError> {
        let request = v1::AppInterfaceRequest { app: app.to_owned(), with_environment: false };
        Ok(self.call_apps(None, request, rpc!(interface)).await?.schemas)
    }

    /// The variables of an app's last deployment. Empty for a caller that may not deploy it.
    pub async fn app_environment(&self, app: &str) -> Result<Vec<(String, String)>, ClientError> {
        let request = v1::AppInterfaceRequest { app: app.to_owned(), with_environment: true };
        Ok(self.call_apps(None, request, rpc!(interface)).await?.environment.into_iter().collect())
    }

    /// The recovery table of a revision; of the latest if `revision` is 0.
    pub async fn recovery_table(&self, app: &str, revision: u64) -> Result<v1::AppRecoveryTable, ClientError> {
        self.call_apps(None, v1::AppRecoveryTableRequest { app: app.to_owned(), revision }, rpc!(recovery_table)).await
    }

    /// Starts a canary, finishes a release, or rolls back.
    pub async fn release(&self, request: v1::ReleaseRequest) -> Result<(), ClientError> {
        self.call_apps(None, request, rpc!(release)).await.map(drop)
    }

    /// Overrides the declared values of a limit of steps, or removes the override.
    pub async fn set_limit(&self, request: v1::SetLimitRequest) -> Result<(), ClientError> {
        self.call_apps(None, request, rpc!(set_limit)).await.map(drop)
    }

    /// All overrides of an app's limits.
    pub async fn limit_overrides(&self, app: &str) -> Result<Vec<v1::LimitOverride>, ClientError> {
        let mut request = v1::ListLimitOverridesRequest { app: app.to_owned(), page_token: String::new() };
        let mut overrides = Vec::new();
        loop {
            let page = self.call_apps(None, request.clone(), rpc!(list_limit_overrides)).await?;
            overrides.extend(page.overrides);
            if page.next_page_token.is_empty() {
                return Ok(overrides);
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Stops an app's schedules and rejects new sessions. Its running sessions continue.
    pub async fn delete_app(&self, app: &str) -> Result<(), ClientError> {
        let (id, request) = (Some(new_request_id()), v1::DeleteAppRequest { app: app.to_owned() });
        self.call_apps(id, request, rpc!(delete_app)).await.map(drop)
    }

    /// Starts a session. `created` is false if one with this id existed, which an earlier attempt of this call may have started.
    pub async fn start_app_session(&self, mut request: v1::AppStartRequest) -> Result<v1::AppStartReply, ClientError> {
        check_size("the input", request.input.as_ref())?;
        check_size("the signal", request.signal_payload.as_ref())?;
        let (id, limit) = (Some(fill(&mut request.request_id)), upload_time(request.input.as_ref()));
        self.upload(limit, id, request, rpc!(start)).await
    }

    pub async fn get_app_session(&self, id: &str) -> Result<v1::AppSession, ClientError> {
        let request = v1::AppGetRequest { id: id.to_owned() };
        self.call_apps_within(TRANSFER_TIMEOUT, None, request, rpc!(get)).await
    }

    /// The messages that the session's external roles may send now.
    pub async fn allowed_app_messages(&self, id: &str) -> Result<Vec<v1::AppAllowedMessage>, ClientError> {
        let request = v1::AppGetRequest { id: id.to_owned() };
        Ok(self.call_apps_within(TRANSFER_TIMEOUT, None, request, rpc!(allowed)).await?.messages)
    }

    pub async fn app_session_timeline(&self, id: &str) -> Result<v1::AppTimeline, ClientError> {
        let request = v1::AppGetRequest { id: id.to_owned() };
        self.call_apps_within(TRANSFER_TIMEOUT, None, request, rpc!(timeline)).await
    }

    /// A copy of an unfinished session's durable progress.
    pub async fn snapshot_app_session(&self, id: &str) -> Result<v1::AppSnapshot, ClientError> {
        let request = v1::AppGetRequest { id: id.to_owned() };
        self.call_apps_within(TRANSFER_TIMEOUT, None, request, rpc!(snapshot)).await
    }

    /// A copy of any session for trial replays.
    pub async fn export_app_session(&self, id: &str) -> Result<v1::AppSnapshot, ClientError> {
        let request = v1::AppGetRequest { id: id.to_owned() };
        self.call_apps_within(TRANSFER_TIMEOUT, None, request, rpc!(export)).await
    }

    /// Like [`Client::start_app_session`], from a snapshot.
    pub async fn restore_app_session(&self, request: v1::AppRestoreRequest) -> Result<bool, ClientError> {
        let extra = if request.state.len() > SMALL_VALUE_BYTES { TRANSFER_TIMEOUT } else { Duration::ZERO };
        Ok(self.upload(extra, Some(new_request_id()), request, rpc!(restore)).await?.created)
    }

    /// Returns one page, newest first.
    pub async fn list_app_sessions(&self, request: v1::AppListRequest) -> Result<v1::AppListReply, ClientError> {
        let mut page: v1::AppListReply =
            self.call_apps_within(TRANSFER_TIMEOUT, None, request.clone(), rpc!(list)).await?;
        // An older node ignores some limits of time.
        page.sessions.retain(|session| request.covers_times(session.started_ms, session.finished_ms));
        Ok(page)
    }

    /// Sends a message as an external role. Retries are deduplicated.
    pub async fn signal_app_session(
        &self,
        mut request: v1::AppSignalRequest,
    ) -> Result<v1::AppSignalReply, ClientError> {
        check_size("the signal", request.payload.as_ref())?;
        let (id, limit) = (Some(fill(&mut request.request_id)), upload_time(request.payload.as_ref()));
        self.upload(limit, id, request, rpc!(signal)).await
    }

    /// Sends a signal. Retries are deduplicated.
    pub async fn send_to_app_session(
        &self,
        mut request: v1::AppSendRequest,
    ) -> Result<v1::AppSignalReply, ClientError> {
        check_size("the signal", request.payload.as_ref())?;
        let (id, limit) = (Some(fill(&mut request.request_id)), upload_time(request.payload.as_ref()));
        self.upload(limit, id, request, rpc!(send)).await
    }

    /// Sends a request and waits for the reply. Retries are deduplicated.
    pub async fn ask_app_session(&self, mut request: v1::AppSendRequest) -> Result<v1::Payload, ClientError> {
        check_size("the request", request.payload.as_ref())?;
        if request.idempotency_key.is_empty() {
            request.idempotency_key = format!("{:?}", new_request_id());
        }
        Ok(self.persist(request).await?.1)
    }

    pub async fn query_app_session(&self, request: v1::AppQueryRequest) -> Result<v1::AppQueryReply, ClientError> {
        Ok(self.persist(request).await?.1)
    }

    pub async fn inspect_app_callback(&self, id: &str, token: &str) -> Result<v1::AppCallbackInfo, ClientError> {
        let request = v1::AppCallbackInfoRequest { id: id.to_owned(), token: token.to_owned() };
        self.call_apps(None, request, rpc!(inspect_callback)).await
    }

    pub async fn use_app_callback(
        &self,
        mut request: v1::AppCallbackRequest,
    ) -> Result<v1::AppSignalReply, ClientError> {
        check_size("the signal", request.payload.as_ref())?;
        let (id, limit) = (Some(fill(&mut request.request_id)), upload_time(request.payload.as_ref()));
        self.upload(limit, id, request, rpc!(callback)).await
    }

    pub async fn control_app_session(
        &self,
        mut request: v1::AppControlRequest,
    ) -> Result<v1::AppControlReply, ClientError> {
        let id = Some(fill(&mut request.request_id));
        // An upgrade replays the session first, which may have to wait for dependencies to be installed.
        if request.accept_changes || (request.action() == v1::AppAction::Upgrade && !request.force) {
            return Ok(self.persist(request).await?.1);
        }
        self.call_apps(id, request, rpc!(control)).await
    }

    /// Rewinds or forks a session. Retries are deduplicated.
    pub async fn rewind_app_session(
        &self,
        mut request: v1::AppRewindRequest,
    ) -> Result<v1::AppRewindReply, ClientError> {
        let id = Some(fill(&mut request.request_id));
        if (request.upgrade || request.result.is_some()) && !request.force && request.fork_as.is_empty() {
            return Ok(self.persist(request).await?.1);
        }
        // The leader also waits for the session's agent.
        self.call_apps_within(2 * ATTEMPT_TIMEOUT, id, request, rpc!(rewind)).await
    }

    /// Repairs a session. Retries are deduplicated.
    pub async fn repair_app_session(
        &self,
        mut request: v1::AppRepairRequest,
    ) -> Result<v1::AppRewindReply, ClientError> {
        fill(&mut request.options.get_or_insert_default().request_id);
        Ok(self.persist(request).await?.1)
    }

    /// Marks orphaned steps as handled. Retries are deduplicated.
    pub async fn resolve_app_steps(
        &self,
        mut request: v1::AppResolveRequest,
    ) -> Result<v1::AppResolveReply, ClientError> {
        let id = Some(fill(&mut request.request_id));
        self.call_apps(id, request, rpc!(resolve)).await
    }

    /// Erases sessions, and returns the receipt. After a retry, that is complete only if the request continues a dry run's.
    pub async fn erase(&self, request: v1::AppEraseRequest) -> Result<v1::AppErasure, ClientError> {
        Ok(self.persist(request).await?.1)
    }

    /// Returns the session when it has finished.
    pub async fn wait_app_session(&self, request: v1::AppWaitRequest) -> Result<v1::AppSession, ClientError> {
        Ok(self.persist(request).await?.1)
    }

    /// Streams the session without its input and result: once immediately, then whenever its status, questions or recoveries change.
    pub async fn watch_app_session(&self, id: &str) -> Result<Feed<v1::AppSession>, ClientError> {
        self.feed(v1::AppGetRequest { id: id.to_owned() }, |_, _| {}).await
    }

    /// The exactly-once outputs of one role.
    pub async fn app_outputs(&self, request: v1::AppOutputsRequest) -> Result<Feed<v1::AppOutput>, ClientError> {
        self.feed(request, |request, output: &v1::AppOutput| request.after = output.number).await
    }

    /// Streams a session's provisional values. Events that a previous leader had buffered are lost when the leader changes.
    pub async fn app_stream(&self, request: v1::AppStreamRequest) -> Result<Feed<v1::AppStreamEvent>, ClientError> {
        self.feed(request, |request, event: &v1::AppStreamEvent| request.after = event.cursor).await
    }

    pub async fn app_logs(&self, request: v1::AppLogsRequest) -> Result<Feed<v1::AppLogLine>, ClientError> {
        self.feed(request, |request, line: &v1::AppLogLine| request.after = line.number).await
    }

    fn applications(&self, channel: Channel) -> Service {
        ApplicationsClient::with_interceptor(Proxied(channel), self.dialer.credential.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }

    async fn call_apps<Q, R, F, A>(&self, id: Option<RequestId>, request: Q, attempt: F) -> Result<R, ClientError>
    where
        Q: Clone,
        F: Fn(Service, Request<Q>) -> A,
        A: Future<Output = Result<Response<R>, Status>>,
    {
        self.call_apps_within(ATTEMPT_TIMEOUT, id, request, attempt).await
    }

    /// Adds `extra` to the timeouts of the call and of each attempt.
    async fn upload<Q, R, F, A>(
        &self,
        extra: Duration,
        id: Option<RequestId>,
        request: Q,
        attempt: F,
    ) -> Result<R, ClientError>
    where
        Q: Clone,
        F: Fn(Service, Request<Q>) -> A,
        A: Future<Output = Result<Response<R>, Status>>,
    {
        let patient = self.clone().with_timeout(self.timeout.saturating_add(extra));
        patient.call_apps_within(ATTEMPT_TIMEOUT + extra, id, request, attempt).await
    }

    async fn call_apps_within<Q, R, F, A>(
        &self,
        attempt_timeout: Duration,
        id: Option<RequestId>,
        request: Q,
        attempt: F,
    ) -> Result<R, ClientError>
    where
        Q: Clone,
        F: Fn(Service, Request<Q>) -> A,
        A: Future<Output = Result<Response<R>, Status>>,
    {
        let attempt = move |channel, request| attempt(self.applications(channel), request);
        self.call_node(id, false, attempt_timeout, request, attempt).await
    }

    /// Retries until a leader replies. The connection's keep-alive detects a leader that hangs.
    async fn persist<Q: LongCall>(&self, request: Q) -> Result<(Node, Q::Reply), ClientError> {
        let (mut deadline, mut backoff) = (Instant::now() + self.timeout, retry::backoff());
        loop {
            let node = self
                .leader_node(deadline)
                .await
                .map_err(|failure| self.search_error(None, SideEffect::None, failure))?;
            let wire = node.request(request.clone());
            let sent = Instant::now();
            let status = match Q::send(self.applications(node.channel.clone()), wire).await {
                Ok(reply) => return Ok((node, reply.into_inner())),
                Err(status) => status,
            };
            // The time that a leader held the call does not count against the timeout.
            if sent.elapsed() >= ATTEMPT_TIMEOUT {
                deadline = Instant::now() + self.timeout;
            }
            let delay = self.handle_failure(&node, &status, &mut SideEffect::None, &mut backoff).await?;
            if Instant::now() + delay >= deadline {
                return Err(self.no_leader(format!("{}: {}", node.endpoint, status.message())));
            }
            sleep(delay).await;
        }
    }

    /// Opens the stream eagerly, so that a rejection fails this call and not the first item. `advance` updates the request to resume after
    /// an item.
    async fn feed<Q, T>(&self, request: Q, advance: fn(&mut Q, &T)) -> Result<Feed<T>, ClientError>
    where
        Q: LongCall<Reply = Streaming<T>>,
        T: Send + 'static,
    {
        let (node, items) = self.persist(request.clone()).await?;
        let reader = Reader { client: self.clone(), request, advance, node, items };
        Ok(stream::try_unfold(reader, Reader::read).boxed())
    }
}

/// The extra timeout for a large value: one second per MiB, plus time for a busy cluster to replicate it or to retry its blob store.
fn upload_time(value: Option<&v1::Payload>) -> Duration {
    let bytes = value.map(|value| value.data.len()).filter(|bytes| *bytes > SMALL_VALUE_BYTES);
    bytes.map_or(Duration::ZERO, |bytes| Duration::from_secs(15 + (bytes >> 20) as u64))
}

struct Reader<Q, T> {
    client: Client,
    /// The request that resumes the stream after the last item read.
    request: Q,
    advance: fn(&mut Q, &T),
    node: Node,
    items: Streaming<T>,
}

impl<Q: LongCall<Reply = Streaming<T>>, T: Send + 'static> Reader<Q, T> {
    async fn read(mut self) -> Result<Option<(T, Self)>, ClientError> {
        let mut backoff = retry::backoff();
        loop {
            let status = match self.items.message().await {
                Ok(None) => return Ok(None),
                Ok(Some(item)) => {
                    (self.advance)(&mut self.request, &item);
                    return Ok(Some((item, self)));
                }
                Err(status) => status,
            };
            let delay = self.client.handle_failure(&self.node, &status, &mut SideEffect::None, &mut backoff).await?;
            sleep(delay).await;
            (self.node, self.items) = self.client.persist(self.request.clone()).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_value_extends_the_timeout_even_if_it_fits_the_log() {
        let time = |bytes: usize| upload_time(Some(&v1::Payload { data: vec![0; bytes].into(), ..Default::default() }));
        assert_eq!(time(1_000), Duration::ZERO);
        assert_eq!(time(3 << 20), Duration::from_secs(18));
    }
}
