//! The nodes that a client may contact: its seeds, and the members that the cluster reported last.
//!
//! A client that keeps calling or watching refreshes the members, so it outlives the replacement of all its seeds.

use std::collections::BTreeSet;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::dial::Dial;
use super::{ATTEMPT_TIMEOUT, Client, Node, normalise};
use rekindle_proto::v1;

/// How often a client that keeps calling refreshes the members. It also does so after each redirection.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct Members {
    endpoints: Vec<String>,
    /// `None` when a refresh is due.
    refreshed: Option<Instant>,
}

impl Client {
    /// Replaces the known members by these, each `host:port`. An empty list changes nothing.
    pub fn learn_members<S: AsRef<str>>(&self, endpoints: impl IntoIterator<Item = S>) {
        let endpoints: Vec<_> = endpoints.into_iter().filter_map(|it| normalise(it.as_ref()).ok()).collect();
        if !endpoints.is_empty() {
            *self.members() = Members { endpoints, refreshed: Some(Instant::now()) };
        }
    }

    /// The seeds, then the other members.
    pub(crate) fn candidates(&self) -> Vec<String> {
        let members = self.members();
        let learned = members.endpoints.iter().filter(|endpoint| !self.seeds.contains(*endpoint));
        self.seeds.iter().chain(learned).cloned().collect()
    }

    pub(crate) fn candidate_set(&self) -> BTreeSet<String> {
        self.candidates().into_iter().collect()
    }

    /// Makes the next call refresh the members.
    pub(crate) fn expire_members(&self) {
        self.members().refreshed = None;
    }

    /// Starts a refresh if one is due. No call waits for it.
    pub(crate) fn refresh_members_if_due(&self, node: &Node) {
        let mut members = self.members();
        if members.refreshed.is_none_or(|at| at.elapsed() >= REFRESH_INTERVAL) {
            members.refreshed = Some(Instant::now());
            drop(members);
            self.spawn_refresh(node);
        }
    }

    /// Asks one node for the members, in a task that ends within one attempt's timeout. After a failure the old list stays.
    pub(crate) fn spawn_refresh(&self, node: &Node) {
        let (client, mut node) = (self.clone(), self.dialer.cluster(node.channel.clone()));
        tokio::spawn(async move {
            let request = v1::GetStatusRequest { stale: true, ..Default::default() };
            if let Ok(Ok(status)) = timeout(ATTEMPT_TIMEOUT, node.get_status(request)).await {
                client.learn_members(status.get_ref().nodes.iter().map(|node| &node.endpoint));
            }
        });
    }

    fn members(&self) -> MutexGuard<'_, Members> {
        self.members.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
