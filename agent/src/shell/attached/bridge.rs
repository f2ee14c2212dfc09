//! Passes frames and connection events between the agent's core and the workers that run in users' own processes.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use rekindle_agent_core::{Disconnection, Engine, ProcessId};
use rekindle_keeper::messages::since_boot;
use rekindle_model::directive::attachment::ConnectionId;
use rekindle_model::ids::EntryTime;
use rekindle_net::attachment::{Close, Code};
use rekindle_wire::frames::{Frame, InstanceId, ToWorker};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::roster::{Change, Ending, LANE_SHIFT, Notice, Peer, Roster, foreign};

pub(in crate::shell) struct Bridge {
    lane: u64,
    pub(in crate::shell) notices: mpsc::UnboundedReceiver<Notice>,
    pub(in crate::shell) lease: watch::Receiver<Option<u64>>,
    processes: HashMap<ConnectionId, ProcessId>,
    peers: HashMap<ProcessId, Arc<Peer>>,
}

impl Bridge {
    pub(in crate::shell) fn new(roster: &Roster) -> Self {
        let (lane, notices) = roster.subscribe();
        Bridge { lane, notices, lease: roster.lease.clone(), processes: HashMap::new(), peers: HashMap::new() }
    }

    pub(in crate::shell) fn runs_trials(&self) -> bool {
        self.lane > 0
    }

    /// Tells the engine when the agent's lease ends.
    pub(in crate::shell) fn extend_lease(&self, engine: &mut Engine, now: EntryTime) {
        let Some(end_ms) = *self.lease.borrow() else { return };
        let rest_ms = end_ms.saturating_sub(since_boot().as_millis().try_into().unwrap_or(u64::MAX));
        engine.extend_lease(EntryTime(now.0.saturating_add(rest_ms)), now);
    }

    /// Applies a notice, and those that have arrived with it.
    pub(in crate::shell) fn apply(&mut self, first: Notice, engine: &mut Engine, now: impl Fn() -> EntryTime) {
        self.apply_one(first, engine, &now);
        for _ in 0..self.notices.len() {
            let Ok(notice) = self.notices.try_recv() else { break };
            self.apply_one(notice, engine, &now);
        }
    }

    fn apply_one(&mut self, Notice(id, change): Notice, engine: &mut Engine, now: impl Fn() -> EntryTime) {
        let Some(&process) = self.processes.get(&id) else {
            if let Change::Granted(peer, grant) = change {
                let process = engine.attach_worker(*grant);
                engine.register_editions(process, peer.editions.clone());
                if let Some(max_steps) = peer.max_steps.filter(|_| !self.runs_trials()) {
                    engine.bound_worker(process, max_steps);
                }
                if let Some(identity) = &peer.process {
                    engine.identify_worker(process, identity, now());
                }
                self.processes.insert(id, process);
                self.peers.insert(process, peer);
            }
            return;
        };
        let peer = &self.peers[&process];
        match change {
            Change::Granted(_, grant) => engine.grant_worker(process, *grant),
            Change::Frames(frames, _permits) => {
                let now = now();
                for frame in frames {
                    if !frame.header.outlives_connection() && engine.is_foreign(process, frame.instance) {
                        peer.close(foreign(frame.instance));
                    } else {
                        engine.accept(process, frame, now);
                    }
                }
            }
            Change::Draining { grace_ms } => engine.drain_worker(process, grace_ms, now()),
            Change::Closed { close, lease_ends } => {
                // A trial runs no step, so nothing has to wait for its end.
                let rest = lease_ends.checked_duration_since(Instant::now()).filter(|_| !self.runs_trials());
                let rest_ms = rest.map_or(0, |rest| rest.as_millis().try_into().unwrap_or(u64::MAX));
                let disconnection = Disconnection {
                    cause: format!("({}) {}", peer.name, close.cause),
                    lease_ends: EntryTime(now().0.saturating_add(rest_ms)),
                    is_fault: matches!(close.code, Code::Stopped | Code::Malformed | Code::Overloaded),
                };
                engine.disconnect_worker(process, disconnection);
                if peer.ended.is_cancelled() {
                    engine.confirm_worker(process, now());
                }
            }
            Change::Gone(ending) => {
                match ending {
                    Ending::Confirmed => engine.confirm_worker(process, now()),
                    Ending::Exited => engine.confirm_exit(process, false, now()),
                    Ending::Died => engine.confirm_exit(process, true, now()),
                    Ending::Silent => {}
                }
                self.processes.remove(&id);
                self.peers.remove(&process);
            }
        }
    }

    pub(in crate::shell) fn write(&self, process: ProcessId, mut frames: Vec<Frame<ToWorker>>) {
        for frame in &mut frames {
            frame.instance.0 += self.lane << LANE_SHIFT;
        }
        drop(self.peers.get(&process).map(|peer| peer.frames.send(frames)));
    }

    /// Closes the connection of a process, if it is an attached worker.
    pub(in crate::shell) fn kill(&self, process: ProcessId, engine: &Engine) {
        let Some(peer) = self.peers.get(&process) else { return };
        match engine.kill_cause(process) {
            Some(cause) => peer.close(Close::new(Code::Stopped, cause)),
            // Real sessions may still be leaving it.
            None if self.runs_trials() => {}
            None => peer.close(Close::new(Code::Drained, "has shut down")),
        }
    }

    /// Ends instances whose engine is about to be dropped. Their workers outlive it.
    pub(in crate::shell) fn abort(&self, instances: impl Iterator<Item = (ProcessId, InstanceId)>) {
        for (process, instance) in instances.filter(|_| self.runs_trials()) {
            let header = ToWorker::Abort { abandoned: false, stopping: false };
            self.write(process, vec![Frame { instance, header, body: Bytes::new() }]);
        }
    }
}
