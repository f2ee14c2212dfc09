//! The task that owns a session's pure core: passes it inputs, and performs its effects.
//!
//! Invariants
//! * the actor waits for nothing but its own inputs: neither for the link, nor for carriers, nor for workers;
//! * a process of a role is started only when every earlier one of that role is gone;
//! * it has one batch of changes at the disk at a time: what comes meanwhile makes the next one.

mod describe;
mod effects;
mod handover;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rekindle_deployment_core::store::{Change, PendingSync, StoredRole};
use rekindle_deployment_core::{ArrivingRole, Launch, Report, Session};
use rekindle_processes::local_event::LocalEvent;
use rekindle_processes::log::{LogSource, SessionLogs};
use rekindle_proto::v1;
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::effect::{Goal, Order};
use rekindle_statemachine::ids::{Incarnation, SessionKey};
use rekindle_statemachine::spec::RoleSpec;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::shutdown::Shutdown;
use crate::channel::carrier::CarrierHandle;
use crate::channel::handover::{answer as encode_ack, answered, parcel};
use crate::channel::mac::MacKey;
use crate::inbox::{Control, Input};
use crate::session::host::Host;
use crate::worker::{Standbys, Worker, WorkerContext};

/// Maximum number of inputs that are handled before their effects are applied.
const MAX_INPUT_BATCH: usize = 64;
/// How long to wait for killed processes to exit. A process in uninterruptible sleep dies later.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// Delay before a failed process start is retried. It doubles each time.
const INITIAL_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// A timer this late means that the agent was suspended or starved of CPU, and perhaps its workers too.
const SUSPEND_THRESHOLD: Duration = Duration::from_secs(1);

pub(crate) struct Actor {
    session: Session,
    host: Arc<Host>,
    mac_key: MacKey,
    controls: mpsc::Receiver<Control>,
    inputs: mpsc::Receiver<Input>,
    ctx: WorkerContext,
    workers: HashMap<RoleId, Worker>,
    standbys: Standbys,
    /// Wait for the role's earlier process to be gone.
    launches: HashMap<RoleId, Launch>,
    reports: VecDeque<Report>,
    carrier_handles: HashMap<String, CarrierHandle>,
    /// Answers to other agents that wait for what they promise to be on disk.
    answers: PendingSync<(oneshot::Sender<Vec<v1::Acknowledgement>>, Vec<v1::Acknowledgement>)>,
    /// To be put on disk, and the number of the last one.
    changes: (Vec<Change>, u64),
    /// Under way to the disk: the number of the last change, and who tells.
    writing: Option<(u64, oneshot::Receiver<()>)>,
    /// An order that waits for what its roles have left elsewhere, and those for which that is missing.
    awaiting: Option<(Order, Vec<ArrivingRole>)>,
    /// Who wants the messages of a role whose process here has not ended yet.
    handovers: Vec<(RoleId, Incarnation, oneshot::Sender<StoredRole>)>,
    /// Reports that are sent once no process of their role can act any more.
    exit_reports: Vec<Report>,
    /// Processes that have exited, and whose last lines may not have reached the log yet.
    unflushed_logs: Vec<(RoleId, Incarnation)>,
    /// How many roles may still leave, once they are to.
    leaving: watch::Sender<Option<usize>>,
    over: bool,
    /// How the roles stood when the session was over.
    last: Vec<v1::RoleNow>,
}

impl Actor {
    pub(crate) fn new(
        session: Session,
        host: Arc<Host>,
        mac_key: MacKey,
        controls: mpsc::Receiver<Control>,
        inputs: mpsc::Receiver<Input>,
        mailbox: mpsc::Sender<Input>,
        leaving: watch::Sender<Option<usize>>,
    ) -> Self {
        let session_key = session.name();
        let logs =
            SessionLogs::new(session_key.clone(), Arc::clone(&host.log), host.archive.clone(), &host.setup.limits);
        let ctx = WorkerContext {
            session: session_key.0,
            generation: session_key.1,
            inputs: mailbox,
            logs: Arc::new(logs),
            limits: session.limits().clone(),
            blobs: host.blobs.clone(),
            launcher: host.launcher.clone(),
            signal_socket: Arc::clone(&host.signal_socket),
            versions: host.versions.clone(),
            tasks: host.workers.clone(),
            may_start: CancellationToken::new(),
        };
        Actor {
            session,
            host,
            mac_key,
            controls,
            inputs,
            ctx,
            workers: HashMap::new(),
            standbys: Standbys::default(),
            launches: HashMap::new(),
            reports: VecDeque::new(),
            carrier_handles: HashMap::new(),
            answers: PendingSync::default(),
            changes: (Vec::new(), 0),
            writing: None,
            awaiting: None,
            handovers: Vec::new(),
            exit_reports: Vec::new(),
            unflushed_logs: Vec::new(),
            leaving,
            over: false,
            last: Vec::new(),
        }
    }

