//! Finds the sessions that an erasure includes, and the related ones that it leaves.
//!
//! A child or a fork records its ancestors, so it is found although some of them were deleted. A session from before feature level 11 names
//! its source only in a label, which a user may have set: it is included if other records support that label, and otherwise only named.
//! A run that has left its id to a successor is called `ID@GENERATION`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use rekindle_model::ids::SessionId;
use rekindle_model::rollback::Origin;
use rekindle_model::session::provenance::{ORIGINAL_LABEL, PARENT_LABEL, possible_parents, unnumbered};
use rekindle_model::session::summary::Summary;
use rekindle_proto::convert::children::Children;
use rekindle_proto::status::{RequestError, SESSION_ERASED};
use rekindle_proto::v1::{AppAncestor, AppSession};

use crate::leader::handle::ClusterHandle;
use crate::leader::queries::lookup::{self, Found};
use crate::runtime::threads::TimeSlice;

type Result<T> = std::result::Result<T, RequestError>;

const SOURCE_LABELS: [&str; 2] = [PARENT_LABEL, ORIGINAL_LABEL];

/// The times at which an id meant one session, and that session's level if it is erased.
type Run = (RangeInclusive<u64>, Option<usize>);

#[derive(Default)]
pub(super) struct Family {
    /// Each session is in a later level than the one through which it was found.
    pub(super) levels: BTreeMap<usize, Vec<AppSession>>,
    /// The related sessions that may stay, each with the values that it has.
    pub(super) copies: BTreeMap<String, String>,
    /// The sessions that stay because only a label or an id links them, or an ancestor of theirs, to an erased session. By id, with that source.
    pub(super) unproven: BTreeMap<String, String>,
    /// Those of the `unproven` sessions that may be descendants, because no complete timeline says otherwise.
    pub(super) left: BTreeSet<String>,
    /// By id. A later run overrides an earlier one.
    runs: BTreeMap<String, Vec<Run>>,
    /// The level of each erased session, by its generation.
    generations: BTreeMap<u64, usize>,
    timelines: Timelines,
}

impl Family {
    pub(super) fn sessions(&self) -> impl Iterator<Item = &AppSession> {
        self.levels.values().flatten()
    }

    /// Includes the `roots`, given by generation, the earlier runs of `ids` unless they have another value for one of `labels`, and the descendants of all.
    /// The `candidates` are sorted, oldest first.
    pub(super) async fn of(
        cluster: &ClusterHandle,
        candidates: &[AppSession],
        roots: &BTreeSet<u64>,
        ids: &BTreeSet<String>,
        labels: &BTreeMap<String, String>,
    ) -> Result<Self> {
        // A label does not select the children of a deleted earlier run, which may have been another customer's.
        let named: BTreeSet<&str> = ids.iter().filter(|_| labels.is_empty()).map(String::as_str).collect();
        let runs = named.iter().map(|id| ((*id).to_owned(), vec![(0..=u64::MAX, Some(0))])).collect();
        let mut family = Family { runs, ..Family::default() };
        let mut slice = TimeSlice::begin();
        for session in candidates {
            slice.yield_if_over().await;
            let id = &session.id;
            let started = session.started_ms;
            let inherited =
                family.level_of_ancestors(cluster, session, &named, candidates).await?.map(|level| level + 1);
            let mut level = inherited.or(roots.contains(&session.generation).then_some(0));
            if let Some((former, generation)) = unnumbered(id)
                && (level.is_some() || ids.contains(former))
                && session.generation == generation
            {
                if labels.iter().all(|(name, value)| session.labels.get(name).is_none_or(|own| own == value)) {
                    level = level.or(Some(1));
                }
                let (other, order) = if level.is_some() { (former, "later") } else { (id.as_str(), "earlier") };
                family
                    .copies
                    .insert(other.to_owned(), format!("the signals that it shares as the {order} run of an id"));
                family.runs.entry(former.to_owned()).or_default().push((started..=session.finished_ms, level));
            }
            let is_known = |id: &str| family.runs.get(id).into_iter().flatten().any(|(at, _)| at.contains(&started));
            if let Some(former) = source(session).filter(|it| level.is_none() && ids.contains(*it) && !is_known(it)) {
                family.copies.insert(id.clone(), format!("values of a deleted run of {former}, whose labels are lost"));
            }
            let Some(level) = level else {
                family.name_if_labelled(session);
                continue;
            };
            family.unproven.remove(id);
            family.left.remove(id);
            if let Some(source) = source(session).filter(|_| inherited.is_none()) {
                let holder = holder(candidates, source, started);
                if existed(cluster, holder, started)? {
                    family.copies.insert(holder.to_owned(), format!("the input and other values of {id}"));
                }
            }
            family.runs.entry(id.clone()).or_default().push((started..=u64::MAX, Some(level)));
            family.generations.insert(session.generation, level);
            family.levels.entry(level).or_default().push(session.clone());
        }
        for (id, source) in &family.unproven {
            let values = format!(
                "values of {source} if it descends from that, which the cluster has not recorded: check it, and erase it by its id"
            );
            family.copies.entry(id.clone()).or_insert(values);
        }
        Ok(family)
    }

