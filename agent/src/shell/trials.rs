//! Replays sessions against new code (*trials*) when the leader asks for it. Each revision on trial has an engine of
//! its own, and shares only attached workers with real sessions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rekindle_model::cluster::leases::Host;
use rekindle_model::directive::outages::Outages;
use rekindle_model::directive::{Assignment, Finding, TRIAL_CODE_KEPT, ToAgent, ToLeader};
use rekindle_model::revision::{RevisionId, RevisionSpec};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::task::TaskTracker;

use super::Environment;
use super::actor::{Actor, Input};
use super::attached::Roster;
use super::blobs::store::Store;

/// How long to wait for a trial's result. The first trial may have to wait for dependencies to be installed.
const FINDING_TIMEOUT: Duration = Duration::from_mins(10);

/// The dependencies of a trial's engine.
pub(super) struct Workplace {
    pub(super) host: Host,
    pub(super) roster: Arc<Roster>,
    pub(super) environment: Arc<Environment>,
    pub(super) store: Option<Arc<Store>>,
    pub(super) tasks: TaskTracker,
}

/// The trials of one stream to the leader. Dropping it kills their workers.
pub(super) struct Trials<'a> {
    workplace: &'a Workplace,
    leader: mpsc::UnboundedSender<ToLeader>,
    /// These queues need no bound: each holds only sessions that clients are waiting for.
    queues: BTreeMap<RevisionId, mpsc::UnboundedSender<Box<Assignment>>>,
    engines: JoinSet<()>,
    outages: watch::Sender<Outages>,
}

impl<'a> Trials<'a> {
    pub(super) fn new(workplace: &'a Workplace, leader: mpsc::UnboundedSender<ToLeader>) -> Self {
        Trials {
            workplace,
            leader,
            queues: BTreeMap::new(),
            engines: JoinSet::new(),
            outages: watch::Sender::default(),
        }
    }

    /// Returns the directive unless it concerns a trial.
    pub(super) fn intercept(&mut self, directive: ToAgent) -> Option<ToAgent> {
        match directive {
            ToAgent::TrialCode(revision, spec) => self.load(revision, spec),
            ToAgent::Trial(assignment) => {
                let (revision, session) = (assignment.revision, assignment.generation);
                if self.queues.get(&revision).is_none_or(|queue| queue.send(assignment).is_err()) {
                    drop(self.leader.send(ToLeader::Finding { revision, session, finding: None }));
                }
            }
            ToAgent::Outages(outages) => {
                self.outages.send_replace(outages.clone());
                return Some(ToAgent::Outages(outages));
            }
            other => return Some(other),
        }
        None
    }

    fn load(&mut self, revision: RevisionId, spec: Arc<RevisionSpec>) {
        self.queues.retain(|_, queue| !queue.is_closed());
        while self.engines.try_join_next().is_some() {}
        if self.queues.contains_key(&revision) {
            return;
        }
        let Workplace { host, roster, environment, store, tasks } = self.workplace;
        let (actor, inputs) =
            Actor::new(host, roster, Arc::clone(environment), store.clone(), tasks.clone(), <_>::default());
        let (queue, sessions) = mpsc::unbounded_channel();
        self.queues.insert(revision, queue);
        let feeding = feed(inputs, (revision, spec), sessions, self.outages.subscribe(), self.leader.clone());
        self.engines.spawn(async move {
            tokio::select! {
                () = actor.run(watch::channel(false).1) => {}
                () = feeding => {}
            }
        });
    }
}

/// Passes sessions to an engine and its findings to the leader, until no session has come for a while.
async fn feed(
    engine: mpsc::Sender<Input>,
    (revision, spec): (RevisionId, Arc<RevisionSpec>),
    mut sessions: mpsc::UnboundedReceiver<Box<Assignment>>,
    mut outages: watch::Receiver<Outages>,
    leader: mpsc::UnboundedSender<ToLeader>,
) {
    let (sender, mut messages) = mpsc::unbounded_channel();
    let mut open = BTreeSet::new();
    drop(engine.send(Input::Connected(sender)).await);
    drop(engine.send(Input::Directives(vec![ToAgent::TrialCode(revision, spec)])).await);
    outages.mark_changed();
    loop {
        tokio::select! {
            biased;
            Ok(()) = outages.changed() => {
                let directive = ToAgent::Outages(outages.borrow_and_update().clone());
                drop(engine.send(Input::Directives(vec![directive])).await);
            }
            Some(assignment) = sessions.recv() => {
                // A client's retry starts no second trial; it gets the result of the one in flight.
                if open.insert(assignment.generation) {
                    drop(engine.send(Input::Directives(vec![ToAgent::Trial(assignment)])).await);
                }
            }
            Some(message) = messages.recv() => {
                let is_for_leader = match &message {
                    ToLeader::Finding { session, .. } => open.remove(session),
                    ToLeader::Waits { session, .. } => open.contains(session),
                    _ => false,
                };
                if is_for_leader {
                    drop(leader.send(message));
                }
            }
            () = sleep(if open.is_empty() { 2 * TRIAL_CODE_KEPT } else { FINDING_TIMEOUT }) => break,
        }
    }
    sessions.close();
    let overdue = format!("its replay did not finish within {}", humantime::format_duration(FINDING_TIMEOUT));
    let overdue = open.into_iter().map(|session| (session, Some(Finding::Differs(overdue.clone()))));
    let missed = std::iter::from_fn(|| sessions.try_recv().ok()).map(|assignment| (assignment.generation, None));
    for (session, finding) in overdue.chain(missed) {
        drop(leader.send(ToLeader::Finding { revision, session, finding }));
    }
}
