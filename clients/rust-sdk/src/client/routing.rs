//! Chooses the node and the connection for each attempt of a client's gRPC call, and decides whether to retry.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Extensions, Request, Response, Status};
use tonic_types::StatusExt;

use super::proxies::Proxied;
use super::settings::{Settings, endpoint};
use super::v1::applications_client::ApplicationsClient;
use crate::error::{Error, ErrorKind, summary};
use crate::grants::running::without_place;
use crate::payload::VALUE_BYTES;

/// Each wait holds a stream. tonic does not reveal the limit of a proxy, for which RFC 9113 recommends at least this.
const CALLS_PER_CHANNEL: usize = 100;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A session with its input and its result.
const MESSAGE_BYTES: usize = 2 * VALUE_BYTES + (16 << 20);

pub(crate) type Api = ApplicationsClient<Proxied>;

/// The connections of one client.
pub(crate) struct Router {
    pub(crate) settings: Settings,
    routes: Mutex<Routes>,
}

#[derive(Default)]
struct Routes {
    /// The address that calls use.
    current: String,
    /// The index of the configured address that was tried last.
    rotation: usize,
    /// By address. Each call holds a reference to its channel.
    channels: HashMap<String, Vec<Arc<Channel>>>,
}

impl Router {
    pub(super) fn new(settings: Settings) -> Self {
        Router { routes: Mutex::new(Routes { current: settings.addresses[0].clone(), ..Routes::default() }), settings }
    }

    fn routes(&self) -> MutexGuard<'_, Routes> {
        self.routes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn channel(&self) -> Result<(String, Arc<Channel>), Error> {
        let mut routes = self.routes();
        let address = routes.current.clone();
        let channels = routes.channels.entry(address.clone()).or_default();
        if let Some(channel) = channels.iter().find(|channel| Arc::strong_count(channel) <= CALLS_PER_CHANNEL) {
            return Ok((address, Arc::clone(channel)));
        }
        let channel = Arc::new(self.connect(endpoint(&address)?));
        channels.push(Arc::clone(&channel));
        Ok((address, channel))
    }

    fn connect(&self, endpoint: Endpoint) -> Channel {
        // Pings end a wait on a node that has frozen or lost its network.
        let endpoint = endpoint.http2_keep_alive_interval(ATTEMPT_TIMEOUT).keep_alive_timeout(ATTEMPT_TIMEOUT);
        let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT);
        match &self.settings.tls {
            Some(tls) => tls.connect(&endpoint),
            None => endpoint.connect_lazy(),
        }
    }

    /// Makes later calls use another connection, which a load balancer may give to another node. Running calls keep theirs.
    fn retire(&self, address: &str, failed: &Weak<Channel>) {
        if let Some(channels) = self.routes().channels.get_mut(address) {
            channels.retain(|channel| Arc::as_ptr(channel) != failed.as_ptr());
        }
    }

    /// Moves away from a node that failed a call, unless another call has done so.
    fn leave(&self, address: &str, leader: Option<String>) {
        let mut routes = self.routes();
        if routes.current != address {
            return;
        }
        routes.current = leader.filter(|leader| leader != address && endpoint(leader).is_ok()).unwrap_or_else(|| {
            routes.rotation = (routes.rotation + 1) % self.settings.addresses.len();
            self.settings.addresses[routes.rotation].clone()
        });
    }

    /// Skips the relay for later calls. An address that is not configured may be unreachable from here, so it is ignored.
    fn prefer_leader<R>(&self, response: &Response<R>) {
        let Some(leader) = response.metadata().get("rekindle-leader") else { return };
        if let Some(address) = self.settings.addresses.iter().find(|address| leader == address.as_str()) {
            self.routes().current.clone_from(address);
        }
    }
}

/// The attempts of one call. It fails when the cluster has been unreachable for the client's timeout.
pub(crate) struct Attempts {
    router: Arc<Router>,
    /// The call waits for a session, so an attempt has no time limit.
    waits: bool,
    /// Since when no attempt has succeeded.
    failing_since: Option<Instant>,
    failures: u32,
    /// The start, address and channel of the current attempt.
    current: Option<(Instant, String, Arc<Channel>)>,
}

impl Attempts {
    pub(crate) fn new(router: &Arc<Router>) -> Self {
        Attempts { router: Arc::clone(router), waits: false, failing_since: None, failures: 0, current: None }
    }

    pub(super) fn waiting(router: &Arc<Router>) -> Self {
        Attempts { waits: true, ..Self::new(router) }
    }

    pub(crate) async fn call<Q: Clone, R, Fut>(
        mut self,
        request: &Q,
        rpc: fn(Api, Request<Q>) -> Fut,
    ) -> Result<R, Error>
    where
        Fut: Future<Output = Result<Response<R>, Status>>,
    {
        self.persist(request, rpc).await
    }

