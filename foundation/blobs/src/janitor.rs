//! Garbage-collects blobs.
//!
//! A role's agent deletes the blobs that a directive no longer refers to, and all of a session's blobs when it ends. A
//! periodic sweep of the store finds what was missed, because an agent was killed or lost, or a role moved to a host
//! with another store.
//!
//! Invariant: a session found in the store counts as finished only if the cluster confirms that *after* it was found. Generations are never
//! reused.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rekindle_proto::convert::closed::{SessionPhase, WireEnum};
use rekindle_proto::v1;
use rekindle_protocol::image::RoleId;
use rekindle_rpc::Client;
use rekindle_statemachine::ids::{Generation, Incarnation, SessionId, SessionKey};
use rekindle_statemachine::saved::{BlobCleanup, BlobName};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::{Blobs, UNNAMED_CLUSTER, cluster_directory, describe};

/// The interval between sweeps of the whole store.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// The delay before the next sweep if the cluster or the store did not respond.
const RETRY_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// The interval between checks whether a backup still holds the store.
const HOLD_INTERVAL: Duration = Duration::from_secs(2);
/// Delay before the next sweep while this agent does not know its cluster yet.
const CLUSTER_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Pending deletions. A role's latest request replaces the earlier one, so each role has at most one.
#[derive(Debug, Default)]
pub(super) struct CleanupQueue {
    list: Mutex<PendingCleanup>,
    more: Notify,
}

#[derive(Debug, Default)]
struct PendingCleanup {
    roles: BTreeMap<(SessionId, Generation, RoleId), BlobCleanup>,
    finished: BTreeSet<SessionKey>,
}

impl CleanupQueue {
    fn change(&self, change: impl FnOnce(&mut PendingCleanup)) {
        change(&mut self.list.lock().unwrap_or_else(PoisonError::into_inner));
        self.more.notify_one();
    }

