//! Finds the reasons why `session erase` cannot confirm that the erased values have left every blob store.
//!
//! Three sources tell where values may be: the state's record of the stores that the cluster has used, the directories that tombstones
//! name, and for a tombstone of 0.7.0, which names none, the contents of the connected stores.

use std::collections::BTreeSet;

use bytes::Bytes;
use rekindle_model::command::Command;
use rekindle_model::ids::{SessionId, StoreId};
use rekindle_model::values::blobs::Name;
use rekindle_proto::status::{NO_BLOB_STORE, RequestError};
use rekindle_proto::v1;
use rekindle_proto::values::ToStore;
use rekindle_state::history::Finished;

use super::{blobs, commit};
use crate::backup::first_own_generation;
use crate::leader::blobs::values;
use crate::leader::handle::{ClusterHandle, unreadable};
use crate::runtime::threads::run_blocking;

/// The paths that a message names.
const NAMED_PATHS: usize = 20;

/// Fails with the first doubt and its remedy.
pub(super) async fn check(cluster: &ClusterHandle, request: &v1::ConfirmErasureRequest) -> Result<(), RequestError> {
    check_directories(cluster).await?;
    check_used_stores(cluster, request.erased_at)?;
    check_unrecorded(cluster, &request.unrecorded).await
}

/// Drops the record of the stores that were not swept. A store is recorded again if an agent connects with it.
pub(super) async fn dismiss(cluster: &ClusterHandle, term: u64, swept: &BTreeSet<StoreId>) -> Result<(), RequestError> {
    let used = cluster.replica.machine().state().apps().history().used_stores();
    for id in used.into_keys().filter(|id| !swept.contains(id)) {
        commit(cluster, term, Command::RecordStore(id, None)).await?;
    }
    Ok(())
}

fn doubt(problem: &str, remedy: &str) -> RequestError {
    RequestError::Unfit { reason: NO_BLOB_STORE, message: format!("{problem}\nhint: {remedy}") }
}

/// Whether a connected agent's store has one of these directories.
async fn is_connected(cluster: &ClusterHandle, directories: &[String]) -> Result<bool, RequestError> {
    Ok(!values::lacks_store(cluster) && !blobs::find(cluster, directories).await?.is_empty())
}

/// Fails if erased sessions had blobs, and no connected agent has a store with their directory.
async fn check_directories(cluster: &ClusterHandle) -> Result<(), RequestError> {
    let has_own = match blobs::own_directory(cluster) {
        Some(own) => is_connected(cluster, &[own]).await?,
        None => !values::lacks_store(cluster),
    };
    if has_own {
        return Ok(());
    }
    let paths = run_blocking(|| blobs::of_tombstones(cluster)).map_err(unreadable)?;
    let directories: BTreeSet<_> = paths.iter().filter_map(|path| path.split('/').next()).map(str::to_owned).collect();
    let directories = Vec::from_iter(directories);
    if directories.is_empty() || is_connected(cluster, &directories).await? {
        return Ok(());
    }
    let directories = directories.join("/ or ");
    Err(doubt(
        &format!(
            "erased sessions had large values in {directories}/, and no connected agent has a blob store with that directory"
        ),
        "start an agent with the `--blobs URL` that the cluster had, or add --assume-gone if that store no longer exists",
    ))
}

/// Fails if the cluster has written to a store that has not been swept since the erasure.
fn check_used_stores(cluster: &ClusterHandle, erased_at: u64) -> Result<(), RequestError> {
    let machine = cluster.replica.machine();
    let history = machine.state().apps().history();
    let erased_at = if erased_at == 0 { history.last_erasure() } else { erased_at };
    let Some(store) = history.used_stores().into_values().find(|store| store.swept < erased_at) else { return Ok(()) };
    let url = store.url;
    Err(doubt(
        &format!("the cluster has written large values to {url}, and no connected agent has that store"),
        &format!("start an agent with `--blobs {url}`, or add --assume-gone if that store no longer exists"),
    ))
}

/// Fails if the blobs of these tombstones of 0.7.0 may be in the directory of an earlier cluster, or if no agent has any store.
async fn check_unrecorded(cluster: &ClusterHandle, ids: &[String]) -> Result<(), RequestError> {
    let Some(first) = ids.first() else { return Ok(()) };
    let subject = format!("0.7.0 kept no record of the blobs of the sessions that it erased, such as `{first}`");
    if values::lacks_store(cluster) {
        return Err(doubt(
            &format!("{subject}, and no connected agent has a blob store"),
            "start an agent with the `--blobs URL` that the cluster had, or add --assume-gone if it had none",
        ));
    }
    let inherited = run_blocking(|| inherited(cluster, ids))?;
    if inherited.is_empty() {
        return Ok(());
    }
    let may_be_theirs = |path: &&str| {
        let name = path.split_once('/').and_then(|(_, name)| name.parse::<Name>().ok());
        name.is_some_and(|name| inherited.iter().any(|session| may_hold(&name, session)))
    };
    for link in values::links(cluster).await? {
        let list = |request| ToStore::ListOthers { request };
        let answer = values::transfer(cluster, &[link], list, &Bytes::new()).await?;
        let paths = String::from_utf8_lossy(&answer.data);
        let suspects: Vec<&str> = paths.lines().filter(may_be_theirs).take(NAMED_PATHS).collect();
        if !suspects.is_empty() {
            return Err(doubt(
                &format!("{subject}, and these blobs of other clusters may hold their values: {}", suspects.join(", ")),
                "erase the sessions in the cluster from which this one was restored, or delete its directory if that cluster no longer exists; \
                 add --assume-gone if you have done so, and these blobs remain",
            ));
        }
    }
    Ok(())
}

/// Those of the tombstones whose sessions ran in the cluster of a backup.
fn inherited(cluster: &ClusterHandle, ids: &[String]) -> Result<Vec<Finished>, RequestError> {
    let end = first_own_generation(*cluster.replica.applied().borrow());
    let (apps, mut found) = (cluster.replica.machine().state().apps().clone(), Vec::new());
    for id in ids {
        let finished = cluster.consensus.history().find(&apps, &SessionId(id.clone())).map_err(unreadable)?;
        found.extend(finished.filter(|it| it.generation < end));
    }
    Ok(found)
}

/// A segment's name does not tell which sessions it has.
fn may_hold(name: &Name, session: &Finished) -> bool {
    match *name {
        Name::Reported { session: generation, .. } => generation == session.generation,
        Name::Uploaded { id, .. } => id == session.hash,
        Name::Archived { .. } => true,
    }
}
