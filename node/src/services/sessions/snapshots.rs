//! Exports an app session, and starts one from an export. The export holds its large values, so it needs no particular blob store.

use rekindle_model::command::Restore;
use rekindle_model::ids::SessionId;
use rekindle_model::limits::{BLOB_BYTES, INLINE_BYTES, SAVED_BYTES, VALUE_BYTES};
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::session::saved::Saved;
use rekindle_model::values::blobs::{REFERENCE, Reference};
use rekindle_model::values::payload::Payload;
use rekindle_proto::payload::Format;
use rekindle_proto::status::{RequestError, VALUE_UNAVAILABLE};
use rekindle_proto::v1;

use super::exports::EXPORT;
use crate::leader::blobs::values::{self, Uploads};
use crate::leader::handle::ClusterHandle;
use crate::leader::queries::lookup;
use crate::leader::revisions::sizes;
use crate::leader::{erasure, offloading};
use crate::runtime::threads::run_blocking;

/// The format of an exported session. The encoded bytes are followed by their BLAKE3 checksum.
const STATE: Format = Format::file(STATE_NAME, 5);
const STATE_NAME: &str = "snapshot of an app session";
/// The snapshots of releases 0.2.0 to 0.7.0. They have the same encoding, without the later fields.
const EARLIER_STATES: [Format; 4] = [
    Format::file(STATE_NAME, 1),
    Format::file(STATE_NAME, 2),
    Format::file(STATE_NAME, 3),
    Format::file(STATE_NAME, 4),
];
/// An export is retried, because the session may replace a checkpoint and delete its blob before the blob is copied.
const MAX_ATTEMPTS: usize = 10;

pub(crate) async fn take(cluster: &ClusterHandle, id: &SessionId) -> Result<v1::AppSnapshot, RequestError> {
    with_retries(|| read(cluster, id), |saved| export(cluster, id, saved)).await
}

/// Reads the session again if one of its blobs is gone.
pub(super) async fn with_retries<T, R, E>(
    read: impl Fn() -> R,
    export: impl Fn(T) -> E,
) -> Result<v1::AppSnapshot, RequestError>
where
    T: Clone + PartialEq,
    R: Future<Output = Result<T, RequestError>>,
    E: Future<Output = Result<v1::AppSnapshot, RequestError>>,
{
    let mut saved = read().await?;
    for _ in 1..MAX_ATTEMPTS {
        match export(saved.clone()).await {
            Err(error @ RequestError::Unfit { reason: VALUE_UNAVAILABLE, .. }) => {
                let later = read().await?;
                if later == saved {
                    return Err(error);
                }
                saved = later;
            }
            outcome => return outcome,
        }
    }
    export(saved).await
}

async fn read(cluster: &ClusterHandle, id: &SessionId) -> Result<Saved, RequestError> {
    cluster.consensus.read_barrier().await?;
    let shared = offloading::find(cluster, id).await?;
    let Some((session, revision)) = shared else {
        lookup::generation(cluster, id, None)?;
        return Err(Refusal::Finished(id.clone()).into());
    };
    Ok(run_blocking(|| Saved::of(&session, &revision.spec))?)
}

async fn export(cluster: &ClusterHandle, id: &SessionId, mut saved: Saved) -> Result<v1::AppSnapshot, RequestError> {
    load_values(cluster, id, &mut saved).await?;
    Ok(seal(run_blocking(|| STATE.encode(&saved)), saved))
}

/// Replaces the blob references in a saved session by their values.
pub(crate) async fn load_values(
    cluster: &ClusterHandle,
    id: &SessionId,
    saved: &mut Saved,
) -> Result<(), RequestError> {
    let own_bytes = run_blocking(|| STATE.encode(&*saved).len());
    let small_bytes = own_bytes - bytes_of(&large(saved));
    if small_bytes > SAVED_BYTES {
        return Err(Refusal::Limit(format!(
            "session `{id}` has {small_bytes} bytes of events and small values since its checkpoints, and a snapshot holds \
             {SAVED_BYTES}\nhint: call `ctx.checkpoint` in each role's loop"
        ))
        .into());
    }
    load_blobs(cluster, id, saved).await
}

/// Like [`load_values`], for a copy that need not fit into the log.
pub(super) async fn load_blobs(cluster: &ClusterHandle, id: &SessionId, saved: &mut Saved) -> Result<(), RequestError> {
    let own_bytes = run_blocking(|| STATE.encode(&*saved).len());
    let stored: Vec<_> = saved.values_mut().into_iter().filter_map(|it| Some((Reference::of(it)?, it))).collect();
    let bytes = own_bytes as u64 + stored.iter().map(|(reference, _)| reference.bytes).sum::<u64>();
    if bytes > BLOB_BYTES as u64 {
        return Err(Refusal::Limit(format!(
            "session `{id}` has {bytes} bytes, and a snapshot holds {} MiB\nhint: `rekindle cluster snapshot save` has no such limit",
            BLOB_BYTES >> 20
        ))
        .into());
    }
    for (reference, value) in stored {
        *value = values::load(cluster, &reference).await?;
    }
    Ok(())
}

