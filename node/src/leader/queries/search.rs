//! Lists the sessions that match a filter, in pages: the unfinished ones from the state, merged with the summaries in the history.

mod shortlist;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use rekindle_model::cluster::access::{Access, Permission};
use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::session::lifecycle::Status;
use rekindle_model::session::provenance::{
    ERASED_LABEL, ORIGINAL_LABEL, PARENT_LABEL, Provenance, Relatives, Starter, ancestor_ids, is_cluster_label,
    parent_id, possible_ancestors,
};
use rekindle_model::session::retries::Retrying;
use rekindle_model::session::summary::Summary;
use rekindle_proto::convert::apps as convert;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_state::tables::Apps;
use rekindle_state::{State, history};

use self::shortlist::Shortlist;
use super::{lookup, stored, waiting};
use crate::access::hiding;
use crate::history::HistoryStore;
use crate::history::listing_cache::has_version;
use crate::leader::handle::{ClusterHandle, stopping, unreadable};
use crate::leader::workers::awaited::Workforce;
use crate::leader::workers::status;

const DEFAULT_PAGE: usize = 100;
const MAX_PAGE: usize = 1_000;
/// Maximum number of sessions that one call reads from each source. A search that cannot use an index thus takes several short calls.
const MAX_EXAMINED: usize = 200_000;

pub(crate) async fn sessions(
    cluster: &ClusterHandle,
    access: Access,
    mut request: v1::AppListRequest,
) -> Result<v1::AppListReply, RequestError> {
    let newest = Generation(match request.page_token.as_str() {
        "" => u64::MAX,
        token => token.parse().map_err(|_| RequestError::invalid("the page token is not from an earlier page"))?,
    });
    let mut names_original = false;
    if access.hides_values {
        hiding::check_search(request.labels.keys())?;
        if let Some(original) = request.labels.get(ORIGINAL_LABEL) {
            names_original = lookup::exists(cluster, &SessionId(original.clone()))?;
        }
    }
    let limit = if request.limit == 0 { DEFAULT_PAGE } else { (request.limit as usize).min(MAX_PAGE) };
    let store = cluster.consensus.history().clone();
    store.flush_before_search().await.map_err(|_| stopping())?;
    let (machine, shortlist) =
        cluster.replica.with_machine(|machine, _| (machine.state().clone(), Shortlist::of(machine, &request, newest)));
    let apps = machine.apps().clone();
    let (app, workflow) = apps.split_name(&request.app);
    let workflow = workflow.to_owned();
    request.app = app.to_owned();
    let stranded =
        request.stranded.then(|| cluster.replica.notifications().rollouts.stranded().keys().copied().collect());
    let workforce = request.awaits_worker.then(|| Workforce::of(cluster.replica.notifications()));
    let relatives = Relatives {
        runs_of: request.runs_of.iter().cloned().collect(),
        descendants_of: request.descendants_of.iter().cloned().collect(),
    };
    let search = Search {
        apps,
        access: access.clone(),
        request,
        workflow,
        limit,
        stranded,
        workforce,
        relatives,
        names_original,
    };
    let page = move || {
        let finished = search.finished(&store, newest).map_err(unreadable)?;
        let stored = search.stored(&machine, newest);
        Ok::<_, RequestError>(search.unfinished(&shortlist).merge(finished, stored, limit))
    };
    let mut page = cluster.limiter.work(page).await.ok_or_else(stopping)??;
    for session in &mut page.sessions {
        waiting::describe(&cluster.replica, &access, session);
        status::explain(&cluster.replica, session);
    }
    Ok(page)
}

/// The number of orphaned steps that are not resolved, by app. It covers the sessions of a listing's first page. Blocks.
pub(crate) fn open_steps_by_app(apps: &Apps, store: &HistoryStore) -> io::Result<BTreeMap<String, u64>> {
    let search = Search::unrestricted(apps, v1::AppListRequest { orphaned: true, ..Default::default() });
    let newest = Generation(u64::MAX);
    let mut counts = BTreeMap::new();
    let unfinished = search.unfinished(&Shortlist::all(newest));
    for summary in search.finished(store, newest)?.sessions.into_iter().chain(unfinished.sessions) {
        *counts.entry(summary.app).or_default() += summary.orphans;
    }
    Ok(counts)
}

/// Visits the summaries of all tombstones. Blocks.
pub(crate) fn for_each_tombstone(apps: &Apps, store: &HistoryStore, mut visit: impl FnMut(Summary)) -> io::Result<()> {
    let labels = [(ERASED_LABEL.to_owned(), "true".to_owned())].into();
    let search = Search::unrestricted(apps, v1::AppListRequest { labels, ..Default::default() });
    let mut next = Some(Generation(u64::MAX));
    while let Some(newest) = next {
        let page = search.finished(store, newest)?;
        next = page.next;
        page.sessions.into_iter().for_each(&mut visit);
    }
    Ok(())
}

