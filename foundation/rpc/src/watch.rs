//! Session watches that survive node failures.
//!
//! Invariant: each event is delivered exactly once and in order, whichever node it comes from.

use std::collections::VecDeque;
use std::time::Duration;

use futures::{Stream, stream};
use rekindle_net::backoff::Backoff;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::{Code, Response, Status, Streaming};

use super::dial::{ClusterStub, Dial};
use super::{ATTEMPT_TIMEOUT, Client, ClientError, Node, SideEffect, retry};
use rekindle_proto::status::COMPACTED;
use rekindle_proto::v1;
use rekindle_proto::v1::session_event::Kind;

/// How often a watch refreshes the cluster's members.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// The request of a watch, which covers all events that it has not received yet.
pub(crate) trait WatchRequest: Clone + Send + Sync {
    type Item: Send;
    /// Whether a node always sends an initial message when the watch opens. That message does not show that the node is healthy.
    const SENDS_INITIAL_MESSAGE: bool;

    fn open(self, node: ClusterStub) -> impl Future<Output = Result<Response<Streaming<Self::Item>>, Status>> + Send;

    /// Advances the request past `item`. Returns `false` if the item is a duplicate.
    fn pass(&mut self, item: &Self::Item) -> Result<bool, ClientError>;

    fn is_last(item: &Self::Item) -> bool;
}

impl WatchRequest for v1::WatchSessionRequest {
    type Item = v1::SessionEvent;
    const SENDS_INITIAL_MESSAGE: bool = false;

    async fn open(self, mut node: ClusterStub) -> Result<Response<Streaming<Self::Item>>, Status> {
        node.watch_session(self).await
    }

    fn pass(&mut self, event: &Self::Item) -> Result<bool, ClientError> {
        let is_news = event.number >= self.from;
        if is_news {
            // Pin the generation, so that a reconnect cannot switch to a later session with the same name.
            (self.from, self.generation) = (event.number + 1, event.generation);
        }
        Ok(is_news)
    }

    fn is_last(event: &Self::Item) -> bool {
        matches!(event.kind, Some(Kind::Ended(_)))
    }
}

impl WatchRequest for v1::WatchSessionsRequest {
    type Item = v1::Changes;
    const SENDS_INITIAL_MESSAGE: bool = true;

    async fn open(self, mut node: ClusterStub) -> Result<Response<Streaming<Self::Item>>, Status> {
        node.watch_sessions(self).await
    }

    fn pass(&mut self, changes: &Self::Item) -> Result<bool, ClientError> {
        let revision = changes.revision;
        if changes.compacted {
            let after = self.after.unwrap_or_default();
            let message = format!(
                "the events after revision {after} were deleted up to revision {revision}\n\
                 hint: --after {revision} resumes with the remaining events; `rekindle session list` shows the \
                 current status"
            );
            return Err(ClientError::Refused { code: Code::OutOfRange, reason: COMPACTED.to_owned(), message });
        }
        self.after = Some(revision);
        Ok(true)
    }

    fn is_last(_: &Self::Item) -> bool {
        false
    }
}

struct Watch<S: WatchRequest> {
    client: Client,
    subject: S,
    open: Option<(Node, Streaming<S::Item>)>,
    backoff: Backoff,
    /// The start of the current run of failures.
    failing: Option<Instant>,
    /// The nodes that have failed during that run, which are skipped when reconnecting.
    failed: VecDeque<String>,
    refresh_at: Instant,
    over: bool,
}

pub(crate) fn follow<S: WatchRequest>(
    client: Client,
    subject: S,
) -> impl Stream<Item = Result<S::Item, ClientError>> + Send {
    let watch = Watch {
        client,
        subject,
        open: None,
        backoff: retry::backoff(),
        failing: None,
        failed: VecDeque::new(),
        refresh_at: Instant::now() + REFRESH_INTERVAL,
        over: false,
    };
    stream::unfold(watch, |mut watch| async move {
        if watch.over {
            return None;
        }
        let event = watch.next().await;
        watch.over = event.as_ref().map_or(true, S::is_last);
        Some((event, watch))
    })
}

