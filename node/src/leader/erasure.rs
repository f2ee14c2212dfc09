//! Replaces finished sessions by tombstones, which keep none of their values, and finds out which nodes and blob stores still hold those.
//! Also keeps later starts and signals for a tombstone out of the log.
//!
//! Neither call keeps any state, so a client can repeat both on the next leader. [`procedure`] combines them with a selection.

mod blobs;
mod candidates;
mod doubts;
mod family;
pub(crate) mod procedure;
mod receipt;
mod schedules;
mod selection;

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::command::{Command, Erasure, Start, Tombstone};
use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::limits::VALUE_BYTES;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::revision::workflows::qualified;
use rekindle_model::session::summary::Summary;
use rekindle_model::values::blobs::{Name, Reference, value_directory};
use rekindle_model::values::payload::Payload;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_state::entry::EntryCommand;
use rekindle_state::history::{self, Draft, tombstone};

use super::blobs::archive;
use super::handle::{ClusterHandle, accepted, unreadable};
use super::queries::lookup;
use crate::runtime::threads::run_blocking;

/// Other proposals wait while each session of an entry is looked up.
const MAX_SESSIONS: usize = 256;

/// The sessions of one entry, and the segment in which they are archived.
#[derive(Default)]
struct Group {
    segment: Option<Reference>,
    sessions: Vec<Tombstone>,
}

pub(crate) async fn erase(
    cluster: &ClusterHandle,
    request: v1::EraseSessionsRequest,
) -> Result<v1::EraseSessionsReply, RequestError> {
    if request.sessions.len() > MAX_SESSIONS {
        return Err(RequestError::invalid(format!("one request erases at most {MAX_SESSIONS} sessions")));
    }
    let term = cluster.consensus.leading()?;
    let _archiving = cluster.replica.notifications().stores.archiving.lock().await;
    commit(cluster, term, Command::Expire).await?;
    let (groups, mut reply) = run_blocking(|| plan(cluster, &request.sessions))?;
    for Group { segment, sessions } in groups {
        let mut others = None;
        if let Some(reference) = segment {
            let stored = archive::load(cluster, &reference).await?;
            let erased: BTreeSet<Generation> = sessions.iter().map(|session| session.generation).collect();
            let store = cluster.consensus.history();
            let draft = run_blocking(|| Draft::remainder(stored, &reference, &erased, |key| store.get(key)));
            let draft = draft.map_err(unreadable)?;
            if let Some(draft) = draft {
                others = Some(archive::upload(cluster, draft).await?);
            }
        }
        commit(cluster, term, Command::Erase(Box::new(Erasure { sessions, others }))).await?;
    }
    // The blobs count as remaining unless the agents can tell that they do not.
    if !reply.foreign_blobs.is_empty()
        && let Ok(remaining) = blobs::find(cluster, &reply.foreign_blobs).await
    {
        reply.foreign_blobs.retain(|path| remaining.contains(path));
    }
    Ok(reply)
}

/// Answers a start or signal for a tombstone as the state machine would, because its entry would put the values back into the log.
pub(crate) async fn intercept(cluster: &ClusterHandle, command: &Command) -> Result<Option<Reply>, RequestError> {
    match command {
        Command::Start(start) => intercept_request(cluster, start).await,
        Command::Restore(restore) => intercept_start(cluster, &restore.id, &restore.saved.name()).await,
        Command::Signal(signal) => intercept_signal(cluster, &signal.id).await.map(|()| None),
        Command::Send { id, .. } | Command::Callback { id, .. } => intercept_signal(cluster, id).await.map(|()| None),
        _ => Ok(None),
    }
}

/// Like [`intercept`], before a start's large input goes to the blob store.
pub(crate) async fn intercept_upload(
    cluster: &ClusterHandle,
    start: &Start,
    input: &Payload,
) -> Result<Option<Reply>, RequestError> {
    if input.data.len() > VALUE_BYTES { intercept_request(cluster, start).await } else { Ok(None) }
}

async fn intercept_request(cluster: &ClusterHandle, start: &Start) -> Result<Option<Reply>, RequestError> {
    match (start.reuses_finished, &start.signal) {
        (true, _) => Ok(None),
        (false, Some(_)) => intercept_signal(cluster, &start.id).await.map(|()| None),
        (false, None) => intercept_start(cluster, &start.id, &start.app).await,
    }
}

/// The reply to a start of `app`, if the id is that of a tombstone.
pub(crate) async fn intercept_start(
    cluster: &ClusterHandle,
    id: &SessionId,
    app: &str,
) -> Result<Option<Reply>, RequestError> {
    if !is_tombstone(cluster, id).await? {
        return Ok(None);
    }
    let summary = lookup::summary(cluster, id)?;
    let name =
        cluster.replica.machine().state().apps().resolve(app).map_or_else(|_| app.to_owned(), |(_, spec)| spec.name());
    let is_its_own = name == qualified(&summary.app, &summary.workflow);
    if is_its_own { Ok(Some(Reply::Started { created: false })) } else { Err(Refusal::IdInUse(id.clone()).into()) }
}

/// Refuses a signal for a tombstone.
pub(crate) async fn intercept_signal(cluster: &ClusterHandle, id: &SessionId) -> Result<(), RequestError> {
    if is_tombstone(cluster, id).await? { Err(Refusal::Finished(id.clone()).into()) } else { Ok(()) }
}