    /// The highest level of the session's erased ancestors. All runs of the `named` ids count as erased, also those that were deleted.
    async fn level_of_ancestors(
        &mut self,
        cluster: &ClusterHandle,
        session: &AppSession,
        named: &BTreeSet<&str>,
        all: &[AppSession],
    ) -> Result<Option<usize>> {
        let level_of = |it: &AppAncestor| {
            self.generations.get(&it.generation).copied().or(named.contains(it.id.as_str()).then_some(0))
        };
        let recorded = session.provenance.iter().flat_map(|it| &it.ancestors).filter_map(level_of).max();
        let Some(source) = source(session).filter(|_| recorded.is_none()) else { return Ok(recorded) };
        if let Some(level) = self.level_of_relabelled(cluster, session, all).await? {
            return Ok(Some(level));
        }
        let labelled = if session.provenance.is_none() { self.level_of_label(cluster, session)? } else { None };
        if labelled.is_some() {
            let timeline = self.timelines.of(cluster, holder(all, source, session.started_ms)).await?;
            let is_complete = timeline.is_complete;
            if timeline.lists(session)
                || is_fork_of(cluster, session, source).await?
                || (!is_complete && has_id_of_child(session) && self.has_started_below(cluster, session, all).await?)
            {
                return Ok(labelled);
            }
            // No timeline lists a fork, or a child from before feature level 6.
            let may_descend = !is_complete || session.labels.contains_key(ORIGINAL_LABEL) || has_id_of_child(session);
            self.name(session, source, may_descend);
        } else if self.unproven.contains_key(source) {
            self.name(session, source, self.left.contains(source));
        }
        Ok(None)
    }

    /// For a session whose parent is deleted, or has lost a part of its timeline: whether it has started during an erased session that its id
    /// names, and whose timeline allows that id.
    async fn has_started_below(
        &mut self,
        cluster: &ClusterHandle,
        session: &AppSession,
        all: &[AppSession],
    ) -> Result<bool> {
        for parent in possible_parents(&session.id) {
            let holder = holder(all, parent, session.started_ms);
            let was_running = |it: &AppSession| (it.started_ms..it.finished_ms).contains(&session.started_ms);
            if let Some(ancestor) = self.levels.values().flatten().find(|it| it.id == holder) {
                return Ok(
                    was_running(ancestor) && self.timelines.of(cluster, holder).await?.allows(parent, &session.id)
                );
            }
        }
        Ok(false)
    }

    /// Names a session that a client has started during an erased one, with that as its `parent`. A step may have passed values to it.
    fn name_if_labelled(&mut self, session: &AppSession) {
        let Some(parent) = session.labels.get(PARENT_LABEL).filter(|_| source(session).is_none()) else { return };
        let was_running = |it: &AppSession| (it.started_ms..=it.finished_ms).contains(&session.started_ms);
        if self.sessions().any(|it| it.id == *parent && was_running(it)) {
            self.name(session, parent, false);
        }
    }

    fn name(&mut self, session: &AppSession, source: &str, may_descend: bool) {
        self.unproven.insert(session.id.clone(), source.to_owned());
        self.left.extend(may_descend.then(|| session.id.clone()));
    }

    /// For a child without provenance that has changed its label: the level of the erased session that its id names, if that has the
    /// child in its timeline. Names the child if that timeline may have lost it.
    async fn level_of_relabelled(
        &mut self,
        cluster: &ClusterHandle,
        child: &AppSession,
        all: &[AppSession],
    ) -> Result<Option<usize>> {
        if child.provenance.is_some() || has_id_of_child(child) {
            return Ok(None);
        }
        for parent in possible_parents(&child.id) {
            let Some(runs) = self.runs.get(parent) else { continue };
            let level = runs.iter().rfind(|(times, _)| times.contains(&child.started_ms)).and_then(|(_, level)| *level);
            if level.is_none() {
                continue;
            }
            let timeline = self.timelines.of(cluster, holder(all, parent, child.started_ms)).await?;
            if timeline.lists(child) {
                return Ok(level);
            }
            if !timeline.is_complete {
                self.name(child, parent, true);
            }
        }
        Ok(None)
    }

