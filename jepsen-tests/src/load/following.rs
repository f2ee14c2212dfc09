//! Follows the log's changes to the clients' names through all faults, like any other watcher of the cluster.

use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::StreamExt;
use rekindle_proto::status::COMPACTED;
use rekindle_proto::v1::{self, AppEventKind};
use rekindle_rpc::ClientError;

use super::commands::{Clients, FINAL_NAME_PREFIX, PREFIX};
use crate::checkers::settling::{Change, ChangeKind, Log};

/// Delay before retrying while the cluster has no leader.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Follows the log until the entry of [`Clients::mark_the_end`].
pub async fn follow(clients: Clients) -> Result<Log> {
    let (client, mut log, mut after) = (clients.client()?, Log::default(), Some(0));
    loop {
        let mut watch = pin!(client.watch_all_sessions(PREFIX, after));
        while let Some(told) = watch.next().await {
            match told {
                Ok(v1::Changes { revision, changes, .. }) => {
                    let now = clients.history.now();
                    if after.replace(revision).is_none() {
                        log.whole_since = now;
                    }
                    for told in changes {
                        if told.session.starts_with(FINAL_NAME_PREFIX) {
                            return Ok(log);
                        }
                        log.changes.extend(change(told, now));
                    }
                }
                // The node that serves the watch started from a snapshot, and lacks the earlier events.
                Err(ClientError::Refused { reason, .. }) if reason == COMPACTED => after = None,
                Err(ClientError::NoLeader { .. }) => tokio::time::sleep(RETRY_DELAY).await,
                Err(error) => return Err(error).context("cannot watch the log"),
            }
        }
    }
}

fn change(told: v1::Change, seen: u64) -> Option<Change> {
    let deed = match told.app_event?.kind() {
        AppEventKind::Started => ChangeKind::Started,
        AppEventKind::Ended => ChangeKind::Cancelled,
        _ => return None,
    };
    Some(Change { index: told.revision, name: told.session, deed, seen })
}
