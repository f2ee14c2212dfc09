//! The retry loop of one RPC. Nothing here depends on the call's types, so it is compiled once.

use std::time::Duration;

use futures::future::BoxFuture;
use rekindle_model::ids::RequestId;
use rekindle_net::backoff::Backoff;
use rekindle_proto::status::{Verdict, verdict};
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::{Client, ClientError, Node, SideEffect, retry};

pub(crate) struct Attempts<'a> {
    client: &'a Client,
    /// `None` for a read.
    id: Option<RequestId>,
    /// Whether a follower may answer.
    is_stale: bool,
    deadline: Instant,
    backoff: Backoff,
    side_effect: SideEffect,
}

impl<'a> Attempts<'a> {
    pub(crate) fn new(client: &'a Client, id: Option<RequestId>, is_stale: bool) -> Self {
        let deadline = Instant::now() + client.timeout;
        Attempts { client, id, is_stale, deadline, backoff: retry::backoff(), side_effect: SideEffect::None }
    }

    pub(crate) fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// The node for the next attempt.
    pub(crate) fn node(&self) -> BoxFuture<'_, Result<Node, ClientError>> {
        let Attempts { client, id, is_stale, deadline, side_effect, .. } = *self;
        Box::pin(async move {
            let node = if is_stale { client.anyone(deadline).await } else { client.leader_node(deadline).await };
            node.map_err(|failure| client.search_error(id, side_effect, failure))
        })
    }

    pub(crate) fn succeeded(&self, node: &Node) {
        // A stale read may have reached a removed node, whose member list must not be adopted.
        if !self.is_stale {
            self.client.refresh_members_if_due(node);
        }
    }

    /// Waits until the next attempt is due, or returns the call's error.
    pub(crate) fn failed(&mut self, node: Node, status: Status) -> BoxFuture<'_, Result<(), ClientError>> {
        let Attempts { client, id, deadline, ref mut side_effect, ref mut backoff, .. } = *self;
        Box::pin(async move {
            let wait = client.handle_failure(&node, &status, side_effect, backoff).await;
            let wait = wait.map_err(|refusal| client.refused(id, *side_effect, refusal))?;
            if Instant::now() + wait < deadline {
                sleep(wait).await;
                return Ok(());
            }
            // The cluster explicitly rejected the request as overloaded, so report that instead of `NoLeader`.
            if let (SideEffect::None, Verdict::Overloaded { reason, .. }) = (*side_effect, verdict(&status)) {
                return Err(ClientError::Refused { code: status.code(), reason, message: status.message().to_owned() });
            }
            Err(client.deadline_error(id, *side_effect, format!("{}: {}", node.endpoint, status.message())))
        })
    }
}