    /// The level of the nearest ancestor that the session's label suggests and that has not been deleted, if that is erased. The id of a
    /// deleted child still names its ancestors, because it is `PARENT:ROLE:NAME`.
    fn level_of_label(&self, cluster: &ClusterHandle, session: &AppSession) -> Result<Option<usize>> {
        let Some(source) = source(session) else { return Ok(None) };
        let ancestors = [vec![source], possible_parents(source)].concat();
        let run = |id: &str| self.runs.get(id)?.iter().rfind(|(times, _)| times.contains(&session.started_ms));
        let known = ancestors.iter().enumerate().find_map(|(nearer, id)| Some((nearer, run(id)?.1)));
        let Some((nearer, level)) = known else { return Ok(None) };
        for id in &ancestors[..nearer] {
            if existed(cluster, id, session.started_ms)? {
                return Ok(None);
            }
        }
        Ok(level)
    }
}

/// The id of the session's parent or original. It is only a label's claim if the session has no provenance.
pub(super) fn source(session: &AppSession) -> Option<&str> {
    match &session.provenance {
        Some(provenance) => provenance.ancestors.first().map(|source| source.id.as_str()),
        None => SOURCE_LABELS.iter().find_map(|label| session.labels.get(*label)).map(String::as_str),
    }
}

/// Whether the label names this original, and the session's own record shows that it is a fork.
async fn is_fork_of(cluster: &ClusterHandle, session: &AppSession, source: &str) -> Result<bool> {
    if session.labels.get(ORIGINAL_LABEL).is_none_or(|original| original != source) {
        return Ok(false);
    }
    let details = find(cluster, &session.id).await?.map(Found::into_details);
    Ok(details.is_some_and(|details| details.rollbacks.iter().any(|it| it.origin == Origin::Fork)))
}

/// Whether the session's id is `PARENT:ROLE:NAME`, with the parent that its label names.
fn has_id_of_child(session: &AppSession) -> bool {
    let rest = session.labels.get(PARENT_LABEL).and_then(|parent| session.id.strip_prefix(parent.as_str()));
    rest.and_then(|rest| rest.strip_prefix(':')).is_some_and(|rest| rest.contains(':'))
}

/// The present id of the session that had the id `source` at that time.
fn holder<'a>(all: &'a [AppSession], source: &'a str, at_ms: u64) -> &'a str {
    let was_source = |it: &&AppSession| {
        unnumbered(&it.id).is_some_and(|(former, _)| former == source)
            && (it.started_ms..=it.finished_ms).contains(&at_ms)
    };
    all.iter().find(was_source).map_or(source, |it| it.id.as_str())
}

/// Whether an app's session has this id, and had started by then.
fn existed(cluster: &ClusterHandle, id: &str, at_ms: u64) -> Result<bool> {
    let summary: Option<Summary> = unless_gone(lookup::summary(cluster, &SessionId(id.to_owned())))?;
    Ok(summary.is_some_and(|summary| summary.started.0 <= at_ms))
}

async fn find(cluster: &ClusterHandle, id: &str) -> Result<Option<Found>> {
    unless_gone(lookup::find(cluster, &SessionId(id.to_owned()), None).await)
}

fn unless_gone<T>(found: Result<T>) -> Result<Option<T>> {
    match found {
        Err(error) if ["UNKNOWN_SESSION", SESSION_ERASED].contains(&error.reason()) => Ok(None),
        found => found.map(Some),
    }
}

/// The timelines that have been read, by the parent's id.
#[derive(Default)]
struct Timelines(BTreeMap<String, Children>);

impl Timelines {
    async fn of(&mut self, cluster: &ClusterHandle, parent: &str) -> Result<&Children> {
        if !self.0.contains_key(parent) {
            let timeline = match find(cluster, parent).await? {
                Some(found) => Some(found.timeline(cluster).await?),
                None => None,
            };
            self.0.insert(parent.to_owned(), Children::of(timeline));
        }
        Ok(&self.0[parent])
    }
}
