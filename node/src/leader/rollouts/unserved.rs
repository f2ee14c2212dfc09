//! Finds the sessions whose attached workers are gone, and that are due for a trial replay so that they can move to another version.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::revision::RevisionId;
use rekindle_model::revision::attached::Service;
use rekindle_model::session::SessionHead;
use rekindle_model::session::binding::Binding;
use rekindle_model::session::lifecycle::Phase;
use rekindle_state::tables::Apps;
use rekindle_statemachine::views::successors::{destination, is_withdrawn};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::halts;
use super::trial_queue::Backlog;
use crate::leader::handle::ClusterHandle;
use crate::runtime::threads::run_blocking;

/// How long a version must lack workers. They may be reconnecting, and a new leader knows none at first.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a scan, as a multiple of its duration.
pub(super) const SCAN_PAUSE_FACTOR: u32 = 20;
const MAX_SCAN_PAUSE: Duration = Duration::from_secs(10);

/// The sessions with the same revision, workflow and binding need the same workers.
type Class = (RevisionId, String, Binding);
type ClassRef<'a> = (RevisionId, &'a str, &'a Binding);
/// Since when each class has lacked workers.
pub(super) type Absences = BTreeMap<Class, Instant>;

/// The result of a scan of all sessions.
#[derive(Default)]
pub(super) struct Scan {
    pub(super) absences: Absences,
    /// By app.
    pub(super) backlogs: BTreeMap<String, Backlog>,
}

/// Scans the sessions repeatedly, until the receiver is gone.
pub(super) async fn watch(cluster: ClusterHandle, scans: mpsc::Sender<Scan>) {
    let (mut applied, mut absences) = (cluster.replica.applied(), Absences::new());
    loop {
        sleep(CHECK_INTERVAL).await;
        applied.mark_unchanged();
        let started = Instant::now();
        let found = scan(&cluster, &absences);
        let (pause, has_candidates) = (started.elapsed() * SCAN_PAUSE_FACTOR, found.is_some());
        let found = found.unwrap_or_default();
        absences.clone_from(&found.absences);
        if scans.send(found).await.is_err() {
            return;
        }
        if has_candidates {
            sleep(pause.min(MAX_SCAN_PAUSE)).await;
        } else {
            cluster.replica.notifications().rollouts.stranded().clear();
            // The sender lives as long as the replica.
            let _ = applied.changed().await;
        }
    }
}

/// `None` if no session is bound or has an earlier revision.
fn scan(cluster: &ClusterHandle, known: &Absences) -> Option<Scan> {
    let (apps, mut earlier) = earlier_versions(cluster);
    let bound: Vec<_> = cluster.replica.machine().index().bound().flat_map(|(_, it)| it).copied().collect();
    if earlier.is_empty() && bound.is_empty() {
        return None;
    }
    let mut survey = Survey::new(cluster, &apps, known);
    let lacks_workers = |id: &RevisionId| {
        apps.revision(*id).is_some_and(|it| it.spec.protocols().any(|it| !it.is_served_by(&survey.services)))
    };
    earlier.retain(lacks_workers);
    let all = apps.sessions().take_while(|_| !earlier.is_empty());
    let old = all.filter(|session| earlier.contains(&session.revision));
    let (hub, mut due) = (cluster.replica.notifications(), BTreeMap::<&str, Vec<Generation>>::new());
    let mut backlogs = run_blocking(|| {
        for session in bound.iter().filter_map(|session| apps.session(*session)).chain(old) {
            if survey.is_due(session) {
                due.entry(&apps.spec_of(session).app).or_default().push(session.generation);
            } else if let Standing { absent_since: Some(since), destination: None, .. } = survey.standing(session)
                && session.host().is_none()
            {
                halts::note(hub, &apps, session, *since);
            }
        }
        hub.rollouts
            .stranded()
            .retain(|session, _| apps.session(*session).is_some_and(|it| survey.standing(it).is_overdue));
        let backlog = |sessions: Vec<Generation>| Backlog { sessions: sessions.into_iter().collect(), workers: 0 };
        due.into_iter().map(|(app, sessions)| (app.to_owned(), backlog(sessions))).collect::<BTreeMap<_, _>>()
    });
    let workers = hub.workers();
    // A worker is listed once for each of its agents.
    let serving = workers.iter().filter(|(_, it)| !it.is_leaving).map(|(_, it)| (&it.service.app, &it.name));
    for (app, _) in serving.collect::<BTreeSet<_>>() {
        backlogs.entry(app.clone()).and_modify(|backlog| backlog.workers += 1);
    }
    Some(Scan { absences: survey.absences(), backlogs })
}