struct Search {
    apps: Apps,
    access: Access,
    request: v1::AppListRequest,
    /// Empty matches every workflow of the app.
    workflow: String,
    limit: usize,
    /// If set, only these sessions match.
    stranded: Option<BTreeSet<Generation>>,
    /// If set, only the sessions that wait for a worker match.
    workforce: Option<Workforce>,
    /// Unless it is empty, only these sessions match.
    relatives: Relatives,
    /// The requested `forked_from` is a session's id, which is no secret. It finds the forks from before feature level 11.
    names_original: bool,
}

/// The matches in one source, newest first.
#[derive(Default)]
struct Matches {
    sessions: Vec<Summary>,
    examined: usize,
    /// The generation at which the search of this source resumes; `None` if the source is exhausted.
    next: Option<Generation>,
}

impl Matches {
    /// Whether this call's limits allow examining this session. If not, the next page begins with it.
    fn admits(&mut self, session: Generation, limit: usize) -> bool {
        self.examined += 1;
        // Collect one match more than the limit, to find out whether another page follows.
        self.next = (self.sessions.len() > limit || self.examined > MAX_EXAMINED).then_some(session);
        self.next.is_none()
    }

    fn merge(self, other: Matches, stored: Vec<Summary>, limit: usize) -> v1::AppListReply {
        let next = self.next.max(other.next);
        let mut sessions: Vec<_> = self.sessions.into_iter().chain(other.sessions).chain(stored).collect();
        sessions.retain(|summary| Some(summary.generation) > next);
        sessions.sort_by_key(|summary| Reverse(summary.generation));
        let next = sessions.get(limit).map(|summary| summary.generation).or(next);
        v1::AppListReply {
            sessions: sessions.into_iter().take(limit).map(convert::summary).collect(),
            next_page_token: next.map_or_default(|generation| generation.to_string()),
        }
    }
}

impl Search {
    /// A search by the node itself, with the largest pages.
    fn unrestricted(apps: &Apps, request: v1::AppListRequest) -> Self {
        Search {
            apps: apps.clone(),
            access: Access::unlimited(Permission::Read),
            request,
            workflow: String::new(),
            limit: MAX_PAGE,
            stranded: None,
            workforce: None,
            relatives: Relatives::default(),
            names_original: false,
        }
    }

    fn wants(&self, finished: bool) -> bool {
        if (finished && (self.request.retrying || self.request.awaits_worker))
            || self.stranded.as_ref().is_some_and(|it| finished || it.is_empty())
        {
            return false;
        }
        if !finished && self.request.needs_end() {
            return false;
        }
        let is_final = |status| status >= v1::AppStatus::Completed;
        self.request.status.is_empty() || self.request.status().any(|status| is_final(status) == finished)
    }

    fn matches(
        &self,
        id: &SessionId,
        (app, workflow): (&str, &str),
        status: Status,
        (labels, inherited, provenance): (&BTreeMap<String, String>, &BTreeSet<String>, Option<&Provenance>),
    ) -> bool {
        let request = &self.request;
        let may_be_fork = self.names_original && provenance.is_none_or(|it| it.starter == Starter::Unrecorded);
        let is_visible = |key: &str, value: &str| {
            !self.access.hides_values
                || is_cluster_label(id, provenance, key, value)
                || (key == ORIGINAL_LABEL && may_be_fork)
        };
        let label = |key: &str| labels.get(key).map(String::as_str).filter(|value| is_visible(key, value));
        let ancestors = || possible_ancestors(&id.0, ancestor_ids(provenance), label);
        (self.relatives.is_empty() || self.relatives.includes(&id.0, ancestors))
            && self.matches_request(id, (app, workflow), status)
            && request.labels.iter().all(|(key, value)| labels.get(key) == Some(value) && is_visible(key, value))
            && !(request.own_labels && request.labels.keys().any(|key| inherited.contains(key)))
            && (!request.roots || parent_id(id, provenance, labels.get(PARENT_LABEL)).is_none())
            && self.access.covers_app_session((app, workflow), &id.0)
    }

    /// Tests the filters that concern neither labels nor times.
    fn matches_request(&self, id: &SessionId, (app, workflow): (&str, &str), status: Status) -> bool {
        let request = &self.request;
        (request.status.is_empty() || request.status.contains(&convert::status(status).into()))
            && (request.app.is_empty() || request.app == app)
            && (self.workflow.is_empty() || self.workflow == workflow)
            && self.matches_id(id)
    }