    /// To be cancelled once no worker is left of the session that had the name before.
    pub(crate) fn may_start(&self) -> CancellationToken {
        self.ctx.may_start.clone()
    }

    /// Runs until the session ends or `stop`; every process of it is gone then. Gives the revision of the last order, and how the
    /// roles stood if the session is over.
    pub(crate) async fn run(mut self, stop: Shutdown) -> (u64, Vec<v1::RoleNow>) {
        let reports = self.host.reports.clone();
        let recalled = tokio::select! {
            recalled = self.load_stored() => recalled,
            () = stop.requested() => false,
        };
        if !recalled {
            return (self.session.revision(), Vec::new());
        }
        while !self.over {
            let deadline = self.session.next_deadline();
            tokio::select! {
                biased;
                () = stop.requested() => break,
                control = self.controls.recv() => match control {
                    Some(control) => self.control(control),
                    None => break,
                },
                place = reports.reserve(), if !self.reports.is_empty() => match (place, self.reports.pop_front()) {
                    (Ok(place), Some(report)) => place.send(report),
                    _ => break,
                },
                synced = synced(&mut self.writing) => match synced {
                    Some(last) => self.synced(last),
                    // The disk has failed, and the agent ends.
                    None => break,
                },
                Some(input) = self.inputs.recv() => self.inputs(input),
                () = sleep_until(deadline) => {
                    let now = Instant::now();
                    if deadline.is_some_and(|deadline| now.duration_since(deadline) > SUSPEND_THRESHOLD) {
                        self.session.reset_timeouts(now);
                    }
                    self.session.on_time(now);
                }
            }
            self.apply_effects();
        }
        self.stop(if self.over { Some("the session is over") } else { stop.why() }, &stop).await;
        if self.over
            && let Some(store) = self.host.store.as_ref().filter(|_| self.session.is_durable())
        {
            store.forget(self.session_key());
        }
        if self.over
            && let Some(blobs) = &self.host.blobs
        {
            blobs.forget(self.session_key());
        }
        (self.session.revision(), self.last)
    }

    /// Takes over what an earlier process of this agent had; whether there is a disk that answers, if one is needed.
    async fn load_stored(&mut self) -> bool {
        if !self.session.is_durable() {
            return true;
        }
        let Some(store) = &self.host.store else {
            tracing::error!(session = %self.ctx.session, "a durable session was assigned to an agent without a data directory");
            return false;
        };
        let loaded = store.load(self.session_key()).await;
        loaded.map(|kept| self.session.load_stored(kept)).is_ok()
    }

    fn session_key(&self) -> SessionKey {
        self.session.name()
    }

    fn synced(&mut self, last: u64) {
        self.writing = None;
        self.session.sync(last, Instant::now());
        self.answer();
    }

    fn answer(&mut self) {
        while let Some((answer, answers)) = self.answers.release(self.session.synced()) {
            // The stream that the messages came on may be gone.
            drop(answer.send(answers));
        }
    }

    /// Writes the pending changes to disk, unless a write is in flight.
    fn flush_changes(&mut self) {
        if self.writing.is_none()
            && !self.changes.0.is_empty()
            && let Some(store) = &self.host.store
        {
            let changes = std::mem::take(&mut self.changes.0);
            self.writing = Some((self.changes.1, store.keep(self.session_key(), changes)));
        }
    }

