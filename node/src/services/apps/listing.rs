//! Lists apps, and pages of sessions: the unfinished ones from the state, merged with the summaries in the history.

use std::collections::VecDeque;

use rekindle_proto::convert::apps as convert;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_statemachine::access::Access;
use rekindle_statemachine::apps::Apps;
use rekindle_statemachine::apps::history::{self, SUMMARIES_END};
use rekindle_statemachine::apps::revision::{App, Schedule};
use rekindle_statemachine::apps::summary::Summary;
use rekindle_statemachine::ids::Generation;

use super::schedules::Times;
use crate::raft::history::HistoryStore;
use crate::services::archived::unreadable;
use crate::services::cluster::{ClusterService, stopping};
use crate::state::replica::Replica;

const DEFAULT_PAGE: usize = 100;
const MAX_PAGE: usize = 1_000;
/// Sessions that one call looks at, so that a rare filter takes several calls and not one long one.
const EXAMINED: usize = 200_000;
/// Summaries that are read at once.
const CHUNK: usize = 1_000;

pub(super) fn apps(replica: &Replica, access: &Access) -> v1::ListAppsReply {
    let (state, now) = (replica.state(), replica.now());
    let (apps, index) = (state.apps(), state.app_index());
    let info = |(name, app): (&String, &App)| {
        let own = apps.revisions().filter(|(_, revision)| revision.spec.app == *name);
        let revisions = own.map(|(id, revision)| v1::AppRevision {
            number: revision.number,
            deployed_ms: revision.deployed.0,
            sessions: index.sessions_of(id),
            protocol: revision.spec.network.name.clone(),
            roles: revision.spec.roles.iter().map(|role| role.name.clone()).collect(),
        });
        let schedule = |schedule: &Schedule| {
            let next = app.ticks.get(&schedule.name).and_then(|last| Times::parse(schedule).ok()?.next(last.at, now));
            let Schedule { name, cron, timezone, .. } = schedule.clone();
            v1::AppSchedule { name, cron, timezone, next_ms: next.unwrap_or_default().0 }
        };
        v1::AppInfo {
            name: name.clone(),
            revisions: revisions.collect(),
            active: index.active(name),
            queued: index.queue(name).map_or(0, |queue| queue.len() as u64),
            schedules: apps.latest(name).iter().flat_map(|(_, latest)| &latest.spec.schedules).map(schedule).collect(),
            deleted: app.latest.is_none(),
        }
    };
    v1::ListAppsReply { apps: apps.apps().filter(|(name, _)| access.covers(name)).map(info).collect() }
}

pub(super) async fn sessions(
    cluster: &ClusterService,
    access: Access,
    request: v1::AppListRequest,
) -> Result<v1::AppListReply, RequestError> {
    let newest = match request.page_token.as_str() {
        "" => u64::MAX,
        token => token.parse().map_err(|_| RequestError::invalid("the page token is not from an earlier page"))?,
    };
    let (apps, store) = (cluster.replica.state().apps().clone(), cluster.consensus.history().clone());
    cluster.room.work(move || page(&apps, &store, Generation(newest), &access, &request)).await.ok_or_else(stopping)?
}

fn page(
    apps: &Apps,
    store: &HistoryStore,
    newest: Generation,
    access: &Access,
    request: &v1::AppListRequest,
) -> Result<v1::AppListReply, RequestError> {
    let limit = if request.limit == 0 { DEFAULT_PAGE } else { (request.limit as usize).min(MAX_PAGE) };
    let wants_finished = request.status.is_empty() || request.status().any(|status| status >= v1::AppStatus::Completed);
    let summaries = apps.sessions_from(newest).filter_map(|it| Some(Summary::of(it, apps.revision(it.revision)?)));
    let mut unfinished = summaries.peekable();
    let mut finished = Finished { apps, store, next: Some(newest).filter(|_| wants_finished), read: VecDeque::new() };
    let mut reply = v1::AppListReply::default();
    for examined in 0.. {
        let next_finished = finished.peek()?;
        let next = unfinished.next_if(|it| Some(it.generation) > next_finished).or_else(|| finished.read.pop_front());
        // Sessions start in the order of their generations.
        let Some(summary) = next.filter(|summary| summary.started.0 >= request.since_ms) else { break };
        if reply.sessions.len() >= limit || examined >= EXAMINED {
            reply.next_page_token = summary.generation.to_string();
            break;
        }
        if access.covers(&summary.id.0) && matches(&summary, request) {
            reply.sessions.push(convert::summary(summary));
        }
    }
    Ok(reply)
}

fn matches(summary: &Summary, request: &v1::AppListRequest) -> bool {
    (request.app.is_empty() || request.app == summary.app)
        && (request.status.is_empty() || request.status.contains(&convert::status(summary.status).into()))
        && request.labels.iter().all(|(key, value)| summary.labels.get(key) == Some(value))
}

/// The summaries in the history, newest first.
struct Finished<'a> {
    apps: &'a Apps,
    store: &'a HistoryStore,
    next: Option<Generation>,
    read: VecDeque<Summary>,
}

impl Finished<'_> {
    fn peek(&mut self) -> Result<Option<Generation>, RequestError> {
        while self.read.is_empty()
            && let Some(from) = self.next.take()
        {
            for (_, value) in self.store.scan(&history::summary_key(from), &SUMMARIES_END, CHUNK).map_err(unreadable)? {
                let summary: Summary = history::decode(&value).map_err(unreadable)?;
                self.next = summary.generation.0.checked_sub(1).map(Generation);
                // The disk may be ahead of this copy of the state, or behind it.
                if self.apps.history().get(&summary.id).is_some_and(|known| known.generation == summary.generation) {
                    self.read.push_back(summary);
                }
            }
        }
        Ok(self.read.front().map(|summary| summary.generation))
    }
}
