//! Finds an app session by its id, in the state or in the history, and reads its details, timeline, journals, outputs and log for clients.

use std::collections::BTreeMap;

use bytes::Bytes;
use rekindle_model::cluster::features::Level;
use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::import::NO_REVISION;
use rekindle_model::interactions::effects::Call;
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::reply::Refusal;
use rekindle_model::revision::{Revision, unknown_role};
use rekindle_model::rollback::Origin;
use rekindle_model::session::activity::Log;
use rekindle_model::session::lifecycle::Phase;
use rekindle_model::session::provenance::ERASED_LABEL;
use rekindle_model::session::saved::Saved;
use rekindle_model::session::summary::{Details, Summary};
use rekindle_model::session::timeline::cut;
use rekindle_model::session::{Outputs, Session, with_suffix};
use rekindle_proto::convert::{apps as convert, timeline};
use rekindle_proto::status::{RequestError, SESSION_ERASED};
use rekindle_proto::v1;
use rekindle_protocol::image::RoleId;
use rekindle_state::history;
use rekindle_state::tables::handles::{HeadRef, SessionRef};
use rekindle_statemachine::views::cursors::cursors;
use rekindle_statemachine::views::forks::borrowed;
use rekindle_statemachine::views::reach::Reach;
use serde::de::DeserializeOwned;

use super::graph;
use super::stored::{self, Stored};
use crate::leader::blobs::archive;
use crate::leader::handle::{ClusterHandle, unreadable};
use crate::leader::offloading;
use crate::runtime::threads::run_blocking;

pub(crate) enum Found {
    Unfinished(SessionRef, Revision),
    /// Also an unfinished [`Stored`] session, which changes as little.
    Finished(Box<(Summary, Details)>),
}

enum Located {
    Unfinished(HeadRef, Revision),
    Finished(Generation),
    Stored(Box<Stored>),
}

fn unknown(id: &SessionId) -> RequestError {
    Refusal::UnknownSession(SessionId(excerpt(&id.0, limits::ID_BYTES))).into()
}

/// The records of a finished session may expire before they are read.
fn locate(cluster: &ClusterHandle, id: &SessionId, only: Option<Generation>) -> Result<Located, RequestError> {
    let is_meant = |generation: Generation| only.is_none_or(|only| only == generation);
    let machine = cluster.replica.machine();
    if let Some((session, revision)) =
        machine.state().apps().share(id).filter(|(session, _)| is_meant(session.generation))
    {
        return Ok(Located::Unfinished(session, revision));
    }
    // A session that has a successor has left its id to that.
    for id in std::iter::once(id.clone()).chain(only.map(|generation| with_suffix(id, generation))) {
        let finished = cluster.consensus.history().find(machine.state().apps(), &id).map_err(unreadable)?;
        if let Some(finished) = finished.filter(|finished| finished.kind.is_of_app() && is_meant(finished.generation)) {
            return Ok(Located::Finished(finished.generation));
        }
    }
    drop(machine);
    let stored = stored::find(cluster, id)?.filter(|stored| is_meant(stored.summary.generation));
    stored.map(|stored| Located::Stored(Box::new(stored))).ok_or_else(|| unknown(id))
}

/// The generation of the session that [`find`] would return.
pub(crate) fn generation(
    cluster: &ClusterHandle,
    id: &SessionId,
    only: Option<Generation>,
) -> Result<Generation, RequestError> {
    match locate(cluster, id, only)? {
        Located::Unfinished(session, _) => Ok(session.generation),
        Located::Finished(generation) => Ok(generation),
        Located::Stored(stored) => Ok(stored.summary.generation),
    }
}

pub(crate) fn exists(cluster: &ClusterHandle, id: &SessionId) -> Result<bool, RequestError> {
    let machine = cluster.replica.machine();
    let finished = cluster.consensus.history().find(machine.state().apps(), id).map_err(unreadable)?;
    Ok(machine.state().apps().find(id).is_some() || finished.is_some_and(|finished| finished.kind.is_of_app()))
}

/// Unlike [`find`], this never needs the blob store.
pub(crate) fn summary(cluster: &ClusterHandle, id: &SessionId) -> Result<Summary, RequestError> {
    match locate(cluster, id, None)? {
        Located::Unfinished(session, revision) => Ok(Summary::of(&session, &revision)),
        Located::Finished(generation) => read(cluster, &history::summary_key(generation))?.ok_or_else(|| unknown(id)),
        Located::Stored(stored) => Ok(stored.summary),
    }
}