    fn control(&mut self, control: Control) {
        let now = Instant::now();
        match control {
            Control::Order(order) => {
                if matches!(order.goal, Goal::End) {
                    // Nothing is known of them afterwards.
                    self.last = self.describe(&v1::Describe { events: u32::MAX, ..Default::default() }, now);
                }
                self.order(*order, now);
            }
            Control::MayLeave { role, incarnation, reply } => self.session.may_leave(role, incarnation, &reply, now),
            Control::StepReply { role, incarnation, reply } => {
                self.session.step_answered(role, incarnation, reply, now);
            }
            Control::OutputAnswered { role, incarnation, number, reply } => {
                self.session.output_answered(role, incarnation, number, &reply, now);
            }
            Control::Drain(draining) => self.session.drain(draining, now),
            Control::Suspend(suspended) => self.session.suspend(suspended, now),
            Control::Answer { role, incarnation, position, reply } => {
                self.session.answered(role, incarnation, position, &reply, now);
            }
            Control::Refused { role, incarnation, rejection } => {
                self.session.refused(role, incarnation, &rejection, now);
            }
        }
    }

    fn inputs(&mut self, first: Input) {
        self.input(first);
        for _ in 1..MAX_INPUT_BATCH {
            match self.inputs.try_recv() {
                Ok(input) => self.input(input),
                Err(_) => return,
            }
        }
    }

    fn input(&mut self, input: Input) {
        let now = Instant::now();
        match input {
            Input::Started { role, incarnation, pid, unlimited } => {
                self.emit_event(
                    |session, name| LocalEvent::WorkerStarted { session, role: name, incarnation, pid },
                    role,
                );
                if let Some(worker) = self.workers.get_mut(&role).filter(|worker| worker.incarnation() == incarnation) {
                    worker.set_pid(pid);
                }
                self.session.started(role, incarnation, now);
                self.session.unlimited(role, incarnation, &unlimited);
            }
            Input::CannotStart { mut launch, spawn_error } => {
                self.workers.remove(&launch.role);
                launch.failures += 1;
                if self.launches.contains_key(&launch.role) {
                    self.launch_waiting(launch.role);
                } else if self.session.cannot_start(&launch, &spawn_error.message, spawn_error.is_permanent) {
                    launch.delay = (INITIAL_BACKOFF * 2u32.saturating_pow(launch.failures - 1)).min(MAX_BACKOFF);
                    self.launch(*launch);
                }
                self.hand_over();
            }
            Input::CheckpointLost { launch, message } => {
                self.workers.remove(&launch.role);
                self.launch_waiting(launch.role);
                self.session.checkpoint_lost(&launch, message, now);
                self.hand_over();
            }
            Input::CodeChanged { launch } => {
                self.workers.remove(&launch.role);
                self.launch_waiting(launch.role);
                self.session.code_changed(&launch, now);
                self.hand_over();
            }
            Input::Version { role, incarnation, version } => self.session.runs_version(role, incarnation, version),
            Input::Saved { role, name, outcome } => self.session.saved(role, name, outcome, now),
            Input::Describe { asked, answer } => {
                // Whoever asked may wait no longer.
                let _ = answer.send(self.describe(&asked, now));
            }
            Input::Hangs { role, pid } => {
                self.workers.entry(role).and_modify(Worker::hangs);
                self.session.hangs(role, pid);
            }
            Input::HandOver { role, next, answer } => {
                // Its process is stopped if it still runs.
                if self.session.start_handover(role, next).is_some() {
                    self.handovers.push((role, next, answer));
                    self.hand_over();
                }
            }
            Input::HandoverReceived { role, incarnation, role_data } => {
                self.on_handover(role, incarnation, role_data, now);
            }
            Input::Lines { role, incarnation, lines } => self.session.lines(role, incarnation, lines, now),
            Input::StdinClosed { role, incarnation } => self.session.stdin_closed(role, incarnation, now),
            Input::StdoutClosed { role, incarnation } => self.session.closed(role, incarnation, now),
            Input::Written { role, incarnation, lines } => self.session.written(role, incarnation, lines, now),
            Input::Exited { role, incarnation, exit, stderr_tail } => {
                self.workers.remove(&role);
                self.unflushed_logs.push((role, incarnation));
                self.launch_waiting(role);
                self.session.exited(role, incarnation, exit, &stderr_tail, now);
                self.hand_over();
            }
            Input::Incoming { envelopes, answer } => {
                let (count, session) = (envelopes.len(), self.session_key());
                let parcels: Vec<_> = envelopes.into_iter().filter_map(parcel).collect();
                if parcels.len() < count {
                    tracing::error!(session = %session.0, "rejected a message whose payload is not JSON");
                }
                let answers = self.session.incoming(parcels, now).into_iter().map(|it| encode_ack(&session, it));
                self.answers.push(self.session.asked(), (answer, answers.collect()));
                self.answer();
            }
            Input::Answers { acknowledgements } => {
                let answers: Vec<_> = acknowledgements.iter().filter_map(answered).collect();
                self.session.acknowledged(&answers, now);
            }
            Input::Connected { address } => self.session.connected(&address),
            Input::Disconnected { address } => self.session.disconnected(&address, now),
        }
    }

