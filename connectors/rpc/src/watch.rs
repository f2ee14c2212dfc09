//! A watch of all sessions that survives node failures.
//!
//! Invariant: each event is delivered exactly once and in order, whichever node it comes from.

use std::collections::VecDeque;
use std::time::Duration;

use futures::{Stream, stream};
use rekindle_net::backoff::Backoff;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::{Code, Status, Streaming};

use super::dial::Dial;
use super::{ATTEMPT_TIMEOUT, Client, ClientError, Node, SideEffect, retry};
use rekindle_proto::status::COMPACTED;
use rekindle_proto::v1;

/// How often a watch refreshes the cluster's members.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Advances the request past these changes, so that it covers the events that the watch has not received yet.
fn pass(request: &mut v1::WatchSessionsRequest, changes: &v1::Changes) -> Result<(), ClientError> {
    let revision = changes.revision;
    if changes.compacted {
        let after = request.after.unwrap_or_default();
        let message = format!(
            "the events after revision {after} were deleted up to revision {revision}\n\
                 hint: --after {revision} resumes with the remaining events; `rekindle session list` shows the \
                 current status"
        );
        return Err(ClientError::Refused { code: Code::OutOfRange, reason: COMPACTED.to_owned(), message });
    }
    request.after = Some(revision);
    Ok(())
}

struct Watch {
    client: Client,
    request: v1::WatchSessionsRequest,
    open: Option<(Node, Streaming<v1::Changes>)>,
    backoff: Backoff,
    /// The start of the current run of failures.
    failing: Option<Instant>,
    /// The nodes that have failed during that run, which are skipped when reconnecting.
    failed: VecDeque<String>,
    refresh_at: Instant,
    over: bool,
}

pub(crate) fn follow(
    client: Client,
    request: v1::WatchSessionsRequest,
) -> impl Stream<Item = Result<v1::Changes, ClientError>> + Send {
    let watch = Watch {
        client,
        request,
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
        watch.over = event.is_err();
        Some((event, watch))
    })
}

impl Watch {
    async fn next(&mut self) -> Result<v1::Changes, ClientError> {
        loop {
            // A node always sends a message when the watch opens, so that one does not show that the node is healthy.
            let is_greeting = self.open.is_none();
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
                    return pass(&mut self.request, &event).map(|()| event);
                }
                Ok(None) => self.after(&node, &Status::unavailable("the watch ended early")).await?,
                Err(status) => self.after(&node, &status).await?,
            }
        }
    }

    /// Receives the next item, and meanwhile refreshes the member list, because the serving node may be the only seed still alive.
    async fn receive(
        &mut self,
        node: &Node,
        events: &mut Streaming<v1::Changes>,
    ) -> Result<Option<v1::Changes>, Status> {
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

    async fn reopen(&mut self) -> Result<(Node, Streaming<v1::Changes>), ClientError> {
        loop {
            let node = self.pick().await?;
            let mut cluster = self.client.dialer.cluster(node.channel.clone());
            match timeout(ATTEMPT_TIMEOUT, cluster.watch_sessions(self.request.clone())).await {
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
