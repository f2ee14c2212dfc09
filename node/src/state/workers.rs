//! Holds what the leader knows about attached workers, and about its attempts to move sessions to another version of their code. None of it
//! is replicated: agents repeat their part on each new stream.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rekindle_model::directive::attachment::{Bearer, ConnectionId};
use rekindle_model::directive::outages::Outages;
use rekindle_model::ids::{Epoch, Generation, SessionId};
use rekindle_model::report::Record;
use rekindle_model::revision::RevisionId;
use rekindle_model::revision::attached::{RunId, Service};
use rekindle_model::session::SessionHead;
use rekindle_model::session::binding::Binding;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

/// How long a registered worker counts as present before it connects.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(crate) struct Worker {
    pub(crate) name: String,
    pub(crate) bearer: Bearer,
    pub(crate) service: Arc<Service>,
    pub(crate) is_leaving: bool,
}

/// The admitted workers of one agent.
#[derive(Default)]
pub(crate) struct Connections {
    workers: BTreeMap<ConnectionId, Worker>,
    /// The distinct services of the workers that are not leaving, including candidates.
    services: Arc<[Arc<Service>]>,
}

impl Connections {
    pub(super) fn set(&mut self, id: ConnectionId, worker: Option<Worker>) {
        self.workers.remove(&id);
        self.workers.extend(worker.map(|worker| (id, worker)));
        let mut services = Vec::new();
        for worker in self.workers.values() {
            if !worker.is_leaving && !services.contains(&worker.service) {
                services.push(Arc::clone(&worker.service));
            }
        }
        self.services = services.into();
    }

    pub(crate) fn workers(&self) -> &BTreeMap<ConnectionId, Worker> {
        &self.workers
    }

    pub(crate) fn services(&self) -> Arc<[Arc<Service>]> {
        Arc::clone(&self.services)
    }
}

/// A session without workers that cannot move.
#[derive(Clone)]
pub(crate) struct Stranded {
    pub(crate) app: String,
    pub(crate) id: SessionId,
    pub(crate) tried_at: (Epoch, RevisionId),
    pub(crate) target: (RevisionId, Binding),
    pub(crate) reason: String,
    /// A trial has run, and has stopped at a difference.
    pub(crate) differs: bool,
    /// Set if no trial can run, because the services have different protocols.
    pub(crate) halt: Option<Halt>,
    pub(crate) failed: Instant,
    pub(crate) retry_delay: Duration,
}

/// The services whose workers lack the protocol of the revision with this number.
#[derive(Clone)]
pub(crate) struct Halt {
    pub(crate) revision: u64,
    pub(crate) services: Vec<String>,
}

/// The numbers of stranded sessions by app, by a service that they wait for, and by the revision whose protocol that service needs.
pub(crate) type OutdatedServices = BTreeMap<(String, String, u64), i64>;

#[derive(Default)]
pub(crate) struct Rollouts {
    /// Signalled when a worker registers, connects or leaves.
    pub(crate) changes: watch::Sender<()>,
    pub(crate) outages: watch::Sender<Arc<Outages>>,
    /// Held from choosing an app's latest revision until that is committed, so that an earlier choice cannot overtake a later one.
    /// For each app, it holds since when a workflow of that revision has had no worker.
    pub(crate) promotion: tokio::sync::Mutex<BTreeMap<String, Instant>>,
    runs: Mutex<BTreeMap<RunId, Instant>>,
    expected: Mutex<Vec<(Arc<Service>, Instant)>>,
    stranded: Mutex<BTreeMap<Generation, Stranded>>,
    /// Set when a session has become ready or has advanced.
    has_work: AtomicBool,
    waits: Mutex<BTreeMap<(RevisionId, Generation), TrialWaits>>,
    /// Set while a rollout is under way.
    listener: Mutex<Option<mpsc::Sender<SessionId>>>,
}

/// The records with which the trials of a session have ended in waits.
#[derive(Default)]
struct TrialWaits {
    /// They precede the finding of their trial.
    current: Option<Vec<Record>>,
    last: Option<Vec<Record>>,
}

/// Collects the waits of a session's trials until it is dropped.
pub(crate) struct ExpectedWaits<'a> {
    rollouts: &'a Rollouts,
    trial: (RevisionId, Generation),
}