    fn log_source(&self, role: RoleId, incarnation: Incarnation) -> LogSource<'_> {
        LogSource { role, name: self.session.role_name(role), incarnation }
    }

    fn worker(&self, role: RoleId, incarnation: Incarnation) -> Option<&Worker> {
        self.workers.get(&role).filter(|worker| worker.incarnation() == incarnation)
    }

    fn launch_waiting(&mut self, role: RoleId) {
        if let Some(launch) = self.launches.remove(&role) {
            self.launch(launch);
        }
    }

    fn launch(&mut self, launch: Launch) {
        let role = launch.role;
        let count = self.session.spec().roles.get(role.index()).map_or(0, RoleSpec::standby);
        let standby = self.standbys.take(&launch, count, &self.ctx);
        self.workers.insert(role, Worker::start(launch, standby, self.ctx.clone()));
    }

    fn emit_event(
        &self,
        event: impl FnOnce(rekindle_statemachine::ids::SessionId, String) -> LocalEvent,
        role: RoleId,
    ) {
        (self.host.hook)(&event(self.ctx.session.clone(), self.session.role_name(role).to_owned()));
    }

    /// Stops every process of the session and waits until they are gone. Whoever is told why has its time to end; the others
    /// are killed. So is everybody as soon as there is a hurry.
    async fn stop(&mut self, why: Option<&str>, shutdown: &Shutdown) {
        self.standbys.retain(|_| false);
        let gone: Vec<CancellationToken> = self.workers.values().map(Worker::gone).collect();
        let grace = self.workers.values().map(Worker::grace).max().filter(|_| why.is_some()).unwrap_or_default();
        for worker in self.workers.values() {
            match why {
                Some(why) => worker.stop(why),
                None => worker.kill(),
            }
        }
        shutdown.acknowledge();
        // Nobody listens any more, and nobody is to wait for that.
        self.inputs.close();
        self.controls.close();
        let all_gone = {
            let all_gone = async {
                for worker in gone {
                    worker.cancelled().await;
                }
            };
            let drained = async { while self.inputs.recv().await.is_some() {} };
            let mut both = std::pin::pin!(async { tokio::join!(all_gone, drained) });
            tokio::select! {
                _ = &mut both => true,
                () = tokio::time::sleep(grace + KILL_TIMEOUT) => false,
                () = shutdown.forced() => {
                    self.workers.values().for_each(Worker::kill);
                    tokio::time::timeout(KILL_TIMEOUT, both).await.is_ok()
                }
            }
        };
        if !all_gone {
            tracing::error!(session = %self.ctx.session, "a killed worker has not exited: it is blocked in the kernel");
        }
        for (role, worker) in &self.workers {
            self.ctx.logs.end(self.log_source(*role, worker.incarnation()));
        }
    }
}

/// The number of the last change that is on disk now; `None` if the disk will never tell.
async fn synced(writing: &mut Option<(u64, oneshot::Receiver<()>)>) -> Option<u64> {
    match writing {
        Some((last, done)) => done.await.is_ok().then_some(*last),
        None => std::future::pending().await,
    }
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
        None => std::future::pending().await,
    }
}
