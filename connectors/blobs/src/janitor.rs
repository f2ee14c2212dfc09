//! Deletes the checkpoints that deployment sessions of releases up to 0.8.0 left in the blob store, once such a session has ended or
//! has been imported. A periodic sweep of the store finds them.
//!
//! Invariant: a session found in the store counts as finished only if the cluster confirms that *after* it was found. Generations are never
//! reused.

use std::collections::HashSet;
use std::io;
use std::time::Duration;

use rekindle_model::ids::{Generation, SessionId, SessionKey};
use rekindle_proto::v1;
use rekindle_rpc::Client;

use super::{Blobs, UNNAMED_CLUSTER, cluster_directory, describe};

/// The interval between sweeps of the whole store.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// The delay before the next sweep if the cluster or the store did not respond.
const RETRY_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// Delay before the next sweep while this agent does not know its cluster yet.
const CLUSTER_POLL_INTERVAL: Duration = Duration::from_secs(1);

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
        loop {
            tokio::time::sleep(self.sweep().await).await;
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
        for session in found.into_iter().filter(|session| !live.contains(session)) {
            tracing::info!(session = %session.0, generation = %session.1, "deleted the checkpoints of a finished session");
            let path = self.blobs.session_path(&session);
            log_failure(&path, self.blobs.0.backend.clear(&path).await);
        }
        SWEEP_INTERVAL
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

/// A phase that this release does not know counts as live.
fn is_live(session: &v1::SessionSummary) -> bool {
    !matches!(session.phase(), v1::SessionPhase::Completed | v1::SessionPhase::Failed | v1::SessionPhase::Cancelled)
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
