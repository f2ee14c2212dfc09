//! Defines `Client`, which connects to a cluster over gRPC, starts and lists sessions, and returns the handles that control them.
//!
//! Every call follows the leader and retries until the client's timeout, so a failover is invisible. Waiting is by push.

pub(crate) mod durations;
mod erasure;
mod feeds;
mod handle;
mod limits;
mod models;
mod proxies;
mod rollback;
pub(crate) mod routing;
mod schedules;
pub(crate) mod settings;
mod signals;
pub(crate) mod tls;
pub(crate) mod v1;

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::{StreamExt, TryStreamExt, stream};

pub use self::erasure::{Erase, Erasure};
pub use self::feeds::Items;
pub use self::handle::Handle;
pub use self::models::{LogLine, Question, Recovery, SessionInfo, Status, StepInfo, StreamEvent};
pub use self::rollback::{AffectedStep, Cut, Repair, Rewind, Rollback};
use self::routing::{Attempts, Router};
pub use self::schedules::{ScheduleInfo, Schedules};
pub use self::settings::ClientBuilder;
use crate::error::Error;
use crate::payload::{Encode, VALUE_BYTES, milliseconds};
use crate::uuid::uuid;

/// A client of a cluster. Clones share the connections, which are opened on first use.
#[derive(Clone)]
pub struct Client {
    pub(crate) router: Arc<Router>,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}

/// The options of [`Client::start_with`].
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct StartOptions(pub(crate) v1::AppStartRequest);

impl StartOptions {
    /// The session's id: 1 to 256 bytes. An id never runs twice while the session is kept. Default: a random UUID.
    pub fn id(mut self, id: &str) -> Self {
        id.clone_into(&mut self.0.id);
        self
    }

    /// Cancels the session if it has not finished in this time, counted from the end of the delay.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.0.timeout_ms = milliseconds(timeout).max(1);
        self
    }

    /// Makes the session part of a trace, given the values of the W3C headers. A malformed `traceparent` is ignored.
    pub fn trace_context(mut self, traceparent: &str, tracestate: &str) -> Self {
        (self.0.traceparent, self.0.tracestate) = (traceparent.to_owned(), tracestate.to_owned());
        self
    }

    /// Starts the session later.
    pub fn delay(mut self, delay: Duration) -> Self {
        self.0.delay_ms = milliseconds(delay);
        self
    }

    /// Sends a signal to the new session, or to the unfinished one that has the id.
    ///
    /// # Errors
    /// [`ErrorKind::Payload`](crate::ErrorKind::Payload) if the value cannot be encoded.
    pub fn signal<T: Encode + ?Sized>(mut self, name: &str, value: &T) -> Result<Self, Error> {
        (self.0.signal, self.0.signal_payload) = (name.to_owned(), Some(value.encode()?.into()));
        Ok(self)
    }

    /// Deletes a finished session that has the id, and starts a new one.
    pub fn reuse_finished(mut self) -> Self {
        self.0.reuse_finished = true;
        self
    }

    /// Accepts the session that has the id, whatever its input.
    pub fn reuse_existing(mut self) -> Self {
        self.0.reuse_existing = true;
        self
    }

    /// Sessions of one key and priority start in order, and keys take turns. Up to 256 bytes.
    pub fn key(mut self, key: &str) -> Self {
        key.clone_into(&mut self.0.key);
        self
    }

    /// Starts the session, and its children in this app, in this version. Default: the current one, or a canary by its share.
    pub fn version(self, version: impl Into<String>) -> Self {
        self.role_version("", version)
    }

    /// Like [`version`](Self::version), for the service that has this role.
    pub fn role_version(mut self, role: impl Into<String>, version: impl Into<String>) -> Self {
        self.0.versions.insert(role.into(), version.into());
        self
    }

    /// Among waiting sessions, a higher one comes first. Default: 0.
    pub fn priority(mut self, priority: i32) -> Self {
        self.0.priority = priority;
        self
    }

    /// The session waits until this time has passed without another debounced start with its key or id. Such a start replaces
    /// the input and options, and returns the waiting session.
    pub fn debounce(mut self, quiet: Duration) -> Self {
        self.0.debounce_ms = milliseconds(quiet);
        self
    }

    /// Sets the size of a family. Default: the app's own.
    pub fn size(mut self, family: &str, members: u32) -> Self {
        self.0.sizes.insert(family.to_owned(), members);
        self
    }

    /// Adds a label, by which [`Client::list`] can filter.
    pub fn label(mut self, name: &str, value: &str) -> Self {
        self.0.labels.insert(name.to_owned(), value.to_owned());
        self
    }
}

/// The conditions of [`Client::list`]. The default matches every session.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Filter(v1::AppListRequest);

impl Filter {
    /// Only sessions of this app.
    pub fn app(mut self, app: &str) -> Self {
        app.clone_into(&mut self.0.app);
        self
    }