/// Finds a session by id. If `only` is given, a session with the same id but another generation does not match.
pub(crate) async fn find(
    cluster: &ClusterHandle,
    id: &SessionId,
    only: Option<Generation>,
) -> Result<Found, RequestError> {
    let generation = loop {
        match locate(cluster, id, only)? {
            Located::Unfinished(session, revision) => {
                let found = match session.loaded() {
                    Ok(session) => Some((session, revision)),
                    Err(_) => offloading::read(cluster, session.generation).await?,
                };
                // Otherwise it has just finished.
                if let Some((session, revision)) = found {
                    return Ok(Found::Unfinished(session, revision));
                }
            }
            Located::Finished(generation) => break generation,
            Located::Stored(stored) => {
                let details = stored.details(cluster).ok_or_else(|| unknown(id))?;
                return Ok(Found::Finished(Box::new((stored.summary, details))));
            }
        }
    };
    let summary: Summary = read(cluster, &history::summary_key(generation))?.ok_or_else(|| unknown(id))?;
    let Some(stored) = stored_details(cluster, generation)? else {
        if !summary.labels.contains_key(ERASED_LABEL) {
            return Err(unknown(id));
        }
        let message = format!("session `{id}` has finished, and its values were erased");
        return Err(RequestError::Unfit { reason: SESSION_ERASED, message });
    };
    let details = match history::segment_of(&stored) {
        Some(segment) => archive::load(cluster, &segment).await?.details(generation),
        None => history::decode(&stored).map(Some),
    };
    let details = details.map_err(unreadable)?.ok_or_else(|| unreadable("the session is missing from its segment"))?;
    Ok(Found::Finished(Box::new((summary, details))))
}

/// The journals of a finished session; `None` if the history has none.
async fn journals(cluster: &ClusterHandle, session: Generation) -> Result<Option<Saved>, RequestError> {
    if let Some(saved) = read(cluster, &history::journals_key(session))? {
        return Ok(Some(saved));
    }
    match stored_details(cluster, session)?.and_then(|stored| history::segment_of(&stored)) {
        Some(segment) => archive::load(cluster, &segment).await?.journals(session).map_err(unreadable),
        None => Ok(None),
    }
}

fn stored_details(cluster: &ClusterHandle, session: Generation) -> Result<Option<Bytes>, RequestError> {
    cluster.consensus.history().get(&history::details_key(session)).map_err(unreadable)
}

fn read<T: DeserializeOwned>(cluster: &ClusterHandle, key: &[u8]) -> Result<Option<T>, RequestError> {
    let value = cluster.consensus.history().get(key).map_err(unreadable)?;
    value.map(|value| history::decode(&value).map_err(unreadable)).transpose()
}

/// The session's details without questions that already have an answer. The state keeps those until the agent consumes the answer.
fn shown_details(session: &Session, revision: &Revision) -> Details {
    let mut details = Details::shown(session, revision);
    for (role, shown) in (0..).map(RoleId).zip(&mut details.roles) {
        shown
            .question
            .take_if(|question| question.answers.iter().any(|label| session.signals.has_buffered(role, label)));
    }
    details
}

/// The parent's own record has only the start and the end of a child.
fn mark_paused_children(cluster: &ClusterHandle, timeline: &mut v1::AppTimeline) {
    let machine = cluster.replica.machine();
    for entry in &mut timeline.entries {
        if entry.kind() == v1::AppTimelineKind::Child
            && entry.outcome() == v1::AppOutcome::Running
            && machine
                .state()
                .apps()
                .find(&SessionId(entry.session.clone()))
                .is_some_and(|it| it.lifecycle.phase == Phase::Paused)
        {
            entry.set_outcome(v1::AppOutcome::Paused);
        }
    }
}

fn is_fork(details: &Details) -> bool {
    details.rollbacks.iter().any(|rollback| rollback.origin == Origin::Fork)
}

impl Found {
    /// A copy for a rewind or fork; `None` if the history has none.
    pub(crate) async fn journals(&self, cluster: &ClusterHandle) -> Result<Option<Saved>, RequestError> {
        match self {
            Found::Unfinished(session, revision) => {
                Ok(Some(run_blocking(|| Saved::for_forks(session, &revision.spec))))
            }
            Found::Finished(record) => journals(cluster, record.0.generation).await,
        }
    }

    /// Whether it is a [`Stored`] session.
    pub(crate) fn is_stored(&self) -> bool {
        matches!(self, Found::Finished(record) if record.0.revision == NO_REVISION)
    }

    pub(crate) fn unfinished(&self) -> Option<&Session> {
        if let Found::Unfinished(session, _) = self { Some(session) } else { None }
    }

    pub(crate) fn generation(&self) -> Generation {
        match self {
            Found::Unfinished(session, _) => session.generation,
            Found::Finished(record) => record.0.generation,
        }
    }

    pub(crate) fn summary(&self) -> Summary {
        match self {
            Found::Unfinished(session, revision) => Summary::of(&**session, revision),
            Found::Finished(record) => record.0.clone(),
        }
    }

    pub(crate) fn details(&self) -> Details {
        match self {
            Found::Unfinished(session, revision) => shown_details(session, revision),
            Found::Finished(record) => record.1.clone(),
        }
    }

    pub(crate) fn into_details(self) -> Details {
        match self {
            Found::Unfinished(session, revision) => shown_details(&session, &revision),
            Found::Finished(record) => record.1,
        }
    }

