//! Counts the events of one session's roles at the agent, and kills a role's worker after a given number of them.
//!
//! An event is a message that the role sends or receives, an attempt of a step that it ends, or a timer, signal or child for which it
//! has waited. The count continues across restarts, so an event that the role repeats counts again.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use bytes::Bytes;
use rekindle_agent::Probe;
use rekindle_console::apps::app_file::AppFile;
use rekindle_console::exit;
use rekindle_node::apps::local_revision;
use rekindle_proto::v1;
use rekindle_protocol::network::declared_name;
use rekindle_protocol::recovery::policy::Mode;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker};
use tokio::sync::mpsc;

/// The moment at which a role has had a number of events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Point {
    pub role: String,
    pub events: u64,
}

/// A message that a role has sent or received.
#[derive(Clone, Debug)]
pub struct Message {
    pub is_sent: bool,
    pub peer: String,
    pub label: String,
    pub payload: Bytes,
}

/// What a role has done.
#[derive(Clone, Debug, Default)]
pub struct Trail {
    pub events: u64,
    /// The time from the session's first process to the role's last event.
    pub elapsed: Duration,
    pub starts: u32,
    /// Those of its latest instance, if the tracker records messages.
    pub messages: Vec<Message>,
}

/// The session that a tracker follows, and what it has seen.
#[derive(Debug, Default)]
pub struct Progress {
    pub session: String,
    /// The crashes that have yet to happen.
    pub crashes: Vec<Point>,
    pub records_messages: bool,
    /// Nothing after this point is counted or recorded.
    pub limit: Option<Point>,
    pub has_reached_limit: bool,
    pub trails: BTreeMap<String, Trail>,
    roles: HashMap<InstanceId, String>,
    started: Option<Instant>,
    /// The instances that crash with their next checkpoint.
    doomed: HashMap<InstanceId, Point>,
}

#[derive(Debug)]
pub struct Tracker {
    progress: Mutex<Progress>,
    /// The agent saves such a role directly after each message, and no crash of its worker can come between the two.
    stateless: BTreeSet<String>,
    /// Needs no bound: each planned crash is sent at most once.
    crashed: mpsc::UnboundedSender<Point>,
}

impl Tracker {
    /// Also returns the crashes as they happen.
    pub fn new(app: &AppFile) -> (Arc<Self>, mpsc::UnboundedReceiver<Point>) {
        let (crashed, receiver) = mpsc::unbounded_channel();
        let workers = app.json_lines_workers().into_iter();
        let stateless = workers.filter(|(_, spec)| spec.mode() == Mode::Stateless).map(|(role, _)| role).collect();
        (Arc::new(Tracker { progress: Mutex::default(), stateless, crashed }), receiver)
    }

    /// Forgets the previous session, and follows one that has yet to start.
    pub fn follow(&self, session: &str, crashes: Vec<Point>) -> MutexGuard<'_, Progress> {
        let mut progress = self.progress();
        *progress = Progress { session: session.to_owned(), crashes, ..Progress::default() };
        progress
    }

    /// The agent waits while the guard exists.
    pub fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the instance crashes now.
    fn count(&self, instance: InstanceId, message: Option<Message>) -> bool {
        let mut guard = self.progress();
        let progress = &mut *guard;
        let Some(role) = progress.roles.get(&instance).filter(|_| !progress.has_reached_limit) else { return false };
        let is_saved_next = message.is_some() && self.stateless.contains(declared_name(role));
        let trail = progress.trails.entry(role.clone()).or_default();
        trail.events += 1;
        trail.elapsed = progress.started.map_or_default(|started| started.elapsed());
        trail.messages.extend(message.filter(|_| progress.records_messages));
        let point = Point { role: role.clone(), events: trail.events };
        progress.has_reached_limit = progress.limit.as_ref() == Some(&point);
        if progress.crashes.contains(&point) {
            progress.doomed.entry(instance).or_insert(point);
            if is_saved_next {
                return false;
            }
        }
        self.crash_doomed(progress, instance)
    }

    fn crash_doomed(&self, progress: &mut Progress, instance: InstanceId) -> bool {
        let Some(point) = progress.doomed.remove(&instance) else { return false };
        progress.crashes.retain(|crash| *crash != point);
        // The receiver is optional.
        drop(self.crashed.send(point));
        true
    }

    fn start(&self, instance: InstanceId, session: &str, role: &str) {
        let mut progress = self.progress();
        // A new lease of the agent uses the ids of instances again.
        progress.roles.remove(&instance);
        if session != progress.session || progress.has_reached_limit {
            return;
        }
        progress.started.get_or_insert_with(Instant::now);
        progress.roles.insert(instance, role.to_owned());
        let trail = progress.trails.entry(role.to_owned()).or_default();
        trail.starts += 1;
        trail.messages.clear();
    }
}

impl Probe for Tracker {
    fn sent(&self, frame: &Frame<FromWorker>) -> bool {
        match &frame.header {
            FromWorker::Send { to, label, .. } => self.count(frame.instance, Some(message(true, to, label, frame))),
            FromWorker::Complete { .. } => self.count(frame.instance, None),
            FromWorker::Checkpoint { .. } => self.crash_doomed(&mut self.progress(), frame.instance),
            _ => false,
        }
    }

    fn delivered(&self, frame: &Frame<ToWorker>) -> bool {
        match &frame.header {
            ToWorker::Start { session, role, .. } => {
                self.start(frame.instance, session, role);
                false
            }
            ToWorker::Message { from, label, .. } => {
                self.count(frame.instance, Some(message(false, from, label, frame)))
            }
            ToWorker::Fired { .. } | ToWorker::Signal { .. } | ToWorker::Child { .. } => {
                self.count(frame.instance, None)
            }
            _ => false,
        }
    }
}

fn message<H>(is_sent: bool, peer: &str, label: &str, frame: &Frame<H>) -> Message {
    Message { is_sent, peer: peer.to_owned(), label: label.to_owned(), payload: frame.body.clone() }
}

/// The roles of a revision that have a worker. The first member stands for its family.
pub fn roles_with_code(request: &v1::DeployRequest) -> Result<Vec<String>> {
    let revision =
        local_revision(&request.manifest, |path| request.sources.get(path).cloned()).map_err(|error| anyhow!(error))?;
    let workflows = revision.workflows.values().map(|workflow| &*workflow.0);
    let mut names: Vec<String> = Vec::new();
    for spec in revision.workflows.is_empty().then_some(&revision).into_iter().chain(workflows) {
        for role in spec.network.roles.iter().filter(|role| !spec.is_external(&role.name)) {
            if names.iter().all(|name| declared_name(name) != declared_name(&role.name)) {
                names.push(role.name.clone());
            }
        }
    }
    Ok(names)
}

/// Rejects a role that `flag` names, unless it is among `known` or in the family of one.
pub fn check_role(known: &[String], flag: &str, role: &str) -> Result<()> {
    let is_member = |name: &str| declared_name(name) != name;
    if known.iter().any(|name| declared_name(name) == declared_name(role) && is_member(name) == is_member(role)) {
        return Ok(());
    }
    Err(exit::usage(format!(
        "{flag}: the app has no role `{role}` with a worker\nhint: its roles are {}",
        known.join(", ")
    )))
}
