//! Lists the attached workers that are connected during one lease of the agent, and reports each change to the leader
//! and to the agent's cores.
//!
//! The engine of real sessions and those of trials share the connections. Each has a *lane*: the high bits of its instance ids.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rekindle_keeper::messages::since_boot;
use rekindle_model::directive::ToLeader;
use rekindle_model::directive::attachment::{Bearer, ConnectionId, WorkerClaim, WorkerGrant, WorkerRefusal};
use rekindle_model::ids::AgentId;
use rekindle_net::attachment::{Close, Code};
use rekindle_net::secret::same;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker};
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::parts::Budget;

const MAX_WORKERS: usize = 2_048;
const MAX_WORKERS_PER_TOKEN: usize = 512;
/// Connections whose credentials the leader has yet to check.
const MAX_PENDING_WORKERS: usize = 256;
pub(super) const LANE_SHIFT: u32 = 40;
/// Keeps instance ids below 2^53, for JavaScript.
const TRIAL_LANES: u64 = (1 << 13) - 1;

/// A handle on one connection.
pub(super) struct Peer {
    pub(super) name: String,
    /// The identity of its process, if its attempts outlive the connection.
    pub(super) process: Option<String>,
    pub(super) max_steps: Option<NonZeroUsize>,
    pub(super) editions: BTreeMap<String, u32>,
    /// Only the worker knows it, so no other can confirm the end of its instances.
    pub(super) secret: String,
    /// Holds only instance starts and replies. A worker that does not read them is disconnected.
    pub(super) frames: mpsc::UnboundedSender<Vec<Frame<ToWorker>>>,
    pub(super) standing: watch::Sender<Standing>,
    /// Cancelled when the worker confirms that no code of this connection runs.
    pub(super) ended: CancellationToken,
}

#[derive(Clone)]
pub(super) enum Standing {
    Pending,
    Granted(Box<WorkerGrant>),
    Closed(Close),
}

impl Peer {
    /// Returns false if the connection is closed already, which is final.
    fn set(&self, next: Standing) -> bool {
        self.standing.send_if_modified(|standing| {
            let is_open = !matches!(standing, Standing::Closed(_));
            if is_open {
                *standing = next;
            }
            is_open
        })
    }

    pub(super) fn close(&self, close: Close) {
        self.set(Standing::Closed(close));
    }
}

/// What an engine learns about a connection, in this order.
#[derive(Clone)]
pub(in crate::shell) struct Notice(pub(super) ConnectionId, pub(super) Change);

#[derive(Clone)]
pub(super) enum Change {
    Granted(Arc<Peer>, Box<WorkerGrant>),
    /// The permits bound the number and the size of the batches that wait for engines.
    Frames(Vec<Frame<FromWorker>>, Arc<Vec<OwnedSemaphorePermit>>),
    Draining {
        grace_ms: u64,
    },
    Closed {
        close: Close,
        lease_ends: Instant,
    },
    Gone(Ending),
}

/// What became known about a worker between the end of its connection and that of its lease.
#[derive(Clone, Copy)]
pub(super) enum Ending {
    /// No code of the connection runs.
    Confirmed,
    /// The worker has said so on that same connection, so it will not return with any attempt.
    Exited,
    Died,
    Silent,
}

pub(in crate::shell) struct Roster {
    pub(super) agent: AgentId,
    /// The end of the agent's lease, in milliseconds since boot.
    pub(super) lease: watch::Receiver<Option<u64>>,
    pub(super) budget: Budget,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    workers: BTreeMap<ConnectionId, (Arc<Peer>, WorkerClaim)>,
    connections: u64,
    engines: BTreeMap<u64, mpsc::UnboundedSender<Notice>>,
    subscriptions: u64,
    leader: Option<mpsc::UnboundedSender<ToLeader>>,
}

impl State {
    fn tell_leader(&self, id: ConnectionId) {
        let claim = self.workers.get(&id).map(|(_, claim)| Box::new(claim.clone()));
        drop(self.leader.as_ref().map(|leader| leader.send(ToLeader::Worker(id, claim))));
    }

    fn tell_engines(&mut self, notice: &Notice) {
        self.engines.retain(|_, engine| engine.send(notice.clone()).is_ok());
    }
}

