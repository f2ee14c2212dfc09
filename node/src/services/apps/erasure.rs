//! Erases finished sessions, and finds out which nodes and blob stores still hold their values.
//!
//! Neither call keeps any state, so a client can repeat both on the next leader.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_proto::values::{MAX_NAMES_PER_MESSAGE, ToStore};
use rekindle_statemachine::apps::blobs::{Name, Reference};
use rekindle_statemachine::apps::command::{AppCommand, AppReply, Refusal};
use rekindle_statemachine::apps::history::{self, Draft, Page};
use rekindle_statemachine::apps::model::{Erasure, Tombstone};
use rekindle_statemachine::apps::summary::Summary;
use rekindle_statemachine::apps::workflows::qualified;
use rekindle_statemachine::command::Command;
use rekindle_statemachine::ids::{Generation, SessionId};

use super::sessions::lookup;
use super::{archive, stores, values};
use crate::raft::history::HistoryStore;
use crate::runtime::threads::run_blocking;
use crate::services::cluster::history::unreadable;
use crate::services::cluster::{ClusterService, accepted, stopping};

/// Other proposals wait while each session of an entry is looked up.
const MAX_SESSIONS: usize = 256;

/// The sessions of one entry, and the segment in which they are archived.
#[derive(Default)]
struct Group {
    segment: Option<Reference>,
    sessions: Vec<Tombstone>,
}

pub(crate) async fn erase(
    cluster: &ClusterService,
    request: v1::EraseSessionsRequest,
) -> Result<v1::EraseSessionsReply, RequestError> {
    if request.sessions.len() > MAX_SESSIONS {
        return Err(RequestError::invalid(format!("one request erases at most {MAX_SESSIONS} sessions")));
    }
    let term = cluster.consensus.leading()?;
    let _archiving = cluster.replica.apps().stores.archiving.lock().await;
    commit(cluster, term, AppCommand::Expire).await?;
    let (groups, foreign_blobs) = run_blocking(|| plan(cluster, &request.sessions))?;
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
        commit(cluster, term, AppCommand::Erase(Box::new(Erasure { sessions, others }))).await?;
    }
    Ok(v1::EraseSessionsReply { foreign_blobs: foreign_blobs.into_iter().collect() })
}

/// Answers a start or signal for a tombstone as the state machine would, because its entry would put the values back into the log.
pub(super) async fn intercept(
    cluster: &ClusterService,
    command: &AppCommand,
) -> Result<Option<AppReply>, RequestError> {
    let (id, app) = match command {
        AppCommand::Start(start) if !start.reuses_finished => {
            (&start.id, start.signal.is_none().then(|| start.app.clone()))
        }
        AppCommand::Restore(restore) => (&restore.id, Some(restore.saved.name())),
        AppCommand::Signal(signal) => (&signal.id, None),
        AppCommand::Send { id, .. } | AppCommand::Callback { id, .. } => (id, None),
        _ => return Ok(None),
    };
    let is_erased = || {
        let state = cluster.replica.state();
        let finished = || cluster.consensus.history().find(state.apps(), id).ok().flatten();
        state.apps().history().last_erasure() > 0 && finished().is_some_and(|it| it.kind.is_erased())
    };
    // A new leader may not yet have applied the tombstone's deletion.
    if !is_erased() || cluster.consensus.read_barrier().await.map(|()| !is_erased())? {
        return Ok(None);
    }
    let app = app.ok_or_else(|| Refusal::Finished(id.clone()))?;
    let summary = lookup::summary(cluster, id)?;
    let name = cluster.replica.state().apps().resolve(&app).map_or_else(|_| app.clone(), |(_, spec)| spec.name());
    let is_its_own = name == qualified(&summary.app, &summary.workflow);
    if is_its_own { Ok(Some(AppReply::Started { created: false })) } else { Err(Refusal::IdInUse(id.clone()).into()) }
}

/// Commits a command in this term. Unlike a read barrier, that also settles the earlier proposals whose outcome is unknown.
async fn commit(cluster: &ClusterService, term: u64, command: AppCommand) -> Result<(), RequestError> {
    let check_term = || match cluster.consensus.leading() {
        Ok(now) if now == term => Ok(()),
        _ => Err(cluster.consensus.not_leading()),
    };
    check_term()?;
    accepted(cluster.consensus.propose(None, Command::App(command)).await?)?;
    check_term()
}

