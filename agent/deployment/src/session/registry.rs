//! The sessions of this agent.
//!
//! Invariants
//! * at most one actor per name; a newer session of that name takes the place of an older one, whose workers are gone before it starts any;
//! * whoever brings orders never waits for processes to end: one that hangs would cost the lease, and every worker with it;
//! * an order that is older than a session's end does not bring it back;
//! * after [`Sessions::clear`] returns, no worker of any session runs.

use std::collections::{HashMap, VecDeque};
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::join_all;
use rekindle_deployment_core::{ReplyHandling, Report, Session};
use rekindle_processes::log::archive::Archive;
use rekindle_proto::v1;
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::command::{AgentReport, Reply};
use rekindle_statemachine::effect::{Goal, Order};
use rekindle_statemachine::ids::{Generation, RecoveryNumber, SessionId, SessionKey};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use crate::channel::mac::MacKey;
use crate::inbox::{Control, Input};
use crate::session::actor::Actor;
use crate::session::host::Host;
use crate::session::shutdown::Shutdown;
use crate::store::writer::Store;

const CONTROL_QUEUE_CAPACITY: usize = 64;
const INPUT_QUEUE_CAPACITY: usize = 256;
/// Ended sessions that are remembered, so that a late order is recognised.
const MAX_ENDED_SESSIONS: usize = 1024;
/// Number of ended sessions whose final role statuses are kept.
const MAX_FINAL_STATUSES: usize = 16;

/// A handle on all sessions.
#[derive(Clone)]
pub struct Sessions {
    host: Arc<Host>,
    table: Arc<Mutex<Table>>,
}

/// Totals over all sessions of an agent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AgentStats {
    /// Roles that it runs.
    pub roles: u64,
    /// Of the messages that are kept for them.
    pub kept_bytes: u64,
    /// Messages that were dropped as they came because a recovery had undone them, since the agent was started.
    pub fenced: u64,
    /// Copies of replicated roles that were outvoted, since the agent was started.
    pub disagreements: u64,
}

/// Flags that apply to all sessions of this agent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AgentMode {
    /// Roles are to leave where they can: the cluster says so.
    pub draining: bool,
    /// The same, because this agent is to end.
    pub ending: bool,
    /// The workers are stopped, because the lease cannot be renewed.
    pub suspended: bool,
}

impl AgentMode {
    async fn to(self, controls: &mpsc::Sender<Control>) {
        // A session that has just ended needs to know nothing.
        drop(controls.send(Control::Suspend(self.suspended)).await);
        drop(controls.send(Control::Drain(self.draining || self.ending)).await);
    }

    /// The same for a session that has just begun, and has room for it.
    fn begin(self, controls: &mpsc::Sender<Control>) {
        if self != AgentMode::default() {
            drop(controls.try_send(Control::Suspend(self.suspended)));
            drop(controls.try_send(Control::Drain(self.draining || self.ending)));
        }
    }
}

#[derive(Default)]
struct Table {
    mode: AgentMode,
    running: HashMap<SessionId, Running>,
    /// Sessions that were stopped, and whose processes may not be gone yet.
    stopped: HashMap<SessionId, Stopped>,
    ended: VecDeque<(SessionKey, u64)>,
    /// How the roles of sessions stood that ended last, for who looks at them.
    last: VecDeque<(SessionKey, Vec<v1::RoleNow>)>,
}

struct Stopped {
    stop: Shutdown,
    task: JoinHandle<()>,
}

struct Running {
    generation: Generation,
    mac_key: MacKey,
    controls: mpsc::Sender<Control>,
    inputs: mpsc::Sender<Input>,
    stop: Shutdown,
    /// How many of its roles may still leave this agent, once it knows that they are to.
    leaving: watch::Receiver<Option<usize>>,
    task: JoinHandle<()>,
}

impl Sessions {
    pub fn new(host: Arc<Host>) -> Self {
        Sessions { host, table: Arc::default() }
    }

    /// Where inputs of a session go, and what proves that they are meant for it.
    pub(crate) fn find(&self, (session, generation): &SessionKey) -> Option<(mpsc::Sender<Input>, MacKey)> {
        let table = self.table();
        let running = table.running.get(session).filter(|running| running.generation == *generation)?;
        Some((running.inputs.clone(), running.mac_key))
    }

