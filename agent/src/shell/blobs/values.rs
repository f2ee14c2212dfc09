//! Moves large values between the engine and the blob store. A report waits until its large values are stored, and carries references in
//! their place. A frame with a reference waits until the value is read, and later frames of its instance wait behind it.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use futures::future::try_join_all;
use rekindle_agent_core::ProcessId;
use rekindle_model::directive::ToAgent;
use rekindle_model::ids::{Epoch, Generation};
use rekindle_model::limits::{BLOB_BYTES, VALUE_BYTES};
use rekindle_model::report::{Record, Release, Report};
use rekindle_model::values::blobs::{Lifetime, Name, Reference};
use rekindle_model::values::payload::{Payload, truncated, without_store};
use rekindle_wire::frames::{Frame, InstanceId, ToWorker};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::store::Store;
use crate::shell::workers::charges;

const NO_STORE: &str = "a large value is in a blob store, and the session's agent has none\n\
                        hint: start every agent with the same `--blobs URL`, then resume the session";

pub(crate) struct Values {
    store: Option<Arc<Store>>,
    jobs: JoinSet<Job>,
    /// By session: the epoch and sequence number of its report with large values, and that report once they are stored. The engine resends
    /// a report on a new stream, and the resent report must be identical.
    reports: HashMap<Generation, ((Epoch, u64), Option<Report>)>,
    /// Frames queued by instance while the value of the first one is being read.
    held: HashMap<InstanceId, (ProcessId, VecDeque<Frame<ToWorker>>)>,
    /// The sessions here that have blobs.
    with_blobs: HashSet<Generation>,
    /// The bytes that may still be read for frames that workers have yet to receive.
    loads: Arc<Semaphore>,
}

enum Job {
    Saved(Report, Result<(), String>),
    Loaded(InstanceId, Result<Payload, String>),
}

pub(crate) enum Ready {
    Report(Report),
    /// A report that pauses its session, and replaces one whose values cannot be stored. The engine must drop the session first, or it
    /// would mistake the acknowledgement for one of its own records.
    Replaced(Report),
    /// If a value could not be read, its frame is left out and the session has to pause.
    Frames {
        process: ProcessId,
        frames: Vec<Frame<ToWorker>>,
        failure: Option<(InstanceId, String)>,
    },
}

impl Values {
    pub(crate) fn new(store: Option<Arc<Store>>) -> Self {
        let (jobs, reports, held, with_blobs) = Default::default();
        Values { store, jobs, reports, held, with_blobs, loads: Arc::new(Semaphore::new(BLOB_BYTES)) }
    }

    /// Tracks which reports are applied and which sessions leave this agent; either may turn blobs into garbage.
    pub(crate) fn observe(&mut self, directive: &ToAgent) {
        let session = match directive {
            ToAgent::Assign(assignment) if assignment.has_blobs() => {
                self.with_blobs.insert(assignment.generation);
                assignment.generation
            }
            ToAgent::Acknowledge { session, epoch, sequence } => {
                if self.reports.get(session).is_some_and(|(report, _)| *report == (*epoch, *sequence)) {
                    self.reports.remove(session);
                }
                *session
            }
            ToAgent::Revoke { session, epoch: None } => return self.forget(*session),
            ToAgent::Synchronized(assigned) => {
                let others: Vec<_> = self.with_blobs.iter().filter(|it| !assigned.contains(it)).copied().collect();
                return others.into_iter().for_each(|session| self.forget(session));
            }
            _ => return,
        };
        self.collect(session);
    }

    fn forget(&mut self, session: Generation) {
        self.collect(session);
        self.with_blobs.remove(&session);
        self.reports.remove(&session);
    }

    fn collect(&self, session: Generation) {
        if let Some(store) = self.store.as_ref().filter(|_| self.with_blobs.contains(&session)) {
            store.collect_soon(session);
        }
    }

    /// Returns the report if it can be sent now.
    pub(crate) fn report(&mut self, mut report: Report) -> Option<Report> {
        let (store, key) = (self.store.clone(), (report.epoch, report.sequence));
        if large_values(&mut report, store.is_some()).next().is_none() {
            return Some(report);
        }
        if let Some((_, stored)) = self.reports.get(&report.session).filter(|(known, _)| *known == key) {
            return stored.clone();
        }
        self.reports.insert(report.session, (key, None));
        self.with_blobs.insert(report.session);
        self.jobs.spawn(async move {
            let saved = save(store.as_deref(), &mut report).await;
            Job::Saved(report, saved)
        });
        None
    }