async fn is_tombstone(cluster: &ClusterHandle, id: &SessionId) -> Result<bool, RequestError> {
    let is_erased = || {
        let machine = cluster.replica.machine();
        let finished = || cluster.consensus.history().find(machine.state().apps(), id).ok().flatten();
        machine.state().apps().history().last_erasure() > 0 && finished().is_some_and(|it| it.kind.is_erased())
    };
    // A new leader may not yet have applied the tombstone's deletion.
    Ok(is_erased() && cluster.consensus.read_barrier().await.map(|()| is_erased())?)
}

/// Commits a command in this term. Unlike a read barrier, that also settles the earlier proposals whose outcome is unknown.
async fn commit(cluster: &ClusterHandle, term: u64, command: Command) -> Result<(), RequestError> {
    let check_term = || match cluster.consensus.leading() {
        Ok(now) if now == term => Ok(()),
        _ => Err(cluster.consensus.not_leading()),
    };
    check_term()?;
    accepted(cluster.consensus.propose(None, EntryCommand::Engine(command)).await?)?;
    check_term()
}

/// The reply has the paths among the [`Summary::erased_blobs`] of the sessions, or without sessions those of all tombstones. The cluster
/// from which this one was restored may still be running, so its blobs are only reported.
///
/// There is always a group, so that the nodes also rewrite their files if the sessions were deleted before.
fn plan(
    cluster: &ClusterHandle,
    targets: &[v1::ErasedSession],
) -> Result<(Vec<Group>, v1::EraseSessionsReply), RequestError> {
    let (apps, store) = (cluster.replica.machine().state().apps().clone(), cluster.consensus.history());
    let (own, mut groups) = (blobs::own_directory(cluster), BTreeMap::from([(None::<Name>, Group::default())]));
    let mut paths =
        if targets.is_empty() { blobs::of_tombstones(cluster).map_err(unreadable)? } else { BTreeSet::new() };
    let (now, mut unrecorded) = (*cluster.replica.applied().borrow(), Vec::new());
    let mut erased_at = None;
    for target in targets {
        let id = SessionId(target.id.clone());
        if apps.find(&id).is_some_and(|session| session.lifecycle.started.0 == target.started_ms) {
            return Err(Refusal::Unfinished(id).into());
        }
        let finished = store.find(&apps, &id).map_err(unreadable)?;
        let Some(finished) = finished.filter(|it| it.kind.is_of_app()) else { continue };
        let Some(summary) = store.get(&history::summary_key(finished.generation)).map_err(unreadable)? else {
            continue;
        };
        let mut summary: Summary = history::decode(&summary).map_err(unreadable)?;
        if summary.started.0 != target.started_ms {
            continue;
        }
        if finished.kind.is_erased() {
            unrecorded.extend((summary.erased_at == 0).then(|| target.id.clone()));
            // Every sweep that the state has recorded has followed the erasures of 0.7.0.
            erased_at = erased_at.max(Some(summary.erased_at.max(1)));
            paths.extend(summary.erased_blobs);
            continue;
        }
        if apps.remnants().any(|(session, _)| session == finished.generation) {
            let message = format!("session `{id}` still runs a step\nhint: repeat the command when that has ended");
            return Err(RequestError::Unfit { reason: "SESSION_LIVES", message });
        }
        let (mut segment, mut erased_blobs) = (None, BTreeSet::new());
        for reference in blobs::references(store, finished.generation).map_err(unreadable)?.0 {
            erased_blobs.extend(own.clone());
            if own != Some(value_directory(&reference.cluster)) {
                erased_blobs.insert(reference.path());
            }
            if matches!(reference.name, Name::Archived { .. }) {
                segment = Some(reference);
            }
        }
        summary.erased_blobs = erased_blobs.iter().cloned().collect();
        (summary.erased_at, erased_at) = (now, Some(now));
        paths.append(&mut erased_blobs);
        let group = groups.entry(segment.as_ref().map(|reference| reference.name)).or_default();
        group.segment = segment;
        group.sessions.push(tombstone(&summary, &finished));
    }
    let foreign_blobs = paths.into_iter().filter(|path| path.contains('/')).collect();
    let reply = v1::EraseSessionsReply { foreign_blobs, erased_at: erased_at.unwrap_or(now), unrecorded };
    Ok((groups.into_values().collect(), reply))
}

pub(crate) async fn confirm(
    cluster: &ClusterHandle,
    request: v1::ConfirmErasureRequest,
) -> Result<v1::ConfirmErasureReply, RequestError> {
    let term = cluster.consensus.leading()?;
    cluster.consensus.read_barrier().await?;
    let mut reply = v1::ConfirmErasureReply::default();
    if request.sweep_blobs {
        reply.blob_problem =
            clear_stores(cluster, term, &request).await.err().map_or_default(|error| error.to_string());
    }
    let index = cluster.replica.machine().state().apps().history().last_erasure();
    let others = cluster.consensus.others();
    let answers = cluster.members.peer_client.ask_all(others.values().cloned().collect()).await;
    let answers = answers.iter().filter(|it| it.cluster == cluster.cluster && it.scrubbed >= index);
    let clean: BTreeSet<_> = answers.map(|it| it.node).collect();
    reply.pending_nodes.extend((cluster.consensus.scrubbed() < index).then_some(cluster.consensus.id().0));
    reply.pending_nodes.extend(others.keys().filter(|id| !clean.contains(*id)).map(|id| id.0));
    reply.pending_nodes.sort_unstable();
    Ok(reply)
}

async fn clear_stores(
    cluster: &ClusterHandle,
    term: u64,
    request: &v1::ConfirmErasureRequest,
) -> Result<(), RequestError> {
    let swept = blobs::sweep(cluster, term).await?;
    if request.assume_gone {
        doubts::dismiss(cluster, term, &swept).await
    } else {
        doubts::check(cluster, request).await
    }
}