pub(crate) async fn restore<F: Future<Output = Result<Reply, RequestError>>>(
    cluster: &ClusterHandle,
    request: v1::AppRestoreRequest,
    commit: impl FnOnce(Restore) -> F,
) -> Result<Reply, RequestError> {
    cluster.consensus.read_barrier().await?;
    let (id, mut saved) = (SessionId(request.id), run_blocking(|| decode(&request.state))?);
    let app = saved.app.clone();
    if app != request.app && saved.name() != request.app {
        return Err(RequestError::invalid(format!(
            "the snapshot is of app `{app}`\nhint: start it as a session of that app"
        )));
    }
    let (revision, spec) = sizes::latest(cluster, &saved.name())?;
    let Some((_, network)) = sizes::for_journals(cluster, &spec, &saved.network).await? else {
        return Err(RequestError::invalid(format!(
            "the current version of app `{app}` has another protocol than the snapshot\nhint: deploy the protocol that the session had"
        )));
    };
    (saved.network, saved.provenance) = (network, None);
    let (timeout_ms, labels) = (Some(request.timeout_ms).filter(|ms| *ms > 0), request.labels.into_iter().collect());
    commit_with_values(cluster, Restore { id, revision, timeout_ms, labels, saved }, commit).await
}

/// Uploads the large values of a saved session to the blob store, and commits the start of a session from it.
pub(crate) async fn commit_with_values<F: Future<Output = Result<Reply, RequestError>>>(
    cluster: &ClusterHandle,
    mut restore: Restore,
    commit: impl FnOnce(Restore) -> F,
) -> Result<Reply, RequestError> {
    if let Some(reply) = erasure::intercept_start(cluster, &restore.id, &restore.saved.name()).await? {
        return Ok(reply);
    }
    // Upload only if the session does not fit in the log, so that small ones work without a blob store.
    let fits = run_blocking(|| STATE.encode(&restore.saved).len()) <= SAVED_BYTES;
    let large = large(&mut restore.saved);
    let uploads = if fits && large.iter().all(|value| value.data.len() <= VALUE_BYTES) {
        Uploads::default()
    } else {
        Uploads::store(cluster, (&restore.id, "the snapshot"), large).await?
    };
    uploads.settle(cluster, commit(restore).await)
}

fn large(saved: &mut Saved) -> Vec<&mut Payload> {
    saved.values_mut().into_iter().filter(|value| value.data.len() > INLINE_BYTES).collect()
}

fn bytes_of(values: &[&mut Payload]) -> usize {
    values.iter().map(|value| value.data.len()).sum()
}

/// Appends the checksum to the encoded `state` of a copy.
pub(super) fn seal(mut state: Vec<u8>, saved: Saved) -> v1::AppSnapshot {
    let checksum = run_blocking(|| blake3::hash(&state));
    state.extend_from_slice(checksum.as_bytes());
    let positions = saved.positions().map(|(role, position)| (role.to_owned(), position)).collect();
    v1::AppSnapshot { state, app: saved.app, positions }
}

/// The bytes before the checksum.
pub(super) fn verified(bytes: &[u8]) -> Result<&[u8], RequestError> {
    let whole = bytes.split_last_chunk::<{ blake3::OUT_LEN }>().filter(|(state, sum)| blake3::hash(state) == **sum);
    Ok(whole.ok_or_else(|| RequestError::invalid("the snapshot is damaged: its checksum does not match"))?.0)
}

pub(super) fn decode(bytes: &[u8]) -> Result<Saved, RequestError> {
    let state = verified(bytes)?;
    if state.first() == Some(&EXPORT.version()) {
        return Err(RequestError::invalid(
            "a file of `session export` can only be replayed\nhint: take one with `rekindle session snapshot`",
        ));
    }
    let format = EARLIER_STATES.into_iter().find(|format| state.first() == Some(&format.version())).unwrap_or(STATE);
    let mut saved: Saved = format.decode(state).map_err(|error| RequestError::invalid(error.to_string()))?;
    // Reject blob references, which would let the session read another session's blob.
    if saved.values_mut().iter().any(|value| value.content_type == REFERENCE) {
        return Err(RequestError::invalid("the snapshot is damaged: it refers to a blob store"));
    }
    Ok(saved)
}