    pub(crate) async fn timeline(&self, cluster: &ClusterHandle) -> Result<v1::AppTimeline, RequestError> {
        let saved = match self {
            Found::Finished(record) if is_fork(&record.1) => journals(cluster, record.0.generation).await?,
            // Here the journals only tell which steps can be forked, which does not justify an error.
            Found::Finished(record) => journals(cluster, record.0.generation).await.unwrap_or_default(),
            Found::Unfinished(..) => None,
        };
        let mut timeline =
            run_blocking(|| self.timeline_with(saved.as_ref(), cluster.replica.machine().state().level()));
        mark_paused_children(cluster, &mut timeline);
        Ok(timeline)
    }

    /// `saved` has the journals of a finished session.
    fn timeline_with(&self, saved: Option<&Saved>, level: Level) -> v1::AppTimeline {
        let shown = convert::session(self.summary(), self.details());
        let mut standing = shown.orphaned_steps.clone();
        standing.extend(shown.resolved_steps.iter().filter_map(|it| it.step.clone()));
        let (mut timeline, reach) = match self {
            Found::Unfinished(session, revision) => {
                let network = session.network(&revision.spec);
                let roles: Vec<_> = shown.roles.iter().map(|role| (role.name.as_str(), false)).collect();
                let ledger = session.peek_rollbacks();
                let unresolved = ledger.iter().flat_map(|it| it.unresolved());
                standing.extend(unresolved.map(|it| rekindle_proto::convert::rollbacks::step(&it, &roles)));
                let graphs = graph::graphs(network, &cursors(session, &revision.spec));
                let steps = borrowed::of_session(session);
                let recorded = timeline::timeline(&session.past.activity.timeline, steps, &shown);
                (v1::AppTimeline { graphs, ..recorded }, Reach::of_session(session, &revision.spec))
            }
            Found::Finished(record) => {
                let steps = saved.filter(|_| is_fork(&record.1)).map_or_default(borrowed::of_saved);
                (timeline::timeline(&record.1.timeline, steps, &shown), saved.map_or_default(Reach::of_saved))
            }
        };
        let roles: BTreeMap<&str, RoleId> =
            shown.roles.iter().map(|it| it.name.as_str()).zip((0..).map(RoleId)).collect();
        let reopened = match self {
            Found::Unfinished(session, revision) => {
                Some((session.reopened_until(&revision.spec, level, |_| false), revision))
            }
            Found::Finished(_) => None,
        };
        let repairs = reopened.as_ref().map_or_default(|(it, revision)| Reach::exact(it, &revision.spec));
        let ledger = reopened.as_ref().and_then(|(session, _)| session.peek_rollbacks());
        for step in timeline.entries.iter_mut().filter(|entry| !entry.key.is_empty()) {
            let Some(&role) = roles.get(step.role.as_str()) else { continue };
            step.refuses_rewind = !reach.allows_rewind(role, &step.key);
            let has_succeeded = step.outcome() == v1::AppOutcome::Succeeded;
            step.refuses_result = !repairs.allows_rewind(role, &step.key)
                || ledger.as_ref().is_some_and(|it| it.result_refusal(role, &step.key, has_succeeded).is_some());
            step.refuses_fork = !reach.allows_fork(role, &step.key);
            let call = ledger.as_ref().and_then(|it| it.effects_of(role)?.call(&step.key));
            if let Some(json) = call.and_then(Call::progress).filter(|_| !has_succeeded && step.undone_ms == 0) {
                step.progress = cut(json, limits::PREVIEW_BYTES);
            }
        }
        timeline::mark_standing(&mut timeline, standing);
        timeline
    }

    pub(crate) fn role_names(&self) -> Vec<String> {
        match self {
            Found::Unfinished(session, revision) => {
                session.network(&revision.spec).roles.iter().map(|role| role.name.clone()).collect()
            }
            Found::Finished(record) => record.1.roles.iter().map(|role| role.name.clone()).collect(),
        }
    }

    /// Looks up a role by name. An empty name selects the role whose return value is the session's result.
    pub(crate) fn role(&self, name: &str) -> Result<RoleId, RequestError> {
        let names = self.role_names();
        match self {
            Found::Unfinished(session, revision) if name.is_empty() => {
                Ok(revision.spec.result_role_in(session.network(&revision.spec)))
            }
            Found::Finished(record) if name.is_empty() => Ok(record.1.result_role),
            _ => (0..)
                .map(RoleId)
                .zip(&names)
                .find_map(|(id, its)| (its == name).then_some(id))
                .ok_or_else(|| unknown_role(name, &names).into()),
        }
    }

    pub(crate) fn outputs(&self, role: RoleId) -> &Outputs {
        match self {
            Found::Unfinished(session, _) => &session.past.roles[role.index()].outputs,
            Found::Finished(record) => &record.1.roles[role.index()].outputs,
        }
    }

    pub(crate) fn log(&self) -> &Log {
        match self {
            Found::Unfinished(session, _) => &session.past.activity.log,
            Found::Finished(record) => &record.1.log,
        }
    }
}
