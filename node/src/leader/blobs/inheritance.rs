//! Gives a cluster that was restored from a backup its own copy of each blob that it still reads from the original
//! cluster's directory.
//!
//! That cluster may be running, and deletes its values without regard to this one. `restore` writes the copies itself, so this finds work
//! only if an earlier release has restored the cluster, or if the backup lacked the values.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use rekindle_model::ids::Generation;
use rekindle_model::values::blobs::{Name, Reference};
use rekindle_model::values::payload::Payload;
use rekindle_net::backoff::Backoff;
use rekindle_proto::status::RequestError;
use rekindle_proto::values::ToStore;
use rekindle_state::history;
use tokio::time::sleep;

use super::values;
use crate::backup::first_own_generation;
use crate::leader::handle::{ClusterHandle, unreadable};
use crate::runtime::threads::offload;

/// An erasure waits while the values of this many records are copied.
const RECORDS_PER_PAGE: usize = 512;
const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_mins(1);

/// Runs while this node leads, and never returns.
pub(crate) async fn run(cluster: &ClusterHandle) {
    let end = first_own_generation(*cluster.replica.applied().borrow());
    let identity = cluster.members.participation.affiliation().identity();
    if let Some(identity) = identity.filter(|_| end.0 > 0) {
        let mut pass = Pass { cluster, identity: identity.to_string(), copied: BTreeSet::new() };
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        while let Err(error) = pass.copy_all(end).await {
            // Agents may have yet to connect, or to be upgraded.
            if !matches!(error, RequestError::Overloaded { .. }) {
                tracing::warn!(%error, "cannot copy the values of the cluster from which this one was restored; will retry");
            }
            sleep(backoff.next_wait()).await;
        }
    }
    std::future::pending::<()>().await;
}

struct Pass<'a> {
    cluster: &'a ClusterHandle,
    identity: String,
    copied: BTreeSet<Name>,
}

impl Pass<'_> {
    /// The state comes first, because a session that finishes meanwhile moves from there to the history.
    async fn copy_all(&mut self, end: Generation) -> Result<(), RequestError> {
        let cluster = self.cluster;
        // An erasure must not confirm that a value is gone just before its copy appears.
        let archiving = &cluster.replica.notifications().stores.archiving;
        {
            let _archiving = archiving.lock().await;
            let apps = cluster.replica.machine().state().apps().clone();
            self.copy(offload(move || apps.references().collect()).await.map_err(unreadable)?).await?;
        }
        let mut from = history::details_key(Generation(0));
        loop {
            let _archiving = archiving.lock().await;
            let store = cluster.consensus.history().clone();
            let scan = move || store.scan(&from, &history::details_key(end), RECORDS_PER_PAGE);
            let records = offload(scan).await.map_err(unreadable)?.map_err(unreadable)?;
            let Some((last, _)) = records.last() else { return Ok(()) };
            from = [&last[..], &[0][..]].concat();
            let values = records.iter().filter_map(|(key, value)| history::values(key, value));
            let values: Vec<Payload> = values.flat_map(|(_, values)| values).collect();
            let references = values.iter().filter_map(Reference::of).collect();
            self.copy(references).await?;
        }
    }

    async fn copy(&mut self, references: Vec<Reference>) -> Result<(), RequestError> {
        for reference in references {
            if reference.cluster == self.identity || self.copied.contains(&reference.name) {
                continue;
            }
            let links = values::links(self.cluster).await?;
            let inherit = |request| ToStore::Inherit { request, reference: reference.clone() };
            values::transfer(self.cluster, &links, inherit, &Bytes::new()).await?;
            self.copied.insert(reference.name);
        }
        Ok(())
    }
}