    fn matches_id(&self, id: &SessionId) -> bool {
        let text = self.request.search.as_bytes();
        text.is_empty() || id.0.as_bytes().windows(text.len()).any(|part| part.eq_ignore_ascii_case(text))
    }

    fn unfinished(&self, shortlist: &Shortlist) -> Matches {
        let mut found = Matches::default();
        if !self.wants(false) {
            return found;
        }
        // Sessions start in the order of their generations.
        for session in shortlist.sessions(&self.apps).take_while(|it| it.lifecycle.started.0 >= self.request.since_ms) {
            if !found.admits(session.generation, self.limit) {
                break;
            }
            if self.matches_id(&session.id)
                && self.request.covers_times(session.lifecycle.started.0, 0)
                && let Some(revision) = self.apps.revision(session.revision)
                && self.stranded.as_ref().is_none_or(|stranded| stranded.contains(&session.generation))
                && self.matches(
                    &session.id,
                    (&revision.spec.app, &session.workflow),
                    Status::of(&session.lifecycle.phase),
                    (&session.labels, session.inherited_labels(), session.provenance.as_deref()),
                )
                && (!self.request.orphaned || session.past.open_step_count() > 0)
                && (!self.request.retrying || Retrying::of(session).is_some())
                && self
                    .workforce
                    .as_ref()
                    .is_none_or(|it| !it.awaited_by(session, self.apps.spec_of(session)).is_empty())
                && let Some(revision) = revision.seen_by(session)
                && (self.request.version.is_empty()
                    || has_version(&session.binding.named_versions(&revision.spec), &self.request.version))
            {
                found.sessions.push(Summary::of(session, &revision));
            }
        }
        found
    }

    /// The matches among the deployment sessions of earlier releases, which are few enough to examine at once.
    fn stored(&self, state: &State, newest: Generation) -> Vec<Summary> {
        let request = &self.request;
        if request.orphaned
            || request.retrying
            || request.stranded
            || request.awaits_worker
            || !request.labels.is_empty()
            || !self.relatives.is_empty()
        {
            return Vec::new();
        }
        let mut sessions = stored::list(state, &self.access);
        sessions.retain(|summary| {
            summary.generation <= newest
                && request.version.is_empty()
                && self.wants(summary.finished.is_some())
                && request.covers_times(summary.started.0, summary.finished.map_or(0, |time| time.0))
                && self.matches_request(&summary.id, (&summary.app, ""), summary.status)
        });
        sessions
    }

    fn finished(&self, store: &HistoryStore, newest: Generation) -> io::Result<Matches> {
        if !self.wants(true) {
            return Ok(Matches::default());
        }
        let mut candidates = store.candidates(&self.request, &self.workflow);
        for id in &self.relatives.runs_of {
            candidates.extend(store.find(&self.apps, &SessionId(id.clone()))?.map(|it| it.generation));
        }
        let (mut found, mut next) = (Matches::default(), Some(newest));
        while let Some(from) = next
            && let Some(session) = candidates.skip_from(from)?
        {
            found.examined = found.examined.max(candidates.sieve.reads);
            // Without an index, nothing else could reject the session.
            let is_candidate = session == from || candidates.clauses.is_empty();
            let summary = if is_candidate { store.get(&history::summary_key(session))? } else { None };
            let continues = match summary.map(|value| history::decode(&value)) {
                Some(summary) => self.examine(store, summary.map_err(io::Error::other)?, &mut found)?,
                None => found.admits(session, self.limit),
            };
            next = session.0.checked_sub(u64::from(is_candidate)).map(Generation).filter(|_| continues);
        }
        Ok(found)
    }

    /// Keeps a finished session if it matches, and returns whether the search continues.
    fn examine(&self, store: &HistoryStore, summary: Summary, found: &mut Matches) -> io::Result<bool> {
        if summary.started.0 < self.request.since_ms || !found.admits(summary.generation, self.limit) {
            return Ok(false);
        }
        // The disk may be ahead of this copy of the state, and an earlier release may have left summaries of deleted sessions.
        if self.request.covers_times(summary.started.0, summary.finished.map_or(0, |time| time.0))
            && (!self.request.orphaned || summary.orphans > 0)
            && has_version(&summary.versions, &self.request.version)
            && self.matches(
                &summary.id,
                (&summary.app, &summary.workflow),
                summary.status,
                (&summary.labels, &summary.inherited_labels, summary.provenance.as_deref()),
            )
            && self.apps.session(summary.generation).is_none()
            && store.find(&self.apps, &summary.id)?.is_some_and(|known| known.generation == summary.generation)
        {
            found.sessions.push(summary);
        }
        Ok(true)
    }
}
