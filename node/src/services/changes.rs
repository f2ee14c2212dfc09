//! Serves `WatchSessions` on any node: streams the events of many sessions from the node's [buffer of recent
//! events](crate::state::journal).
//!
//! Invariants
//! * a slow watcher blocks nothing, and is told if it missed events;
//! * a quiet stream means that nothing happened: a node that is partitioned, or accepts no entries, disconnects its
//!   watchers.

use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use rekindle_proto::convert::apps;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Status;

use crate::access::authorization::Caller;
use crate::leader::handle::ClusterHandle;
use crate::state::journal::{Compacted, IndexedEvent, Journal};

/// After this long without events, the watcher is sent the current log index, so that it can resume at a node that has
/// started from a later snapshot.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// How long a follower waits to reach a revision that the client learned from the leader.
const FOLLOWER_LAG: Duration = Duration::from_millis(250);

struct Watch {
    cluster: ClusterHandle,
    caller: Caller,
    journal: watch::Receiver<Journal>,
    prefix: String,
    has_apps: bool,
    /// All events up to this index have been sent.
    revision: u64,
}

pub(super) async fn watch(
    cluster: &ClusterHandle,
    caller: Caller,
    v1::WatchSessionsRequest { prefix, after, apps: has_apps }: v1::WatchSessionsRequest,
) -> Result<impl Stream<Item = Result<v1::Changes, Status>> + Send + use<>, RequestError> {
    let own = caller.access()?.sessions;
    if !own.starts_with(&prefix) {
        // Fail rather than open a stream that could never deliver an event.
        caller.check_session_access(&prefix)?;
    }
    let applied = || *cluster.replica.applied().borrow();
    if let Some(after) = after {
        // On a timeout, fall back to the leader.
        drop(timeout(FOLLOWER_LAG, cluster.replica.applied().wait_for(|applied| *applied >= after)).await);
    }
    // Only the leader knows the current revision.
    if after.is_none_or(|after| after > applied()) {
        cluster.consensus.read_barrier().await?;
    }
    let now = applied();
    let revision = after.unwrap_or(now);
    if revision > now {
        let message = format!("there is no revision {revision}: this cluster is at {now}");
        return Err(RequestError::Unfit { reason: "FUTURE_REVISION", message });
    }
    let journal = cluster.replica.journal();
    let watch = Watch { cluster: cluster.clone(), caller, journal, prefix, has_apps, revision };
    let later = stream::unfold(Some(watch), async |watch| {
        let mut watch = watch?;
        let next = watch.next().await.map_err(Status::from);
        let continues = next.as_ref().is_ok_and(|changes| !changes.compacted);
        Some((next, continues.then_some(watch)))
    });
    Ok(stream::iter([Ok(v1::Changes { revision, ..Default::default() })]).chain(later))
}

impl Watch {
    async fn next(&mut self) -> Result<v1::Changes, RequestError> {
        let consensus = &self.cluster.consensus;
        let (heard, committed) = (consensus.leader_message_count(), consensus.leader_commit_index());
        let applied = || *self.cluster.replica.applied().borrow();
        let (began_at, end) = (applied(), Instant::now() + KEEPALIVE_INTERVAL);
        loop {
            let reached = applied();
            let events = match self.journal.borrow_and_update().after(self.revision) {
                Ok(events) => events,
                Err(Compacted(revision)) => return Ok(v1::Changes { revision, changes: Vec::new(), compacted: true }),
            };
            self.revision = events.last().map_or(reached.max(self.revision), |(index, _)| *index);
            let reply = self.to_changes(&events)?;
            if !reply.changes.is_empty() {
                return Ok(reply);
            }
            if Instant::now() >= end {
                let is_left_out =
                    reached == began_at && (reached < committed || consensus.leader_message_count() == heard);
                if is_left_out && !consensus.is_confirmed().await {
                    return Err(RequestError::NotLeader { leader: None });
                }
                return Ok(reply);
            }
            if events.is_empty() {
                // Check again after either a change or the timeout.
                drop(timeout_at(end, self.journal.changed()).await);
            }
        }
    }

    fn to_changes(&self, events: &[IndexedEvent]) -> Result<v1::Changes, RequestError> {
        let access = self.caller.access()?;
        let apps = self.cluster.replica.machine().state().apps().clone();
        let is_wanted = |(_, event): &&IndexedEvent| {
            self.has_apps
                && event.id.0.starts_with(&self.prefix)
                && access.covers_app_session(apps.split_name(&event.app), &event.id.0)
        };
        let change = |(revision, event): &IndexedEvent| v1::Change {
            revision: *revision,
            session: event.id.0.clone(),
            app_event: Some(apps::event(event)),
        };
        let changes = events.iter().filter(is_wanted).map(change);
        Ok(v1::Changes { revision: self.revision, changes: changes.collect(), compacted: false })
    }
}
