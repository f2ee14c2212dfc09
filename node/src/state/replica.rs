//! The applied state, shared by those who read it.
//!
//! Invariant: the lock is held for the length of one entry or one look, never across an await.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, TryLockError};
use std::time::Instant;

use rekindle_statemachine::command::{AgentReport, Command, Entry, Reply};
use rekindle_statemachine::features::Level;
use rekindle_statemachine::ids::{EntryTime, NodeId, RecoveryNumber, SessionId};
use rekindle_statemachine::recovery::Stage;
use rekindle_statemachine::{StateMachine, View};
use tokio::sync::watch;

use crate::runtime::clock::{Clock, ClusterTime};
use crate::runtime::threads::run_blocking;
use crate::state::app_hub::AppHub;
use crate::state::hub::Hub;
use crate::state::journal::Journal;
use crate::state::metrics::Metrics;

/// Who the nodes of the cluster are, as of an entry that is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Nodes {
    /// Index of the entry that names them.
    pub(crate) at: u64,
    pub(crate) endpoints: BTreeMap<NodeId, String>,
    /// The greatest number that a node ever had.
    pub(crate) last: NodeId,
}

/// The state machine, how far it is, and who is to hear of its effects.
pub(crate) struct Replica {
    state: RwLock<StateMachine>,
    /// Changes only while `state` is held for writing.
    nodes: Mutex<Option<Nodes>>,
    applied: watch::Sender<u64>,
    /// Has the events of an entry before `applied` says that it is.
    journal: watch::Sender<Journal>,
    /// Whether sessions wait for [`CatchUp`](rekindle_statemachine::command::Command::CatchUp).
    behind: watch::Sender<bool>,
    clock: Arc<dyn Clock>,
    time: ClusterTime,
    hub: Arc<Hub>,
    apps: Arc<AppHub>,
    metrics: Metrics,
    /// A feature level that was met in the log and is not spoken here.
    unsupported_level: OnceLock<Level>,
}

impl Replica {
    pub(crate) fn new(hub: Arc<Hub>, clock: Arc<dyn Clock>) -> Self {
        let (applied, behind) = (watch::Sender::new(0), watch::Sender::new(false));
        Replica {
            state: RwLock::default(),
            nodes: Mutex::default(),
            applied,
            journal: watch::Sender::default(),
            behind,
            clock,
            time: ClusterTime::new(),
            hub,
            apps: Arc::default(),
            metrics: Metrics::new(),
            unsupported_level: OnceLock::new(),
        }
    }

    /// The log goes on at a feature level that this node does not speak.
    pub(crate) fn stop_at(&self, level: Level) {
        // The first one is the reason.
        let _ = self.unsupported_level.set(level);
    }

    /// The feature level at which the log goes on without this node.
    pub(crate) fn stopped_at(&self) -> Option<Level> {
        self.unsupported_level.get().copied()
    }

    pub(crate) fn apps(&self) -> &Arc<AppHub> {
        &self.apps
    }

    /// What this node measures.
    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// The time of an entry that is proposed now.
    pub(crate) fn now(&self) -> EntryTime {
        self.time.now(self.clock.as_ref())
    }

    /// The state as of now.
    pub(crate) fn state(&self) -> RwLockReadGuard<'_, StateMachine> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The state as it is now, to be read at leisure.
    pub(crate) fn view(&self) -> View {
        self.state().view()
    }

    /// The state together with the index of the last entry that is in it.
    pub(crate) fn with_state<T>(&self, with_state: impl FnOnce(&StateMachine, u64) -> T) -> T {
        let state = self.state();
        with_state(&state, *self.applied.borrow())
    }

    /// Index of the last applied entry; changes together with the state.
    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// The newest events of all sessions, and their changes.
    pub(crate) fn journal(&self) -> watch::Receiver<Journal> {
        self.journal.subscribe()
    }

    /// Whether there is something left to do for agents that came or went, and its changes.
    pub(crate) fn behind(&self) -> watch::Receiver<bool> {
        self.behind.subscribe()
    }

    fn set_behind(&self, behind: bool) {
        self.behind.send_if_modified(|known| std::mem::replace(known, behind) != behind);
    }