impl<S: WatchRequest> Watch<S> {
    async fn next(&mut self) -> Result<S::Item, ClientError> {
        loop {
            let is_greeting = S::SENDS_INITIAL_MESSAGE && self.open.is_none();
            let (node, mut events) = match self.open.take() {
                Some(open) => open,
                None => self.reopen().await?,
            };
            match self.receive(&node, &mut events).await {
                Ok(Some(event)) => {
                    self.open = Some((node, events));
                    if !is_greeting {
                        self.failing = None;
                        self.failed.clear();
                        self.backoff.reset();
                    }
                    if self.subject.pass(&event)? {
                        return Ok(event);
                    }
                }
                Ok(None) => self.after(&node, &Status::unavailable("the watch ended early")).await?,
                Err(status) => self.after(&node, &status).await?,
            }
        }
    }

    /// Receives the next item, and meanwhile refreshes the member list, because the serving node may be the only seed still alive.
    async fn receive(&mut self, node: &Node, events: &mut Streaming<S::Item>) -> Result<Option<S::Item>, Status> {
        let (client, due) = (&self.client, &mut self.refresh_at);
        let refreshing = async {
            loop {
                sleep_until(*due).await;
                *due = Instant::now() + REFRESH_INTERVAL;
                client.spawn_refresh(node);
            }
        };
        tokio::select! {
            biased;
            never = refreshing => never,
            event = events.message() => event,
        }
    }

    async fn reopen(&mut self) -> Result<(Node, Streaming<S::Item>), ClientError> {
        loop {
            let node = self.pick().await?;
            let cluster = self.client.dialer.cluster(node.channel.clone());
            match timeout(ATTEMPT_TIMEOUT, self.subject.clone().open(cluster)).await {
                Ok(Ok(events)) => return Ok((node, events.into_inner())),
                Ok(Err(status)) => self.after(&node, &status).await?,
                Err(_) => self.after(&node, &Status::deadline_exceeded("no answer in time")).await?,
            }
        }
    }

    /// Picks the node to watch: the leader at first, and after a failure any other node, since every node can serve a watch.
    async fn pick(&mut self) -> Result<Node, ClientError> {
        if let Some(node) = self.client.known().filter(|node| !self.failed.contains(&node.endpoint)) {
            return Ok(node);
        }
        if self.failing.is_none() {
            let deadline = Instant::now() + self.client.timeout;
            return self
                .client
                .leader_node(deadline)
                .await
                .map_err(|failure| self.client.search_error(None, SideEffect::None, failure));
        }
        for endpoint in self.client.candidates().iter().filter(|endpoint| !self.failed.contains(*endpoint)) {
            if let Ok(channel) = self.client.dialer.connect(endpoint, super::CONNECT_TIMEOUT).await {
                return Ok(Node::new(endpoint.clone(), channel));
            }
        }
        self.failed.clear();
        let deadline = self.deadline();
        self.client
            .leader_node(deadline)
            .await
            .map_err(|failure| self.client.search_error(None, SideEffect::None, failure))
    }

    fn deadline(&mut self) -> Instant {
        *self.failing.get_or_insert_with(Instant::now) + self.client.timeout
    }

    /// Handles a failed attempt: returns the final error, or waits before the next attempt.
    async fn after(&mut self, node: &Node, status: &Status) -> Result<(), ClientError> {
        let mut side_effect = SideEffect::None;
        let wait = self.client.handle_failure(node, status, &mut side_effect, &mut self.backoff).await?;
        let redirected = wait == Duration::ZERO;
        if !redirected {
            self.failed.push_back(node.endpoint.clone());
        }
        if Instant::now() + wait >= self.deadline() {
            return Err(self.client.no_leader(format!("{}: {}", node.endpoint, status.message())));
        }
        tokio::time::sleep(wait).await;
        Ok(())
    }
}
