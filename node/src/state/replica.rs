//! Holds this node's copy of the state machine, and shares it with the node's readers.
//!
//! Invariant: the lock is held for one entry or one read, never across an `.await`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, TryLockError};
use std::time::Instant;

use rekindle_model::cluster::clock::SessionClock;
use rekindle_model::cluster::features::Level;
use rekindle_model::command::Command;
use rekindle_model::effect::Effect;
use rekindle_model::ids::{EntryTime, NodeId};
use rekindle_model::reply::EntryReply;
use rekindle_model::session::offloaded::SessionRecord;
use rekindle_state::State;
use rekindle_state::entry::{Entry, EntryCommand};
use rekindle_statemachine::StateMachine;
use tokio::sync::watch;

use super::clock_check::ClockCheck;
use super::hub::Hub;
use super::journal::Journal;
use super::metrics::Metrics;
use super::notifications::Notifications;
use crate::runtime::clock::{Clock, ClusterTime};
use crate::runtime::threads::run_blocking;

/// The cluster's members, as of an applied entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Nodes {
    /// Index of the membership entry.
    pub(crate) at: u64,
    pub(crate) endpoints: BTreeMap<NodeId, String>,
    /// The highest node id ever assigned.
    pub(crate) last: NodeId,
}

/// The state machine, its applied index, and the receivers of its effects.
pub(crate) struct Replica {
    state: RwLock<StateMachine>,
    /// Changes only while `state` is held for writing.
    nodes: Mutex<Option<Nodes>>,
    applied: watch::Sender<u64>,
    /// Receives an entry's events before `applied` advances to that entry.
    journal: watch::Sender<Journal>,
    /// Whether sessions wait for [`CatchUp`](rekindle_state::entry::EntryCommand::CatchUp).
    behind: watch::Sender<bool>,
    /// The index of the last erasure.
    erased: watch::Sender<u64>,
    clock: Arc<dyn Clock>,
    time: ClusterTime,
    /// A copy of the state's, so that a reader of the state can ask for the time.
    session_clock: Mutex<SessionClock>,
    clock_check: ClockCheck,
    hub: Arc<Hub>,
    notifications: Arc<Notifications>,
    metrics: Metrics,
    /// A feature level found in the log that this node does not support.
    unsupported_level: OnceLock<Level>,
}

impl Replica {
    pub(crate) fn new(hub: Arc<Hub>, clock: Arc<dyn Clock>) -> Self {
        let (applied, behind) = (watch::Sender::new(0), watch::Sender::new(false));
        Replica {
            state: RwLock::default(),
            nodes: Mutex::default(),
            applied,
            journal: watch::Sender::new(Journal::beginning_after(0)),
            behind,
            erased: watch::Sender::new(0),
            session_clock: Mutex::default(),
            clock_check: ClockCheck::new(Arc::clone(&clock)),
            clock,
            time: ClusterTime::default(),
            hub,
            notifications: Arc::default(),
            metrics: Metrics::new(),
            unsupported_level: OnceLock::new(),
        }
    }

    /// Records that the log continues at a feature level that this node does not support.
    pub(crate) fn stop_at(&self, level: Level) {
        // Keep the first such level.
        let _ = self.unsupported_level.set(level);
    }

    /// The unsupported feature level at which applying stopped, if any.
    pub(crate) fn stopped_at(&self) -> Option<Level> {
        self.unsupported_level.get().copied()
    }