    /// Applies an entry and hands its effects to the agents that are attached here: on a follower, none.
    pub(crate) fn apply(&self, index: u64, entry: &Entry) -> Reply {
        let mut state = self.exclusive();
        let start = Instant::now();
        let recovery = open_recovery(&state, entry).filter(|_| self.metrics.counts_recoveries());
        let applied = state.apply(index, entry);
        self.metrics.applied(start);
        if let Some((session, number)) = recovery
            && let Some(session) = state.session(session)
            && let Some(record) = session.recovery(number)
        {
            self.metrics.recovered(&record, session.roles.len());
        }
        // Still under the lock: an agent that attaches sees either the effect or the state after it.
        self.hub.deliver(applied.effects);
        // Entries about agents concern application sessions too.
        if !applied.app_effects.is_empty() || state.apps().unfinished() > 0 {
            self.metrics.measured(&applied.app_effects);
            self.apps.deliver(applied.app_effects, |summary| self.metrics.app_finished(summary));
            self.apps.work.notify_one();
        }
        if !applied.emitted.is_empty() {
            self.metrics.emitted(&applied.emitted);
            self.journal.send_modify(|journal| journal.note(index, applied.emitted));
        }
        self.time.applied(state.time(), self.clock.as_ref());
        self.set_behind(state.is_behind());
        self.applied.send_replace(index);
        applied.reply
    }

    /// Passes over an entry that the state machine does not see.
    pub(crate) fn pass(&self, index: u64) {
        let _state = self.exclusive();
        self.applied.send_replace(index);
    }

    /// An entry that names the nodes of the cluster.
    pub(crate) fn name_nodes(&self, index: u64, endpoints: BTreeMap<NodeId, String>) {
        let mut state = self.exclusive();
        state.note_nodes(endpoints.keys().copied());
        self.keep_nodes(Nodes { at: index, endpoints, last: state.last_node() });
        self.applied.send_replace(index);
    }

    /// Who the nodes are; `None` before the first entry.
    pub(crate) fn nodes(&self) -> Option<Nodes> {
        let _no_change_meanwhile = self.state();
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn keep_nodes(&self, nodes: Nodes) {
        *self.nodes.lock().unwrap_or_else(PoisonError::into_inner) = Some(nodes);
    }

    /// Replaces the state by that of a snapshot, up to which the entry at `named_at` was the last to name the nodes.
    pub(crate) fn install(&self, index: u64, state: StateMachine, named_at: u64, endpoints: BTreeMap<NodeId, String>) {
        let before = self.state().apps().clone();
        let obsolete = run_blocking(|| before.obsolete_in(state.apps()));
        let old = {
            let mut current = self.exclusive();
            let old = std::mem::replace(&mut *current, state);
            // A snapshot of a release that did not note them.
            current.note_nodes(endpoints.keys().copied());
            self.keep_nodes(Nodes { at: named_at, endpoints, last: current.last_node() });
            self.time.applied(current.time(), self.clock.as_ref());
            self.set_behind(current.is_behind());
            let journal = self.journal.send_replace(Journal::beginning_after(index));
            self.applied.send_replace(index);
            self.apps.replaced(index, obsolete);
            (old, journal, before)
        };
        // To forget it takes as long as it is large.
        run_blocking(|| drop(old));
    }

    /// For apply, which runs on the threads of the consensus: while it waits for who is looking, another thread takes
    /// over what else was to run on this one.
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

/// The recovery that an entry may complete.
fn open_recovery<'a>(state: &StateMachine, entry: &'a Entry) -> Option<(&'a SessionId, RecoveryNumber)> {
    let Command::Report(
        AgentReport::AcknowledgeRestore { session, .. }
        | AgentReport::ReportPosition { session, .. }
        | AgentReport::FinishRole { session, .. },
    ) = &entry.command
    else {
        return None;
    };
    let last = state.session(session)?.recoveries().next_back()?;
    let open = matches!(last.stage, Stage::Gathering | Stage::Restoring);
    // Number 0 is the launch.
    (open && last.opening.number != RecoveryNumber::default()).then_some((session, last.opening.number))
}