    /// Only sessions with orphaned steps that are not resolved.
    pub fn orphaned(mut self) -> Self {
        self.0.orphaned = true;
        self
    }

    /// Only sessions with this status. Repeat it to allow several.
    pub fn status(mut self, status: Status) -> Self {
        self.0.status.push(status as i32);
        self
    }

    /// Only sessions that are not children of another.
    pub fn roots(mut self) -> Self {
        self.0.roots = true;
        self
    }

    /// Only sessions with this label, which a child may have inherited.
    pub fn label(mut self, name: &str, value: &str) -> Self {
        self.0.labels.insert(name.to_owned(), value.to_owned());
        self
    }

    /// Only sessions that started at or after this time.
    pub fn since(mut self, time: SystemTime) -> Self {
        self.0.since_ms = milliseconds(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default());
        self
    }

    /// Only sessions that started before this time.
    pub fn until(mut self, time: SystemTime) -> Self {
        self.0.until_ms = milliseconds(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()).max(1);
        self
    }

    /// Only sessions that ended at or after this time.
    pub fn ended_since(mut self, time: SystemTime) -> Self {
        self.0.ended_since_ms = milliseconds(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()).max(1);
        self
    }

    /// Only sessions that ended before this time.
    pub fn ended_until(mut self, time: SystemTime) -> Self {
        self.0.ended_until_ms = milliseconds(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()).max(1);
        self
    }

    /// How many sessions one request fetches: at most 1,000. Default: 100.
    pub fn page_size(mut self, sessions: u32) -> Self {
        self.0.limit = sessions;
        self
    }
}

impl ClientBuilder {
    /// Reads the files that the settings name. Does not contact the cluster.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) for a malformed setting or an unreadable file.
    pub fn build(self) -> Result<Client, Error> {
        Ok(Client { router: Arc::new(Router::new(self.resolve()?)) })
    }
}

impl Client {
    /// A client with the settings of the environment; see [`ClientBuilder`].
    pub fn from_env() -> Result<Self, Error> {
        Self::builder().build()
    }

    /// Settings that take precedence over the environment.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    /// Starts a session with a random id; `&()` for one without an input.
    pub async fn start<T: Encode + ?Sized>(&self, app: &str, input: &T) -> Result<Handle, Error> {
        self.start_with(app, input, StartOptions::default()).await
    }

    /// Starts a session, or returns the one that already has this id, running or finished.
    ///
    /// # Errors
    /// Among others, `UnknownApp`, `QueueFull`, and `SessionExists` if the id belongs to another app. `InputMismatch` if its session has
    /// another input: [`Error::session`] names it, and [`StartOptions::reuse_existing`] accepts it.
    pub async fn start_with<T: Encode + ?Sized>(
        &self,
        app: &str,
        input: &T,
        StartOptions(mut request): StartOptions,
    ) -> Result<Handle, Error> {
        request.input = Some(input.encode()?.within(VALUE_BYTES, "the input")?.into());
        app.clone_into(&mut request.app);
        request.request_id = handle::request_id();
        if request.id.is_empty() {
            request.id = uuid(rand::random());
        }
        let reply = Attempts::new(&self.router).call(&request, |mut api, it| async move { api.start(it).await }).await;
        let reply = reply.map_err(|error| error.of_start(&request.id))?;
        if !reply.debounced_id.is_empty() {
            return Ok(self.session(&reply.debounced_id));
        }
        Ok(Handle { created: reply.created, ..self.session(&request.id) })
    }

    /// Sets, lists, pauses and deletes schedules.
    pub fn schedules(&self) -> Schedules {
        Schedules { router: Arc::clone(&self.router) }
    }

    /// The handle of a session. Does not contact the cluster.
    pub fn session(&self, id: &str) -> Handle {
        Handle { router: Arc::clone(&self.router), id: id.to_owned(), created: false }
    }

    /// The sessions that match, newest first. Pages are fetched on demand.
    pub fn list(&self, Filter(request): Filter) -> Items<SessionInfo> {
        let router = Arc::clone(&self.router);
        let pages = stream::try_unfold(Some(request), move |request| {
            let attempts = Attempts::new(&router);
            async move {
                let Some(request) = request else { return Ok::<_, Error>(None) };
                let mut page = attempts.call(&request, |mut api, it| async move { api.list(it).await }).await?;
                // An older node ignores some limits of time.
                page.sessions.retain(|session| {
                    (request.until_ms == 0 || session.started_ms < request.until_ms)
                        && session.finished_ms >= request.ended_since_ms
                        && (request.ended_until_ms == 0 || (1..request.ended_until_ms).contains(&session.finished_ms))
                });
                let page_token = Some(page.next_page_token).filter(|token| !token.is_empty());
                let next = page_token.map(|page_token| v1::AppListRequest { page_token, ..request });
                Ok(Some((stream::iter(page.sessions).map(SessionInfo::try_from), next)))
            }
        });
        pages.try_flatten().boxed()
    }
}