    /// Hands an order to its session, which begins here with its first `Restore`.
    pub async fn order(&self, order: Order) {
        let earlier = |session: &SessionId, running: &mut Running| {
            *session == order.session && running.generation < order.generation
        };
        {
            let mut table = self.table();
            let replaced: Vec<_> = table.running.extract_if(earlier).collect();
            for (session, running) in replaced {
                running.stop.request_graceful("the session has ended");
                table.retire(session, running);
            }
        }
        let Some(controls) = self.session_for(&order) else {
            self.handle_from_disk(&order);
            tracing::debug!(session = %order.session, revision = order.revision, "received a directive for an unknown session");
            return;
        };
        // A session that has just ended needs no orders.
        drop(controls.send(Control::Order(Box::new(order))).await);
    }

    /// Passes the reply to a report, or its consequence, to the session that sent the report.
    pub(crate) async fn send_control(&self, (session, generation): &SessionKey, control: Control) {
        let controls = {
            let table = self.table();
            let running = table.running.get(session).filter(|running| running.generation == *generation);
            running.map(|running| running.controls.clone())
        };
        if let Some(controls) = controls {
            drop(controls.send(control).await);
        }
    }

    /// Passes the cluster's reply to the session that made the report, if that waits for it.
    pub async fn answer(&self, report: Report, reply: Reply) {
        let Report { session, generation, role, incarnation, answer, .. } = report;
        let control = match (answer, reply) {
            (ReplyHandling::Stored(position), reply) => Control::Answer { role, incarnation, position, reply },
            (ReplyHandling::IfRefused, Reply::Rejected(rejection)) if !rejection.is_stale() => {
                Control::Refused { role, incarnation, rejection }
            }
            (ReplyHandling::ToLeave, reply) => Control::MayLeave { role, incarnation, reply },
            (ReplyHandling::Output(number), reply) => Control::OutputAnswered { role, incarnation, number, reply },
            (ReplyHandling::Step, reply) => Control::StepReply { role, incarnation, reply },
            (ReplyHandling::IfRefused | ReplyHandling::Never, _) => return,
        };
        self.send_control(&(session, generation), control).await;
    }

    /// Stops every session and forgets all of them. Their workers are killed at once, and gone at the end.
    pub async fn clear(&self) {
        let stopped = {
            let mut table = self.table();
            table.ended.clear();
            let running = std::mem::take(&mut table.running);
            for (session, running) in running {
                table.stop(session, running);
            }
            std::mem::take(&mut table.stopped)
        };
        for Stopped { stop, .. } in stopped.values() {
            stop.force();
        }
        for (session, Stopped { task, .. }) in stopped {
            gone(&session, task).await;
        }
    }

    /// Stops every running session, and gives its workers time to end.
    pub async fn dismiss(&self, why: &'static str) {
        let running = std::mem::take(&mut self.table().running);
        for running in running.values() {
            running.stop.request_graceful(why);
        }
        for (session, running) in running {
            gone(&session, running.task).await;
        }
    }

    /// How the roles of a session are getting on; none if it is not here.
    pub async fn describe(&self, asked: v1::Describe) -> Vec<v1::RoleNow> {
        let session = (SessionId(asked.session.clone()), Generation(asked.generation));
        let Some((inputs, _)) = self.find(&session) else { return self.last_of(&session, asked.events) };
        let (answer, answered) = oneshot::channel();
        drop(inputs.send(Input::Describe { asked, answer }).await);
        answered.await.unwrap_or_default()
    }

    /// Queries every session.
    pub async fn stats(&self) -> AgentStats {
        let describe = |(session, running): (&SessionId, &Running)| v1::Describe {
            session: session.0.clone(),
            generation: running.generation.0,
            ..Default::default()
        };
        let questions: Vec<_> = self.table().running.iter().map(describe).collect();
        let roles = join_all(questions.into_iter().map(|asked| self.describe(asked))).await.concat();
        let kept_bytes = roles.iter().map(|role| role.kept_bytes).sum();
        let fenced = self.host.fenced.load(Ordering::Relaxed);
        AgentStats { roles: roles.len() as u64, kept_bytes, fenced, ..AgentStats::default() }
    }

