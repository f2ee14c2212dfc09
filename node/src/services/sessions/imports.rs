//! Continues a deployment session of a release up to 0.8.0 as an app session, from the state or from a snapshot file.
//!
//! One entry does it, so an interrupted import has either happened or left the stored session as it was.

use bytes::Bytes;
use rekindle_legacy::saved::SavedState;
use rekindle_legacy::session::Session;
use rekindle_legacy::stable_line::{self, Destination};
use rekindle_legacy::summaries::StoredSession;
use rekindle_model::command::{Command, Restore};
use rekindle_model::ids::SessionId;
use rekindle_model::import::{CHECKPOINT, FILE_STATE, ImportRequest, StableLine, StableRole};
use rekindle_model::limits::CHECKPOINT_FILE_BYTES;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::session::saved::Saved;
use rekindle_model::values::blobs::Name;
use rekindle_model::values::checkpoint_files::Content;
use rekindle_model::values::payload::{JSON, Payload};
use rekindle_proto::payload::IMPORT;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_proto::values::ToStore;
use rekindle_protocol::image::{Image, RoleId};
use rekindle_state::entry::EntryCommand;

use super::snapshots;
use crate::access::authorization::Caller;
use crate::leader::blobs::values::{self, Uploads};
use crate::leader::handle::ClusterHandle;
use crate::leader::queries::lookup;
use crate::leader::revisions::sizes;
use crate::runtime::threads::run_blocking;
use crate::services::applications::AppsService;

/// Whether the request is for an import, and not for the snapshot of an app session.
pub(crate) fn is_import(request: &v1::AppRestoreRequest) -> bool {
    request.state.first() == Some(&IMPORT.version())
}

pub(crate) async fn import(
    service: &AppsService,
    caller: &Caller,
    request: v1::AppRestoreRequest,
) -> Result<Reply, RequestError> {
    let cluster = &*service.cluster;
    cluster.consensus.read_barrier().await?;
    let id = SessionId(request.id);
    let decoded = run_blocking(|| IMPORT.decode(&request.state));
    let ImportRequest { modes, snapshot } = decoded.map_err(|error| RequestError::invalid(error.to_string()))?;
    let state = cluster.replica.view();
    let (line, stored) = match snapshot {
        Some(line) => (line, None),
        // The client retries an import whose reply it has missed.
        None if lookup::exists(cluster, &id)? => return Ok(Reply::Started { created: false }),
        None => {
            let (session, image) = state.deployments.session_with_protocol(&id)?;
            let session = run_blocking(|| StoredSession { session, image }.at_latest_line());
            (read(&session, image)?, Some(session))
        }
    };
    let stored = stored.as_ref();
    let origin = stored.map(|session| (id.clone(), session.generation));
    let (revision, spec) = sizes::latest(cluster, &request.app)?;
    let network = sizes::network(cluster, &spec, &[line.sizes()]).await?;
    let now = cluster.replica.machine().app_time();
    let destination = Destination { spec: &spec, network, modes: &modes, origin, seed: rand::random(), now };
    let mut saved = run_blocking(|| stable_line::convert(line, &destination))?;
    let access = caller.access()?;
    let copies = match stored {
        Some(session) => copy_blobs(cluster, session, &mut saved).await?,
        None => Uploads::default(),
    };
    (saved.apps, saved.sessions) = (access.apps, access.sessions);
    let timeout_ms = Some(request.timeout_ms).filter(|ms| *ms > 0);
    let restore = Restore { id, revision, timeout_ms, labels: request.labels.into_iter().collect(), saved };
    let commit = |restore: Restore| {
        let restore = Box::new(restore);
        let command = match stored {
            Some(session) => EntryCommand::ImportSession { generation: session.generation, restore },
            None => EntryCommand::Engine(Command::Restore(restore)),
        };
        service.submit(caller, None, command)
    };
    copies.settle(cluster, snapshots::commit_with_values(cluster, restore, commit).await)
}

/// The stable line of a stored session. The state of a role with a blob is empty.
fn read(session: &Session, image: &Image) -> Result<StableLine, RequestError> {
    if session.has_ended() {
        return Err(Refusal::Finished(session.id.clone()).into());
    }
    let mut roles = Vec::new();
    for ((stored, saved), name) in session.roles.iter().zip(session.saved_roles()).zip(&image.roles) {
        let state = saved.state.map(|state| payload(name, state)).transpose()?;
        roles.push(StableRole { base: saved.base, state, steps: stored.saved_steps().collect() });
    }
    Ok(StableLine { image: image.clone(), roles })
}

fn payload(role: &str, state: SavedState) -> Result<Payload, Refusal> {
    let (content_type, data) = match state {
        SavedState::Inline(text) => (JSON, text.into()),
        SavedState::Blob(blob) if blob.bytes > CHECKPOINT_FILE_BYTES as u64 => {
            return Err(Refusal::Limit(format!(
                "the checkpoint of role `{role}` has {} bytes, and the limit is {CHECKPOINT_FILE_BYTES}\n\
                 hint: the session is unchanged; it can finish only under the release that started it",
                blob.bytes
            )));
        }
        SavedState::Blob(blob) if blob.content == Content::File => (FILE_STATE, Bytes::new()),
        SavedState::Blob(_) => (JSON, Bytes::new()),
    };
    Ok(Payload { content_type: content_type.to_owned(), data })
}

/// Has the agents complete the checkpoints whose states are in the blob store, so that those do not pass through the leader.
async fn copy_blobs(cluster: &ClusterHandle, stored: &Session, saved: &mut Saved) -> Result<Uploads, RequestError> {
    let blobs = stored.saved_roles().map(|role| role.blob().copied());
    let checkpoints = (0..).map(RoleId).zip(blobs).zip(saved.checkpoints_mut());
    let copies = checkpoints.filter_map(|((role, blob), checkpoint)| {
        let blob = blob?;
        let session = (stored.id.clone(), stored.generation);
        let message = move |_: &Payload, request: u64, name: Name| ToStore::ImportCheckpoint {
            request,
            name,
            session: session.clone(),
            role,
            blob,
        };
        Some((checkpoint.filter(|state| state.content_type == CHECKPOINT)?, message))
    });
    let copies: Vec<_> = copies.collect();
    if copies.is_empty() {
        return Ok(Uploads::default());
    }
    // This error names the missing store, and not the size of a checkpoint that still lacks its state.
    values::links(cluster).await?;
    Uploads::store_with(cluster, (&stored.id, "a checkpoint"), copies).await
}
