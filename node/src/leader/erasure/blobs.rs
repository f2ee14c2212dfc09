//! The part of an erasure that concerns the blob store: finds the blobs of sessions, and deletes those that the cluster no longer uses.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use rekindle_model::command::Command;
use rekindle_model::ids::{Generation, StoreId};
use rekindle_model::values::blobs::{Name, Reference, UsedStore, value_directory};
use rekindle_proto::status::RequestError;
use rekindle_proto::values::{MAX_NAMES_PER_MESSAGE, ToStore};
use rekindle_state::history::{self, Page};
use rekindle_state::tables::Apps;

use super::commit;
use crate::history::HistoryStore;
use crate::leader::blobs::{stores, values};
use crate::leader::handle::{ClusterHandle, stopping, unreadable};
use crate::leader::queries::search;
use crate::runtime::threads::run_blocking;
use crate::state::blob_streams::StoreLink;

/// Keeps a request within the size of one message.
const MAX_PATHS_PER_MESSAGE: usize = 1_024;

/// The directory of the blob store in which this cluster keeps its values; `None` if it has no identity.
pub(super) fn own_directory(cluster: &ClusterHandle) -> Option<String> {
    cluster.members.participation.affiliation().identity().map(|identity| value_directory(&identity.to_string()))
}

/// The blobs to which a finished session refers, and whether all of its records could be decoded.
pub(super) fn references(store: &HistoryStore, session: Generation) -> io::Result<(Vec<Reference>, bool)> {
    let (mut found, mut is_complete) = (Vec::new(), true);
    let range = (history::details_key(session), history::details_key(Generation(session.0.saturating_add(1))));
    for_each_record(store, range, |key, value| match history::values(key, value) {
        Some((_, values)) => found.extend(values.iter().filter_map(Reference::of)),
        None => is_complete = false,
    })?;
    Ok((found, is_complete))
}

/// The `erased_blobs` of all tombstones.
pub(super) fn of_tombstones(cluster: &ClusterHandle) -> io::Result<BTreeSet<String>> {
    let apps = cluster.replica.machine().state().apps().clone();
    let mut paths = BTreeSet::new();
    search::for_each_tombstone(&apps, cluster.consensus.history(), |summary| paths.extend(summary.erased_blobs))?;
    Ok(paths)
}

/// Those of the paths that exist in the store of any agent.
pub(super) async fn find(cluster: &ClusterHandle, paths: &[String]) -> Result<BTreeSet<String>, RequestError> {
    let mut found = BTreeSet::new();
    for link in values::links(cluster).await? {
        let link = [link];
        for paths in paths.chunks(MAX_PATHS_PER_MESSAGE) {
            let find = |request| ToStore::Find { request, paths: paths.to_vec() };
            let answer = values::transfer(cluster, &link, find, &Bytes::new()).await?;
            found.extend(String::from_utf8_lossy(&answer.data).lines().map(str::to_owned));
        }
    }
    Ok(found)
}

/// Deletes every blob and segment to which nothing refers, through each agent, because their stores may differ. Returns the ids of
/// the stores.
pub(super) async fn sweep(cluster: &ClusterHandle, term: u64) -> Result<BTreeSet<StoreId>, RequestError> {
    let mut swept_stores = BTreeSet::new();
    if values::lacks_store(cluster) {
        return Ok(swept_stores);
    }
    let _archiving = cluster.replica.notifications().stores.archiving.lock().await;
    for link in values::links(cluster).await? {
        let (link, swept) = ([link], *cluster.replica.applied().borrow());
        sweep_store(cluster, term, &link).await?;
        let describe = |request| ToStore::Describe { request, once_used: false };
        let answer = values::transfer(cluster, &link, describe, &Bytes::new()).await?;
        let Some((id, url)) = stores::description(&answer) else { continue };
        if swept_stores.insert(id) && cluster.replica.machine().state().apps().history().used_stores().contains_key(&id)
        {
            commit(cluster, term, Command::RecordStore(id, Some(UsedStore { url, swept }))).await?;
        }
    }
    Ok(swept_stores)
}

async fn sweep_store(cluster: &ClusterHandle, term: u64, link: &[Arc<StoreLink>]) -> Result<(), RequestError> {
    let store = cluster.consensus.history();
    let listing = values::transfer(cluster, link, |request| ToStore::List { request }, &Bytes::new()).await?;
    let listing = String::from_utf8_lossy(&listing.data).into_owned();
    let (mut segments, blobs): (Vec<Name>, Vec<Name>) = listing
        .lines()
        .filter_map(|line| line.parse::<Name>().ok())
        .partition(|name| matches!(name, Name::Archived { .. }));
    // No upload is in progress, so after this entry no other can refer to a listed segment for the first time.
    commit(cluster, term, Command::Expire).await?;
    if !segments.is_empty() {
        let used = run_blocking(|| used_segments(store)).map_err(unreadable)?;
        segments.retain(|name| !used.contains(name));
    }
    let (apps, blobs) = stores::candidates(&cluster.consensus, &cluster.replica, blobs).await.ok_or_else(stopping)?;
    let mut garbage = run_blocking(|| unused_blobs(&apps, store, blobs));
    garbage.append(&mut segments);
    for names in garbage.chunks(MAX_NAMES_PER_MESSAGE) {
        let delete = |request| ToStore::Delete { request, names: names.to_vec() };
        values::transfer(cluster, link, delete, &Bytes::new()).await?;
    }
    Ok(())
}

/// A session whose records cannot be read keeps the uploads of its id.
fn unused_blobs(apps: &Apps, store: &HistoryStore, found: Vec<Name>) -> Vec<Name> {
    let refers = |session, name: &Name| match references(store, session) {
        Ok((references, true)) => references.iter().any(|reference| reference.name == *name),
        Ok((_, false)) | Err(_) => true,
    };
    apps.exact_garbage(found, |key| store.get(key), refers)
}

fn used_segments(store: &HistoryStore) -> io::Result<BTreeSet<Name>> {
    let mut used = BTreeSet::new();
    for_each_record(store, Page::keys(Generation(0)), |_, value| {
        used.extend(history::segment_of(value).map(|segment| segment.name));
    })?;
    Ok(used)
}

fn for_each_record(
    store: &HistoryStore,
    (mut from, to): (Vec<u8>, Vec<u8>),
    mut visit: impl FnMut(&[u8], &[u8]),
) -> io::Result<()> {
    loop {
        let records = store.scan(&from, &to, usize::MAX)?;
        let Some((last, _)) = records.last() else { return Ok(()) };
        from = [&last[..], &[0][..]].concat();
        for (key, value) in &records {
            visit(key, value);
        }
    }
}