    /// How the roles stood of a session that has ended, if it is remembered.
    fn last_of(&self, session: &SessionKey, events: u32) -> Vec<v1::RoleNow> {
        let mut roles = {
            let table = self.table();
            let known = table.last.iter().rev().find(|(session_key, _)| session_key == session);
            known.map(|(_, roles)| roles.clone()).unwrap_or_default()
        };
        for role in &mut roles {
            let surplus = role.events.len().saturating_sub(usize::try_from(events).unwrap_or(usize::MAX));
            role.events.drain(..surplus);
        }
        roles
    }

    /// What workers said here.
    pub fn archive(&self) -> &Archive {
        &self.host.archive
    }

    /// Whether any session runs here.
    pub fn runs_any(&self) -> bool {
        !self.table().running.is_empty()
    }

    /// Some sessions that do not run here, and of which something is kept that workers said: the next ones after `last`.
    pub fn ended_logs(&self, last: Option<&SessionKey>, count: usize) -> Vec<SessionKey> {
        let table = self.table();
        let runs = |(session, generation): &SessionKey| {
            table.running.get(session).is_some_and(|running| running.generation == *generation)
        };
        self.host.archive.sessions_after(last, count, |session| !runs(session))
    }

    /// Sends the mode to every session, including those that start later.
    pub async fn set_mode(&self, mode: AgentMode) {
        let controls: Vec<_> = {
            let mut table = self.table();
            table.mode = mode;
            table.running.values().map(|running| running.controls.clone()).collect()
        };
        for controls in controls {
            mode.to(&controls).await;
        }
    }

    /// The mode that was last sent to the sessions.
    pub fn mode(&self) -> AgentMode {
        self.table().mode
    }

    /// Waits until no role can leave any more.
    pub async fn wait_drained(&self) {
        loop {
            // A session that has ended has no roles here.
            let may_go = |it: &watch::Receiver<Option<usize>>| it.has_changed().is_ok() && *it.borrow() != Some(0);
            let next = self.table().running.values().map(|running| running.leaving.clone()).find(may_go);
            let Some(mut leaving) = next else { return };
            let _ = leaving.wait_for(|leaving| *leaving == Some(0)).await;
        }
    }

    /// Handles a directive for a session that exists only on disk.
    fn handle_from_disk(&self, order: &Order) {
        let Some(store) = &self.host.store else { return };
        let session = (order.session.clone(), order.generation);
        match &order.goal {
            Goal::Freeze { recovery, roles } => self.report_positions(store, session, *recovery, roles.clone()),
            Goal::End => store.forget(session),
            Goal::Restore(_) | Goal::Run => {}
        }
    }

    /// Reports the positions of roles from the disk. After a crash, the leader asks for them before it tells the agent
    /// to resume the roles.
    fn report_positions(
        &self,
        store: &Store,
        (session, generation): SessionKey,
        recovery: RecoveryNumber,
        roles: Vec<RoleId>,
    ) {
        let (loaded, reports) = (store.load((session.clone(), generation)), self.host.reports.clone());
        self.host.tasks.spawn(async move {
            // A disk that has failed takes the agent down.
            let Ok(kept) = loaded.await else { return };
            for role in roles {
                let Some(known) = kept.roles.get(&role) else {
                    tracing::error!(%session, role = role.0, "the requested data is not on this agent's disk");
                    continue;
                };
                let (session, incarnation, history) = (session.clone(), known.incarnation, known.history());
                let command = AgentReport::ReportPosition {
                    session: session.clone(),
                    generation,
                    role,
                    incarnation,
                    recovery,
                    history,
                };
                let answer = ReplyHandling::Never;
                let report = Report { session, generation, role, incarnation, command, since: None, answer };
                // The link is gone only when the agent ends.
                drop(reports.send(report).await);
            }
        });
    }