    /// The number of an instance's `run` frames that wait behind a value, and that an `abort` drops.
    pub(crate) fn held_runs(&self, instance: InstanceId) -> usize {
        let frames = self.held.get(&instance).into_iter().flat_map(|(_, queue)| queue);
        frames.filter(|frame| matches!(frame.header, ToWorker::Run { .. })).count()
    }

    /// Returns the frame if it can be written now.
    pub(crate) fn frame(&mut self, process: ProcessId, mut frame: Frame<ToWorker>) -> Option<Frame<ToWorker>> {
        let instance = frame.instance;
        if matches!(frame.header, ToWorker::Abort { .. }) {
            self.held.remove(&instance);
        } else if let Some((_, queue)) = self.held.get_mut(&instance) {
            queue.push_back(frame);
            return None;
        }
        let reference = frame.header.content_type_mut().and_then(|its| Reference::parse(its, &frame.body));
        let Some(reference) = reference else { return Some(frame) };
        self.held.insert(instance, (process, VecDeque::from([frame])));
        let (store, loads) = (self.store.clone(), Arc::clone(&self.loads));
        self.jobs.spawn(async move {
            let Some(store) = store else { return Job::Loaded(instance, Err(NO_STORE.to_owned())) };
            Job::Loaded(instance, load(&store, loads, &reference).await)
        });
        None
    }

    /// Waits for the store. Returns `None` at once if nothing is in progress. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Option<Ready> {
        loop {
            let ready = match self.jobs.join_next().await? {
                Ok(Job::Saved(report, outcome)) => self.saved(report, outcome),
                Ok(Job::Loaded(instance, value)) => self.loaded(instance, value),
                Err(_) => None,
            };
            if ready.is_some() {
                return ready;
            }
        }
    }

    fn saved(&mut self, mut report: Report, outcome: Result<(), String>) -> Option<Ready> {
        let entry = self.reports.get_mut(&report.session);
        let Some((_, stored)) = entry.filter(|(key, _)| *key == (report.epoch, report.sequence)) else {
            // The session left while its values were written.
            self.store.as_ref()?.collect_soon(report.session);
            return None;
        };
        let Err(reason) = outcome else { return Some(Ready::Report(stored.insert(report).clone())) };
        self.reports.remove(&report.session);
        report.records = vec![Record::Release(Release::Paused { reason: truncated(reason), retry: None })];
        Some(Ready::Replaced(report))
    }

    fn loaded(&mut self, instance: InstanceId, value: Result<Payload, String>) -> Option<Ready> {
        let (process, mut queue) = self.held.remove(&instance)?;
        let (mut first, mut frames, mut failure) = (queue.pop_front()?, Vec::new(), None);
        match value {
            Ok(value) => {
                (*first.header.content_type_mut()?, first.body) = (value.content_type, value.data);
                frames.push(first);
            }
            Err(reason) => failure = Some((instance, truncated(reason))),
        }
        frames.extend(queue.into_iter().filter_map(|frame| self.frame(process, frame)));
        Some(Ready::Frames { process, frames, failure })
    }
}

fn large_values(report: &mut Report, has_store: bool) -> impl Iterator<Item = (&mut Payload, Lifetime, &'static str)> {
    let values = report.records.iter_mut().filter_map(Record::value_mut);
    values.filter(move |(value, lifetime, _)| {
        value.data.len() > if has_store { lifetime.inline_bytes() } else { VALUE_BYTES }
    })
}

/// Reads a value once the budget covers it.
async fn load(store: &Store, budget: Arc<Semaphore>, reference: &Reference) -> Result<Payload, String> {
    let bytes = usize::try_from(reference.bytes).unwrap_or(usize::MAX).min(BLOB_BYTES);
    if !charges::applies_to(bytes) {
        return store.blobs.await_value(reference).await;
    }
    let permit = budget.acquire_many_owned(bytes.try_into().unwrap_or(u32::MAX)).await;
    let value = store.blobs.await_value(reference).await?;
    Ok(Payload { data: charges::charge(value.data, permit), ..value })
}

/// Replaces the large values of a report by references.
async fn save(store: Option<&Store>, report: &mut Report) -> Result<(), String> {
    let (session, epoch, sequence) = (report.session, report.epoch, report.sequence);
    let mut saves = Vec::new();
    for (value, lifetime, what) in large_values(report, store.is_some()) {
        let store = store.ok_or_else(|| without_store(what, value.data.len()))?;
        let name = Name::Reported { session, epoch, sequence, lifetime, nonce: rand::random() };
        saves.push(async move {
            let outcome = store.blobs.save_value(name, value).await;
            outcome.map(|reference| *value = reference).map_err(|why| format!("{what} was not saved: {why}"))
        });
    }
    try_join_all(saves).await.map(drop)
}