impl ExpectedWaits<'_> {
    /// The records of the last trial, if it has ended in waits.
    pub(crate) fn take(self) -> Option<Vec<Record>> {
        self.rollouts.waits().get_mut(&self.trial)?.last.take()
    }
}

impl Drop for ExpectedWaits<'_> {
    fn drop(&mut self) {
        self.rollouts.waits().remove(&self.trial);
    }
}

impl Rollouts {
    /// Counts a worker that has registered as present, so that a session which its process starts at once gets its version.
    pub(crate) fn expect(&self, service: Service) {
        self.arrive(&service);
        self.pending().push((Arc::new(service), Instant::now()));
        self.changes.send_replace(());
    }

    pub(super) fn arrive(&self, service: &Service) {
        self.pending().retain(|(expected, _)| !expected.is_granted_as(service));
    }

    pub(crate) fn expected(&self) -> Vec<Arc<Service>> {
        self.pending().iter().map(|(service, _)| Arc::clone(service)).collect()
    }

    pub(crate) fn stranded(&self) -> MutexGuard<'_, BTreeMap<Generation, Stranded>> {
        self.stranded.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// When the same trial of this session has last failed, and the delay until it is repeated.
    pub(crate) fn last_failure(
        &self,
        session: &SessionHead,
        target: &(RevisionId, Binding),
    ) -> Option<(Instant, Duration)> {
        let (stranded, tried_at) = (self.stranded(), (session.placement.epoch, session.revision));
        let last = stranded.get(&session.generation).filter(|last| last.halt.is_none());
        let last = last.filter(|last| last.tried_at == tried_at && last.target == *target)?;
        Some((last.failed, last.retry_delay))
    }

    pub(super) fn note_work(&self) {
        self.has_work.store(true, Ordering::Relaxed);
    }

    /// Whether any session has become ready or has advanced since the last call.
    pub(crate) fn take_work(&self) -> bool {
        self.has_work.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn set_listener(&self, listener: Option<mpsc::Sender<SessionId>>) {
        *self.listener.lock().unwrap_or_else(PoisonError::into_inner) = listener;
    }

    /// Announces a command that may wake this session, so that its trial can run while the command is committed.
    pub(crate) fn announce(&self, session: &SessionId) {
        if let Some(listener) = &*self.listener.lock().unwrap_or_else(PoisonError::into_inner) {
            // A session whose announcement is lost gets its trial once it is ready.
            drop(listener.try_send(session.clone()));
        }
    }

    pub(crate) fn expect_waits(&self, revision: RevisionId, session: Generation) -> ExpectedWaits<'_> {
        self.waits().insert((revision, session), TrialWaits::default());
        ExpectedWaits { rollouts: self, trial: (revision, session) }
    }

    pub(crate) fn note_waits(&self, revision: RevisionId, session: Generation, records: Vec<Record>) {
        self.waits().entry((revision, session)).and_modify(|waits| waits.current = Some(records));
    }

    pub(crate) fn end_trial(&self, revision: RevisionId, session: Generation) {
        self.waits().entry((revision, session)).and_modify(|waits| waits.last = waits.current.take());
    }

    fn waits(&self) -> MutexGuard<'_, BTreeMap<(RevisionId, Generation), TrialWaits>> {
        self.waits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// When each call of `app.run` that holds sessions was last known to be alive.
    pub(crate) fn runs(&self) -> MutexGuard<'_, BTreeMap<RunId, Instant>> {
        self.runs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn stranded_by_app(&self) -> BTreeMap<String, i64> {
        let mut counts = BTreeMap::new();
        self.stranded().values().for_each(|stranded| *counts.entry(stranded.app.clone()).or_default() += 1);
        counts
    }

    pub(crate) fn outdated_services(&self) -> OutdatedServices {
        let mut counts = BTreeMap::new();
        for stranded in self.stranded().values() {
            let Some(Halt { revision, services }) = &stranded.halt else { continue };
            for service in services {
                *counts.entry((stranded.app.clone(), service.clone(), *revision)).or_default() += 1;
            }
        }
        counts
    }

    fn pending(&self) -> MutexGuard<'_, Vec<(Arc<Service>, Instant)>> {
        let mut expected = self.expected.lock().unwrap_or_else(PoisonError::into_inner);
        expected.retain(|(_, registered)| registered.elapsed() < ARRIVAL_TIMEOUT);
        expected
    }
}