    /// Stops every session but these, and forgets all others, what is on disk of them too. Their processes are told to end before
    /// this returns.
    pub async fn keep(&self, active: &HashMap<SessionId, Generation>, settled: bool) {
        let over: Vec<Shutdown> = {
            let mut table = self.table();
            table.ended.retain(|((session, _), _)| active.contains_key(session));
            let over: Vec<_> = table.running.extract_if(|session, _| !active.contains_key(session)).collect();
            let shutdowns = over.iter().map(|(_, running)| running.stop.clone()).collect();
            for (session, running) in over {
                table.stop(session, running);
            }
            shutdowns
        };
        for shutdown in over {
            shutdown.acknowledged().await;
        }
        if let Some(store) = self.host.store.as_ref().filter(|_| settled) {
            store.retain(active.clone());
        }
    }

    fn session_for(&self, order: &Order) -> Option<mpsc::Sender<Control>> {
        let mut table = self.table();
        if let Some(running) = table.running.get(&order.session) {
            // An order to an earlier session of this name comes late: that one is gone.
            return (running.generation == order.generation).then(|| running.controls.clone());
        }
        let Goal::Restore(restore) = &order.goal else { return None };
        let ended = |((session, generation), revision): &(SessionKey, u64)| {
            *session == order.session && (*generation, *revision) >= (order.generation, order.revision)
        };
        if table.ended.iter().any(ended) {
            return None;
        }
        let session = Session::new(self.host.setup.clone(), order.session.clone(), order.generation, restore);
        let (controls, controlled) = mpsc::channel(CONTROL_QUEUE_CAPACITY);
        let (inputs, input) = mpsc::channel(INPUT_QUEUE_CAPACITY);
        let stop = Shutdown::default();
        let (leave, leaving) = watch::channel(None);
        let mac_key = MacKey::new(restore.secret);
        let actor = Actor::new(session, Arc::clone(&self.host), mac_key, controlled, input, inputs.clone(), leave);
        let generation = order.generation;
        let (sessions, session_key, stopped) = (self.clone(), (order.session.clone(), generation), stop.clone());
        let (earlier, may_start) = (table.stopped.remove(&order.session), actor.may_start());
        let task = self.host.tasks.spawn(async move {
            let _ack_guard = stopped.acknowledge_on_drop();
            let before = async {
                if let Some(earlier) = earlier {
                    earlier.gone(&session_key.0, stopped.forced()).await;
                }
                may_start.cancel();
            };
            let ((revision, last), ()) = tokio::join!(actor.run(stopped.clone()), before);
            // A session that was cleared away is out of the table already.
            let mut table = sessions.table();
            if !stopped.is_requested() {
                table.end(session_key, revision, last);
            }
        });
        table.running.insert(
            order.session.clone(),
            Running { generation, mac_key, controls: controls.clone(), inputs, stop, leaving, task },
        );
        table.mode.begin(&controls);
        Some(controls)
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Waits until no process of a session is left that was stopped.
async fn gone(session: &SessionId, task: JoinHandle<()>) {
    if task.await.is_err() {
        tracing::error!(%session, "a session's task failed");
    }
}

impl Stopped {
    /// Waits until no process of it is left. None has time to end any more once there is a hurry.
    async fn gone(self, session: &SessionId, forced: impl Future<Output = ()>) {
        let mut gone = pin!(gone(session, self.task));
        tokio::select! {
            () = &mut gone => {}
            () = forced => {
                self.stop.force();
                gone.await;
            }
        }
    }
}

impl Table {
    /// Has every worker of a session killed.
    fn stop(&mut self, session: SessionId, running: Running) {
        running.stop.force();
        self.retire(session, running);
    }

    /// The next session of that name waits for the end of this one's workers before it starts its own.
    fn retire(&mut self, session: SessionId, Running { stop, task, .. }: Running) {
        self.stopped.retain(|_, stopped| !stopped.task.is_finished());
        // An earlier one that is still there is waited for by this one's task.
        self.stopped.insert(session, Stopped { stop, task });
    }

    fn end(&mut self, session_key: SessionKey, revision: u64, last: Vec<v1::RoleNow>) {
        if self.running.get(&session_key.0).is_some_and(|running| running.generation == session_key.1) {
            self.running.remove(&session_key.0);
        }
        self.last.push_back((session_key.clone(), last));
        if self.last.len() > MAX_FINAL_STATUSES {
            self.last.pop_front();
        }
        self.ended.push_back((session_key, revision));
        if self.ended.len() > MAX_ENDED_SESSIONS {
            self.ended.pop_front();
        }
    }
}