    pub(crate) fn notifications(&self) -> &Arc<Notifications> {
        &self.notifications
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// The time of an entry that is proposed now.
    pub(crate) fn entry_time(&self) -> EntryTime {
        self.time.now(self.clock.as_ref())
    }

    /// The time of applications.
    pub(crate) fn now(&self) -> EntryTime {
        let time = self.entry_time();
        self.session_clock.lock().unwrap_or_else(PoisonError::into_inner).at(time)
    }

    pub(crate) fn clock(&self) -> &dyn Clock {
        self.clock.as_ref()
    }

    pub(crate) fn clock_check(&self) -> &ClockCheck {
        &self.clock_check
    }

    fn follow_time(&self, machine: &StateMachine) {
        self.time.applied(machine.state().time(), self.clock.as_ref());
        *self.session_clock.lock().unwrap_or_else(PoisonError::into_inner) = machine.state().apps().clock();
    }

    /// Read-locks the state machine.
    pub(crate) fn machine(&self) -> RwLockReadGuard<'_, StateMachine> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// A view of the current state that can be read without holding the lock.
    pub(crate) fn view(&self) -> State {
        self.machine().state().clone()
    }

    /// Calls the closure with the state and the index of its last applied entry.
    pub(crate) fn with_machine<T>(&self, with_machine: impl FnOnce(&StateMachine, u64) -> T) -> T {
        let machine = self.machine();
        with_machine(&machine, *self.applied.borrow())
    }

    /// Index of the last applied entry; changes together with the state.
    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Subscribes to the latest events of all sessions.
    pub(crate) fn journal(&self) -> watch::Receiver<Journal> {
        self.journal.subscribe()
    }

    /// Subscribes to whether work is left over from agents that joined or left.
    pub(crate) fn behind(&self) -> watch::Receiver<bool> {
        self.behind.subscribe()
    }

    /// Subscribes to the index of the last erasure.
    pub(crate) fn erased(&self) -> watch::Receiver<u64> {
        self.erased.subscribe()
    }

    fn follow_erasure(&self, machine: &StateMachine) {
        self.erased.send_replace(machine.state().apps().history().last_erasure());
    }

    fn set_behind(&self, behind: bool) {
        self.behind.send_if_modified(|known| std::mem::replace(known, behind) != behind);
    }

    /// Applies an entry and hands its effects to the agents that are attached here: on a follower, none.
    pub(crate) fn apply(&self, index: u64, entry: &Entry, records: Vec<SessionRecord>) -> EntryReply {
        let mut machine = self.exclusive();
        let start = Instant::now();
        let due = machine.index().next_due();
        let applied = machine.apply_with(index, entry, records);
        self.metrics.applied(start);
        // Still under the lock: an agent that attaches sees either the effect or the state after it.
        self.hub.deliver(applied.lease_effects);
        let app_event = |effect: &Effect| if let Effect::Event(it) = effect { Some(Arc::clone(it)) } else { None };
        let app_events: Vec<_> = applied.effects.iter().filter_map(app_event).collect();
        // Entries about agents concern sessions too.
        let has_work = machine.state().apps().unfinished() > 0 || machine.state().apps().remnants().next().is_some();
        if !applied.effects.is_empty() || has_work {
            self.metrics.measured(&applied.effects);
            if !is_progress(entry, &applied.effects) || !machine.index().is_idle_until(due) {
                self.notifications.work.notify_one();
            }
            self.notifications
                .deliver(index, machine.state().apps(), applied.effects, |summary| self.metrics.app_finished(summary));
        }
        if matches!(entry.command, EntryCommand::Engine(Command::Schedule(_))) {
            self.notifications.work.notify_one();
        }
        if !app_events.is_empty() {
            self.journal.send_modify(|journal| journal.note(index, app_events));
        }
        if let EntryCommand::Engine(Command::Erase(erasure)) = &entry.command {
            self.journal.send_modify(|journal| journal.erase(&erasure.sessions));
            self.follow_erasure(&machine);
        }
        self.follow_time(&machine);
        self.set_behind(machine.is_behind());
        self.applied.send_replace(index);
        applied.reply
    }

    /// Advances the applied index past an entry that is not for the state machine.
    pub(crate) fn pass(&self, index: u64) {
        let _state = self.exclusive();
        self.applied.send_replace(index);
    }

    /// Applies a membership entry.
    pub(crate) fn name_nodes(&self, index: u64, endpoints: BTreeMap<NodeId, String>) {
        let mut machine = self.exclusive();
        machine.note_nodes(endpoints.keys().copied());
        self.keep_nodes(Nodes { at: index, endpoints, last: machine.last_node() });
        self.applied.send_replace(index);
    }

    /// The cluster's members; `None` before the first entry.
    pub(crate) fn nodes(&self) -> Option<Nodes> {
        let _no_change_meanwhile = self.machine();
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn keep_nodes(&self, nodes: Nodes) {
        *self.nodes.lock().unwrap_or_else(PoisonError::into_inner) = Some(nodes);
    }

    /// Replaces the state with a snapshot's. `named_at` is the index of its last membership entry.
    pub(crate) fn install(
        &self,
        index: u64,
        machine: StateMachine,
        named_at: u64,
        endpoints: BTreeMap<NodeId, String>,
    ) {
        let before = self.machine().state().apps().clone();
        let obsolete = run_blocking(|| before.obsolete_in(machine.state().apps()));
        let old = {
            let mut current = self.exclusive();
            let old = std::mem::replace(&mut *current, machine);
            // Snapshots of earlier releases do not record the nodes.
            current.note_nodes(endpoints.keys().copied());
            self.keep_nodes(Nodes { at: named_at, endpoints, last: current.last_node() });
            self.follow_time(&current);
            self.follow_erasure(&current);
            self.set_behind(current.is_behind());
            let journal = self.journal.send_replace(Journal::beginning_after(index));
            self.applied.send_replace(index);
            self.notifications.replaced(index, obsolete);
            (old, journal, before)
        };
        // Dropping the old state takes time proportional to its size.
        run_blocking(|| drop(old));
    }

    /// Write-locks the state. Apply runs on Raft's threads, so while it waits for readers, another thread takes over
    /// this one's other tasks.
    fn exclusive(&self) -> RwLockWriteGuard<'_, StateMachine> {
        match self.state.try_write() {
            Ok(state) => state,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            Err(TryLockError::WouldBlock) => {
                run_blocking(|| self.state.write().unwrap_or_else(PoisonError::into_inner))
            }
        }
    }
}

/// Whether the entry is a report after which its session continues where it runs.
fn is_progress(entry: &Entry, effects: &[Effect]) -> bool {
    matches!(entry.command, EntryCommand::Engine(Command::Report(_)))
        && effects.iter().all(|effect| matches!(effect, Effect::Changed(_) | Effect::Measured { .. }))
}