impl Roster {
    pub(in crate::shell) fn new(agent: AgentId, lease: watch::Receiver<Option<u64>>) -> Arc<Self> {
        Arc::new(Roster { agent, lease, budget: Budget::new(), state: Mutex::default() })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the agent's own lease is valid, so that it may extend those of workers.
    pub(super) fn has_lease(&self) -> bool {
        self.lease.borrow().is_some_and(|end_ms| since_boot().as_millis() < u128::from(end_ms))
    }

    /// Repeats all claims on a new stream.
    pub(in crate::shell) fn follow(&self, leader: mpsc::UnboundedSender<ToLeader>) {
        let mut state = self.state();
        state.leader = Some(leader);
        state.workers.keys().for_each(|id| state.tell_leader(*id));
    }

    /// Applies the leader's answer to a claim.
    pub(in crate::shell) fn answer(&self, id: ConnectionId, answer: Result<WorkerGrant, WorkerRefusal>) {
        let mut state = self.state();
        let Some((peer, claim)) = state.workers.get(&id) else { return };
        let (code, reason) = match answer.map(Box::new) {
            Ok(grant) => {
                if !claim.is_leaving && peer.set(Standing::Granted(grant.clone())) {
                    // The process has given up its earlier connections, although they may look open from here.
                    let earlier = state.workers.range(..id).map(|(_, (earlier, _))| earlier);
                    for earlier in earlier.filter(|earlier| peer.process.is_some() && earlier.process == peer.process) {
                        earlier.close(Close::new(Code::Unavailable, "gave up its connection"));
                    }
                    let notice = Notice(id, Change::Granted(Arc::clone(peer), grant));
                    state.tell_engines(&notice);
                }
                return;
            }
            Err(WorkerRefusal::Unauthenticated(reason)) => (Code::Unauthenticated, reason),
            Err(WorkerRefusal::Forbidden(reason)) => (Code::Forbidden, reason),
            Err(WorkerRefusal::Unregistered(reason)) => (Code::Unregistered, reason),
        };
        peer.close(Close::new(code, format!("was refused: {reason}")));
    }

    /// Adds an engine, and returns its lane. The first one, which runs the real sessions, gets lane 0.
    pub(super) fn subscribe(&self) -> (u64, mpsc::UnboundedReceiver<Notice>) {
        let mut state = self.state();
        let (engine, notices) = mpsc::unbounded_channel();
        for (id, (peer, _)) in state.workers.iter().filter(|(_, (_, claim))| !claim.is_leaving) {
            if let Standing::Granted(grant) = &*peer.standing.borrow() {
                drop(engine.send(Notice(*id, Change::Granted(Arc::clone(peer), grant.clone()))));
            }
        }
        let lane = state.subscriptions.checked_sub(1).map_or(0, |trials| 1 + trials % TRIAL_LANES);
        state.subscriptions += 1;
        state.engines.insert(lane, engine);
        (lane, notices)
    }

    /// Adds a connection, and asks the leader about it.
    pub(super) fn add(&self, peer: Arc<Peer>, claim: WorkerClaim) -> Result<ConnectionId, Close> {
        let mut state = self.state();
        let workers = state.workers.values();
        let pending = workers.clone().filter(|(peer, _)| matches!(*peer.standing.borrow(), Standing::Pending)).count();
        let of_token = workers.filter(|(_, it)| it.bearer == claim.bearer && it.bearer != Bearer::Trusted).count();
        for (count, limit, what) in [
            (state.workers.len(), MAX_WORKERS, "workers"),
            (of_token, MAX_WORKERS_PER_TOKEN, "workers with its token"),
            (pending, MAX_PENDING_WORKERS, "workers that wait for the leader"),
        ] {
            if count >= limit {
                return Err(Close::new(Code::Overloaded, format!("exceeds the agent's limit of {limit} {what}")));
            }
        }
        state.connections += 1;
        let id = ConnectionId(state.connections);
        state.workers.insert(id, (peer, claim));
        state.tell_leader(id);
        Ok(id)
    }

    /// Passes frames to the engines of their lanes.
    pub(super) fn deliver(
        &self,
        id: ConnectionId,
        frames: Vec<Frame<FromWorker>>,
        permits: Vec<OwnedSemaphorePermit>,
    ) -> Result<(), Close> {
        let (state, permits) = (self.state(), Arc::new(permits));
        let mut lanes: BTreeMap<u64, Vec<_>> = BTreeMap::new();
        for mut frame in frames {
            let lane = frame.instance.0 >> LANE_SHIFT;
            if lane >= state.subscriptions {
                return Err(foreign(frame.instance));
            }
            frame.instance.0 -= lane << LANE_SHIFT;
            lanes.entry(lane).or_default().push(frame);
        }
        for (lane, frames) in lanes {
            // The engine of a trial may have ended.
            if let Some(engine) = state.engines.get(&lane) {
                drop(engine.send(Notice(id, Change::Frames(frames, Arc::clone(&permits)))));
            }
        }
        Ok(())
    }

    /// Announces that a worker takes no more instances.
    pub(super) fn leave(&self, id: ConnectionId, change: Change) {
        let mut state = self.state();
        state.workers.entry(id).and_modify(|(_, claim)| claim.is_leaving = true);
        state.tell_leader(id);
        state.tell_engines(&Notice(id, change));
    }

    /// Handles `ended`. The connection that it names may still look open from here.
    pub(super) fn confirm(&self, secret: &str) {
        let state = self.state();
        if let Some((peer, _)) = state.workers.values().find(|(it, _)| same(it.secret.as_bytes(), secret.as_bytes())) {
            peer.ended.cancel();
            peer.close(Close::new(Code::Unavailable, "gave up its connection"));
        }
    }

    pub(super) fn remove(&self, id: ConnectionId, ending: Ending) {
        let mut state = self.state();
        state.workers.remove(&id);
        state.tell_leader(id);
        state.tell_engines(&Notice(id, Change::Gone(ending)));
    }
}

pub(super) fn foreign(instance: InstanceId) -> Close {
    Close::new(Code::Forbidden, format!("sent a frame for instance {}, which it was not given", instance.0))
}