/// Also returns the paths of the sessions' blobs that belong to the cluster from which this one was restored. That may still be running.
///
/// There is always a group, so that the nodes also rewrite their files if the sessions were deleted before.
fn plan(
    cluster: &ClusterService,
    targets: &[v1::ErasedSession],
) -> Result<(Vec<Group>, BTreeSet<String>), RequestError> {
    let (apps, store) = (cluster.replica.state().apps().clone(), cluster.consensus.history());
    let own = cluster.members.participation.affiliation().identity().map(|identity| identity.to_string());
    let (mut groups, mut foreign) = (BTreeMap::from([(None::<Name>, Group::default())]), BTreeSet::new());
    for target in targets {
        let id = SessionId(target.id.clone());
        if apps.find(&id).is_some_and(|session| session.lifecycle.started.0 == target.started_ms) {
            return Err(Refusal::Unfinished(id).into());
        }
        let finished = store.find(&apps, &id).map_err(unreadable)?;
        let Some(finished) = finished.filter(|it| it.kind.is_of_app() && !it.kind.is_erased()) else { continue };
        let Some(summary) = store.get(&history::summary_key(finished.generation)).map_err(unreadable)? else {
            continue;
        };
        let summary: Summary = history::decode(&summary).map_err(unreadable)?;
        if summary.started.0 != target.started_ms {
            continue;
        }
        if apps.remnants().any(|(session, _)| session == finished.generation) {
            let message = format!("session `{id}` still runs a step\nhint: repeat the command when that has ended");
            return Err(RequestError::Unfit { reason: "SESSION_LIVES", message });
        }
        let mut segment = None;
        for reference in references(store, finished.generation).map_err(unreadable)? {
            if own.as_ref() != Some(&reference.cluster) {
                foreign.insert(format!("{}-apps/{}", reference.cluster, reference.name));
            }
            if matches!(reference.name, Name::Archived { .. }) {
                segment = Some(reference);
            }
        }
        let group = groups.entry(segment.as_ref().map(|reference| reference.name)).or_default();
        group.segment = segment;
        group.sessions.push(summary.tombstone(&finished));
    }
    Ok((groups.into_values().collect(), foreign))
}

fn references(store: &HistoryStore, session: Generation) -> io::Result<Vec<Reference>> {
    let mut found = Vec::new();
    let range = (history::details_key(session), history::details_key(Generation(session.0.saturating_add(1))));
    for_each_record(store, range, |key, value| {
        let values = history::values(key, value).map(|(_, values)| values).unwrap_or_default();
        found.extend(values.iter().filter_map(Reference::of));
    })?;
    Ok(found)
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

pub(crate) async fn confirm(
    cluster: &ClusterService,
    request: v1::ConfirmErasureRequest,
) -> Result<v1::ConfirmErasureReply, RequestError> {
    let term = cluster.consensus.leading()?;
    cluster.consensus.read_barrier().await?;
    let mut reply = v1::ConfirmErasureReply::default();
    if request.sweep_blobs {
        reply.blob_problem = sweep(cluster, term).await.err().map(|error| error.to_string()).unwrap_or_default();
    }
    let index = cluster.replica.state().apps().history().last_erasure();
    let others = cluster.consensus.others();
    let answers = cluster.members.peer_client.ask_all(others.values().cloned().collect()).await;
    let answers = answers.iter().filter(|it| it.cluster == cluster.cluster && it.scrubbed >= index);
    let clean: BTreeSet<_> = answers.map(|it| it.node).collect();
    reply.pending_nodes.extend((cluster.consensus.scrubbed() < index).then_some(cluster.consensus.id().0));
    reply.pending_nodes.extend(others.keys().filter(|id| !clean.contains(*id)).map(|id| id.0));
    reply.pending_nodes.sort_unstable();
    Ok(reply)
}

/// Deletes every blob and segment to which nothing refers, through each agent, because their stores may differ.
async fn sweep(cluster: &ClusterService, term: u64) -> Result<(), RequestError> {
    if values::lacks_store(cluster) {
        return Ok(());
    }
    let _archiving = cluster.replica.apps().stores.archiving.lock().await;
    for link in values::links(cluster).await? {
        let link = [link];
        let listing = values::transfer(cluster, &link, |request| ToStore::List { request }, &Bytes::new()).await?;
        let listing = String::from_utf8_lossy(&listing.data).into_owned();
        let (mut segments, blobs): (Vec<Name>, Vec<Name>) = listing
            .lines()
            .filter_map(|line| line.parse::<Name>().ok())
            .partition(|name| matches!(name, Name::Archived { .. }));
        // No upload is in progress, so after this entry no other can refer to a listed segment for the first time.
        commit(cluster, term, AppCommand::Expire).await?;
        if !segments.is_empty() {
            let used = run_blocking(|| used_segments(cluster.consensus.history())).map_err(unreadable)?;
            segments.retain(|name| !used.contains(name));
        }
        let mut garbage = stores::garbage(&cluster.consensus, &cluster.replica, blobs).await.ok_or_else(stopping)?;
        garbage.append(&mut segments);
        for names in garbage.chunks(MAX_NAMES_PER_MESSAGE) {
            let delete = |request| ToStore::Delete { request, names: names.to_vec() };
            values::transfer(cluster, &link, delete, &Bytes::new()).await?;
        }
    }
    Ok(())
}

fn used_segments(store: &HistoryStore) -> io::Result<BTreeSet<Name>> {
    let mut used = BTreeSet::new();
    for_each_record(store, Page::keys(Generation(0)), |_, value| {
        used.extend(history::segment_of(value).map(|segment| segment.name));
    })?;
    Ok(used)
}