/// The attached revisions that have sessions and are not the latest.
fn earlier_versions(cluster: &ClusterHandle) -> (Apps, Vec<RevisionId>) {
    let machine = cluster.replica.machine();
    let earlier = machine.state().apps().revisions().filter(|(id, revision)| {
        revision.spec.is_attached()
            && machine.index().sessions_of(*id) > 0
            && machine.state().apps().latest(&revision.spec.app).is_some_and(|(latest, _)| latest != *id)
    });
    (machine.state().apps().clone(), earlier.map(|(id, _)| id).collect())
}

/// The sessions of the absent revisions that would run if they had a worker.
pub(super) fn ready(cluster: &ClusterHandle, known: &Absences) -> Vec<Generation> {
    let machine = cluster.replica.machine();
    let affected = machine.index().ready().filter(|(revision, _)| is_affected(known, *revision));
    affected.flat_map(|(_, sessions)| sessions).copied().collect()
}

/// Those of these sessions that belong to an absent revision.
pub(super) fn named(cluster: &ClusterHandle, known: &Absences, ids: &[SessionId]) -> Vec<Generation> {
    let machine = cluster.replica.machine();
    let sessions = ids.iter().filter_map(|id| machine.state().apps().find(id));
    sessions.filter(|session| is_affected(known, session.revision)).map(|session| session.generation).collect()
}

fn is_affected(known: &Absences, revision: RevisionId) -> bool {
    known.keys().any(|(absent, ..)| *absent == revision)
}

/// Those of these sessions that need a trial, each with its app.
pub(super) fn due(cluster: &ClusterHandle, known: &Absences, sessions: Vec<Generation>) -> Vec<(String, Generation)> {
    if sessions.is_empty() {
        return Vec::new();
    }
    let apps = cluster.replica.machine().state().apps().clone();
    let mut survey = Survey::new(cluster, &apps, known);
    let due = sessions.into_iter().filter_map(|session| apps.session(session)).filter(|session| survey.is_due(session));
    due.map(|session| (apps.spec_of(session).app.clone(), session.generation)).collect()
}

/// Judges sessions against one state, and computes what they share only once.
struct Survey<'a> {
    cluster: &'a ClusterHandle,
    apps: &'a Apps,
    services: Vec<Arc<Service>>,
    known: &'a Absences,
    now: Instant,
    /// By class, and by whether the session has run and is ready to run.
    standings: BTreeMap<(ClassRef<'a>, [bool; 2]), Standing>,
}

struct Standing {
    /// `None` if the class has workers.
    absent_since: Option<Instant>,
    is_overdue: bool,
    /// Set only if it is overdue.
    destination: Option<(RevisionId, Binding)>,
}

impl<'a> Survey<'a> {
    fn new(cluster: &'a ClusterHandle, apps: &'a Apps, known: &'a Absences) -> Self {
        let services = cluster.replica.notifications().services();
        Survey { cluster, apps, services, known, now: Instant::now(), standings: BTreeMap::new() }
    }

    fn standing(&mut self, session: &'a SessionHead) -> &Standing {
        let (revision, workflow, binding) = (&session.revision, &session.workflow, &session.binding);
        let key = (
            (*revision, workflow.as_str(), binding),
            [session.placement.epoch.0 > 0, session.lifecycle.phase == Phase::Ready],
        );
        self.standings.entry(key).or_insert_with(|| {
            let is_absent = !binding.is_served(self.apps.spec_of(session), &self.services);
            let known = || self.known.get(&(*revision, workflow.clone(), binding.clone())).copied();
            let absent_since = is_absent.then(|| known().unwrap_or(self.now));
            let is_overdue = absent_since
                .is_some_and(|since| self.now >= since + ABSENCE_TIMEOUT || is_withdrawn(self.apps, session));
            let replica = &self.cluster.replica;
            let find =
                || destination(self.apps, session, (&self.services, &replica.notifications().outages()), replica.now());
            Standing { absent_since, is_overdue, destination: is_overdue.then(find).flatten() }
        })
    }

    /// Whether the session should get a trial now.
    fn is_due(&mut self, session: &'a SessionHead) -> bool {
        let cluster = self.cluster;
        let Some(target) = &self.standing(session).destination else { return false };
        let last = cluster.replica.notifications().rollouts.last_failure(session, target);
        session.host().is_none() && last.is_none_or(|(failed, delay)| failed.elapsed() >= delay)
    }

    fn absences(&self) -> Absences {
        let absent = self.standings.iter().filter_map(|((class, _), standing)| Some((*class, standing.absent_since?)));
        absent
            .map(|((revision, workflow, binding), since)| ((revision, workflow.to_owned(), binding.clone()), since))
            .collect()
    }
}