    /// Attempts the call until it succeeds or fails permanently.
    pub(super) async fn persist<Q: Clone, R, Fut>(
        &mut self,
        request: &Q,
        rpc: fn(Api, Request<Q>) -> Fut,
    ) -> Result<R, Error>
    where
        Fut: Future<Output = Result<Response<R>, Status>>,
    {
        loop {
            let (address, channel) = self.router.channel()?;
            let api = Api::new(Proxied(Channel::clone(&channel))).max_decoding_message_size(MESSAGE_BYTES);
            self.current = Some((Instant::now(), address, channel));
            let metadata = self.router.settings.metadata.clone();
            let attempt = rpc(api, Request::from_parts(metadata, Extensions::new(), request.clone()));
            let outcome = if self.waits {
                Ok(without_place(Box::pin(attempt)).await)
            } else {
                timeout(self.remaining().min(ATTEMPT_TIMEOUT), attempt).await
            };
            let status = match outcome {
                Ok(Ok(response)) => {
                    self.router.prefer_leader(&response);
                    return Ok(response.into_inner());
                }
                Ok(Err(status)) => status,
                Err(_) => Status::deadline_exceeded("the node did not answer in time"),
            };
            self.failed(&status).await?;
        }
    }

    /// Notes that the cluster was reachable just now.
    pub(super) fn progressed(&mut self) {
        (self.failures, self.failing_since) = (0, None);
        if let Some((started, ..)) = &mut self.current {
            *started = Instant::now();
        }
    }

    /// Waits until the next attempt may start, or returns the error for the caller.
    pub(super) async fn failed(&mut self, status: &Status) -> Result<(), Error> {
        let (error, leader) = rejection(status);
        let throttled = matches!(error.kind(), ErrorKind::Overloaded | ErrorKind::RateLimited | ErrorKind::DiskFull);
        if !throttled && !matches!(error.code(), "NOT_LEADER" | "OUTCOME_UNKNOWN" | "UNAVAILABLE") {
            return Err(error);
        }
        let current =
            self.current.take().map(|(started, address, channel)| (started, address, Arc::downgrade(&channel)));
        let Some((mut started, address, channel)) = current else { return Err(error) };
        // Only a wait that has reached a node outlasts the time to connect.
        if self.waits && started.elapsed() > CONNECT_TIMEOUT * 2 {
            self.progressed();
        }
        if self.waits {
            started = Instant::now();
        }
        self.failing_since.get_or_insert(started);
        if !throttled {
            self.router.leave(&address, leader);
        }
        self.failures += 1;
        let backoff =
            Duration::from_millis((5 << self.failures.min(10)).min(500)).mul_f64(rand::random_range(0.5..1.0));
        sleep(backoff.max(error.retry_after().unwrap_or_default()).min(self.remaining())).await;
        // This follows the backoff, so that many failing calls do not open a connection each.
        if !throttled {
            self.router.retire(&address, &channel);
        }
        let Settings { addresses, timeout, .. } = &self.router.settings;
        // The timeout could cut a late attempt short, and so hide this refusal.
        let margin = if throttled && !self.waits { (*timeout / 4).min(Duration::from_secs(1)) } else { Duration::ZERO };
        if self.remaining() > margin {
            return Ok(());
        }
        let hint = "check REKINDLE_ENDPOINTS, the TLS settings, and that the cluster is running";
        let text = format!("no leader answered at {} within {timeout:?}: {error}\nhint: {hint}", addresses.join(", "));
        Err(if throttled { error } else { Error::new(ErrorKind::Unavailable, text) })
    }

    fn remaining(&self) -> Duration {
        self.router.settings.timeout.saturating_sub(self.failing_since.map_or(Duration::ZERO, |since| since.elapsed()))
    }
}

/// The error of a failed attempt, and the leader's address if the node knows it.
fn rejection(status: &Status) -> (Error, Option<String>) {
    if let Some(mut info) = status.get_details_error_info() {
        let retry_after = status.get_details_retry_info().and_then(|retry| retry.retry_delay);
        return (Error::coded(&info.reason, status.message(), retry_after), info.metadata.remove("leader_endpoint"));
    }
    // A failure without a reason comes from the transport or a proxy.
    let kind = match status.code() {
        Code::Unauthenticated => ErrorKind::Unauthenticated,
        Code::PermissionDenied => ErrorKind::Forbidden,
        Code::InvalidArgument => ErrorKind::Invalid,
        Code::ResourceExhausted | Code::OutOfRange => ErrorKind::Limit,
        Code::Unavailable
        | Code::DeadlineExceeded
        | Code::Cancelled
        | Code::Aborted
        | Code::Unknown
        | Code::Internal => ErrorKind::Unavailable,
        _ => ErrorKind::Other,
    };
    (Error::new(kind, std::error::Error::source(status).map_or_else(|| status.message().to_owned(), summary)), None)
}

#[cfg(test)]
mod tests {
    use tonic::metadata::MetadataMap;
    use tonic_types::ErrorDetails;

    use super::*;

    #[tokio::test]
    async fn a_refusal_just_before_the_timeout_is_not_hidden_by_a_further_attempt() {
        let (address, timeout) = ("127.0.0.1:1".to_owned(), Duration::from_secs(8));
        let router = Arc::new(Router::new(Settings {
            addresses: vec![address],
            timeout,
            metadata: MetadataMap::new(),
            tls: None,
        }));
        let (address, channel) = router.channel().expect("it connects lazily");
        let started = Instant::now() - Duration::from_secs(7);
        let mut attempts = Attempts { current: Some((started, address, channel)), ..Attempts::new(&router) };
        let details = ErrorDetails::with_error_info("DISK_FULL", "rekindle", HashMap::new());
        let refusal = attempts.failed(&Status::with_error_details(Code::ResourceExhausted, "full", details)).await;
        assert_eq!(refusal.expect_err("no time is left").code(), "DISK_FULL");
    }
}