    fn take(&self) -> PendingCleanup {
        std::mem::take(&mut self.list.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Blobs {
    /// Queues a cleanup of a role's blobs, according to a directive.
    pub fn blob_cleanup(&self, (session, generation): &SessionKey, role: RoleId, blob_cleanup: BlobCleanup) {
        let key = (session.clone(), *generation, role);
        self.0.cleanup.change(|list| _ = list.roles.insert(key, blob_cleanup));
    }

    /// Queues the deletion of a finished session's blobs.
    pub fn forget(&self, session: SessionKey) {
        self.0.cleanup.change(|list| _ = list.finished.insert(session));
    }
}

/// The task that deletes an agent's obsolete blobs.
pub struct Janitor {
    blobs: Blobs,
    cluster: Client,
}

impl Janitor {
    pub fn new(blobs: Blobs, cluster: Client) -> Self {
        Janitor { blobs, cluster }
    }

    /// Runs until it is dropped.
    pub async fn run(self) {
        let mut next = Instant::now();
        loop {
            tokio::select! {
                () = self.blobs.0.cleanup.more.notified() => self.work().await,
                () = sleep_until(next) => next = Instant::now() + self.sweep().await,
            }
        }
    }

    async fn work(&self) {
        let PendingCleanup { mut roles, mut finished } = self.blobs.0.cleanup.take();
        if self.blobs.is_held().await {
            // Requeue the work. A newer request for the same role takes precedence.
            self.blobs.0.cleanup.change(|list| {
                roles.append(&mut list.roles);
                list.roles = roles;
                list.finished.append(&mut finished);
            });
            return tokio::time::sleep(HOLD_INTERVAL).await;
        }
        for ((session, generation, role), blob_cleanup) in roles {
            let path = self.blobs.role_path(&(session, generation), role);
            log_failure(&path, self.blobs.delete_obsolete(&path, &blob_cleanup).await);
        }
        for session in finished {
            let path = self.blobs.session_path(&session);
            log_failure(&path, self.blobs.0.backend.clear(&path).await);
        }
    }

    /// Deletes the remaining blobs of finished sessions. Returns the delay until the next sweep.
    async fn sweep(&self) -> Duration {
        let Some(cluster) = self.blobs.0.cluster.get() else { return CLUSTER_POLL_INTERVAL };
        if cluster == UNNAMED_CLUSTER {
            // Without a cluster identity, the blobs' owner is unknown.
            return SWEEP_INTERVAL;
        }
        let found = match self.sessions(cluster).await {
            Ok(found) => found,
            Err(error) => {
                log_failure(cluster, Err(error));
                return RETRY_INTERVAL;
            }
        };
        if found.is_empty() {
            return SWEEP_INTERVAL;
        }
        let Ok(v1::ListSessionsReply { sessions, cluster: who, .. }) = self.cluster.list_all_sessions(false).await
        else {
            return RETRY_INTERVAL;
        };
        if cluster_directory(&who) != *cluster {
            // A different cluster is now at these endpoints. The cluster that owns the blobs may still need them.
            return SWEEP_INTERVAL;
        }
        if self.blobs.is_held().await {
            return RETRY_INTERVAL;
        }
        let live: HashSet<SessionKey> = sessions.iter().filter(|session| is_live(session)).map(session_key).collect();
        for session in found {
            if live.contains(&session) {
                self.clean_live_session(&session).await;
                continue;
            }
            tracing::info!(session = %session.0, generation = %session.1, "deleted the checkpoints of a finished session");
            let path = self.blobs.session_path(&session);
            log_failure(&path, self.blobs.0.backend.clear(&path).await);
        }
        SWEEP_INTERVAL
    }

    /// Deletes the obsolete blobs of a live session. The agents that run its roles now may use another store.
    async fn clean_live_session(&self, session: &SessionKey) {
        // If the query fails, the next sweep retries.
        let Ok(known) = self.cluster.get_session(&session.0.0, false).await else { return };
        if known.summary.as_ref().is_none_or(|summary| session_key(summary) != *session) || self.blobs.is_held().await {
            return;
        }
        for (role, known) in (0u16..).map(RoleId).zip(&known.roles) {
            let path = self.blobs.role_path(session, role);
            log_failure(&path, self.blobs.delete_obsolete_for_role(&path, known).await);
        }
    }

    async fn sessions(&self, cluster: &str) -> io::Result<Vec<SessionKey>> {
        let mut found = Vec::new();
        for session in self.blobs.0.backend.list(cluster).await? {
            let generations = self.blobs.0.backend.list(&format!("{cluster}/{session}")).await?;
            let generations = generations.iter().filter_map(|generation| generation.parse().ok());
            found.extend(generations.map(|generation| (SessionId(session.clone()), Generation(generation))));
        }
        Ok(found)
    }
}

impl Blobs {
    /// Like [`Blobs::delete_obsolete`], based on the role's public status. A blob at the position of one of the role's
    /// checkpoints counts as that checkpoint.
    pub(super) async fn delete_obsolete_for_role(&self, path: &str, role: &v1::Role) -> io::Result<()> {
        let names = self.0.backend.list(path).await?;
        let names = names.iter().filter_map(|name| name.parse::<BlobName>().ok());
        let known = names.filter(|name| role.checkpoints.contains(&name.position)).collect();
        let blob_cleanup =
            BlobCleanup { incarnation: Incarnation(role.incarnation), stable: role.stable_position, known };
        self.delete_obsolete(path, &blob_cleanup).await
    }

    pub(super) async fn delete_obsolete(&self, path: &str, blob_cleanup: &BlobCleanup) -> io::Result<()> {
        for name in self.0.backend.list(path).await? {
            // A partial file left by a killed agent has the blob's name plus `.part`.
            let Ok(blob) = name.trim_end_matches(".part").parse::<BlobName>() else { continue };
            if blob.is_garbage(blob_cleanup.incarnation, blob_cleanup.stable, &blob_cleanup.known) {
                self.0.backend.remove(&format!("{path}/{name}")).await?;
            }
        }
        Ok(())
    }
}

/// A phase that this release does not know counts as live.
fn is_live(session: &v1::SessionSummary) -> bool {
    !matches!(
        SessionPhase::from_wire(session.phase),
        Ok(SessionPhase::Completed | SessionPhase::Failed | SessionPhase::Cancelled)
    )
}

fn session_key(session: &v1::SessionSummary) -> SessionKey {
    (SessionId(session.session.clone()), Generation(session.generation))
}

/// A blob that cannot be deleted now is found by a later sweep.
fn log_failure(path: &str, removed: io::Result<()>) {
    if let Err(error) = removed {
        tracing::warn!(path, error = describe(&error), "cannot delete obsolete checkpoints; will retry");
    }
}

#[cfg(test)]
mod tests {
    use rekindle_statemachine::saved::Source;

    use super::*;
    use crate::BlobStore;

    #[tokio::test]
    async fn nothing_is_deleted_while_a_backup_holds_the_store() {
        let directory = tempfile::tempdir().expect("a directory");
        let root = directory.path().join("blobs");
        let url = format!("file://{}", root.display());
        let blobs = Blobs::open(&url, directory.path().join("fetched")).expect("a store");
        let session = (SessionId("s".to_owned()), Generation(1));
        let name = BlobName { incarnation: Incarnation(1), number: 1, position: 1 };
        let saved = blobs.save(&session, RoleId(0), name, &Source::Json("1".into()), 1).await.expect("saved");
        let janitor = Janitor::new(blobs.clone(), Client::connect(["127.0.0.1:1"]).expect("an endpoint"));
        let backup = BlobStore::open(&url).expect("a store");
        backup.hold().await.expect("held");
        backup.hold().await.expect("renewed");
        blobs.forget(session.clone());
        janitor.work().await;
        blobs.text(&session, RoleId(0), &saved).await.expect("it is held");

        backup.release().await;
        let expired = root.join("hold-1-0");
        std::fs::write(&expired, "").expect("writable");
        janitor.work().await;
        blobs.text(&session, RoleId(0), &saved).await.expect_err("it is deleted");
        assert!(!expired.exists());
    }
}
