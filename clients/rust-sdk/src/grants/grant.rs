//! Defines `Grant`, the agent's permission to run one attempt of a step, with the streamed values and the outcome that the attempt has
//! sent. Both survive a lost connection, so that the next agent can ask for them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::lease::{Connections, Lease};
use crate::frames::{Port, Run, ToAgent};
use crate::payload::Payload;

const STREAM_BYTES: usize = 8 << 20;
const ITEM_COST_BYTES: usize = 64;
/// An embedded cluster that has not reclaimed an outcome in this time had recorded it, and only `recorded` was lost.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(60);

/// What the connection that has reclaimed an attempt requires of the instance that began it. A later variant overrides an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Directive {
    Continue,
    Suspend,
    Stop,
    Abandon,
    Abort,
}

pub(crate) struct Grant {
    pub(crate) request: u64,
    /// False below feature level 8, where the attempt ends with its connection.
    pub(crate) is_reclaimable: bool,
    pub(crate) connections: Arc<Connections>,
    takeover: Option<Duration>,
    instance: watch::Sender<Directive>,
    state: watch::Sender<State>,
}

#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
struct State {
    /// Of the connection that owns the attempt.
    lease: Arc<Lease>,
    port: Port,
    /// The leases that count the attempt as running. Empty once its code has ended.
    counted: Vec<Arc<Lease>>,
    has_started: bool,
    is_repeating: bool,
    /// The agent has no use for further frames.
    is_dismissed: bool,
    is_revoked: bool,
    /// The worker has ended the code, so what that returns is not the step's outcome.
    is_interrupted: bool,
    items: VecDeque<Payload>,
    item_bytes: usize,
    skipped_items: usize,
    outcome: Option<(ToAgent, Payload)>,
}

impl State {
    fn send(&self, kind: ToAgent, payload: Payload) {
        if !self.is_dismissed {
            self.port.write_with(kind, payload);
        }
    }

    fn conclude(&mut self, kind: ToAgent, payload: Payload) {
        if self.outcome.is_none() {
            self.outcome = Some((kind.clone(), payload.clone()));
            self.send(kind, payload);
        }
    }

    fn trim(&mut self, limit_bytes: usize) {
        while self.item_bytes > limit_bytes
            && let Some(item) = self.items.pop_front()
        {
            self.item_bytes -= item.data.len() + ITEM_COST_BYTES;
            self.skipped_items += 1;
        }
    }
}

impl Grant {
    pub(super) fn new(
        run: &Run,
        lease: &Arc<Lease>,
        port: Port,
        instance: watch::Sender<Directive>,
        connections: Arc<Connections>,
    ) -> Self {
        lease.add_attempt();
        let state = watch::Sender::new(State {
            lease: Arc::clone(lease),
            port,
            counted: vec![Arc::clone(lease)],
            has_started: false,
            is_repeating: false,
            is_dismissed: false,
            is_revoked: false,
            is_interrupted: false,
            items: VecDeque::new(),
            item_bytes: 0,
            skipped_items: 0,
            outcome: None,
        });
        let takeover = run.takeover_ms.map(Duration::from_millis);
        Grant { request: run.request, is_reclaimable: run.grant.is_some(), connections, takeover, instance, state }
    }

    /// The connection that owns the attempt now.
    pub(crate) fn owner(&self) -> (Arc<Lease>, Port) {
        let state = self.state.borrow();
        (Arc::clone(&state.lease), state.port.clone())
    }

    pub(crate) fn has_lease(&self) -> bool {
        self.state.borrow().lease.is_valid()
    }

    pub(crate) fn belongs_to(&self, lease: &Arc<Lease>) -> bool {
        Arc::ptr_eq(&self.state.borrow().lease, lease)
    }

    /// Whether the attempt has no outcome yet. One that has timed out gets it before its code ends.
    pub(crate) fn is_open(&self) -> bool {
        self.state.borrow().outcome.is_none()
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.state.borrow().counted.is_empty()
    }

    pub(crate) async fn concluded(&self) {
        let _ = self.state.subscribe().wait_for(|state| state.outcome.is_some()).await;
    }

    pub(crate) async fn released(&self) {
        let _ = self.state.subscribe().wait_for(|state| state.counted.is_empty()).await;
    }

    /// How long the code may still run, unless there is further contact.
    pub(super) fn time_left(&self) -> Duration {
        let state = self.state.borrow();
        if state.is_revoked || !(self.is_reclaimable || state.lease.is_valid()) {
            return Duration::ZERO;
        }
        self.takeover.map_or(Duration::MAX, |takeover| state.lease.time_left(takeover))
    }

    pub(super) async fn expired(&self) {
        let mut changes = self.state.subscribe();
        while !self.time_left().is_zero() {
            let _ = timeout(self.time_left(), changes.changed()).await;
        }
    }

    /// Returns whether the attempt may start.
    pub(crate) fn start(&self) -> bool {
        self.state.send_if_modified(|state| {
            state.has_started = state.lease.is_valid() && !state.is_revoked;
            state.has_started
        })
    }

    pub(crate) fn interrupt(&self) {
        self.state.send_modify(|state| state.is_interrupted = true);
    }

    pub(crate) fn stream(&self, item: Payload) {
        self.state.send_modify(|state| {
            state.item_bytes += item.data.len() + ITEM_COST_BYTES;
            state.items.push_back(item.clone());
            state.trim(STREAM_BYTES);
            state.send(ToAgent::Stream { step: Some(self.request) }, item);
        });
    }

    /// Reports that the step's function runs although an earlier attempt is in doubt.
    pub(crate) fn note_repeat(&self) {
        if self.is_reclaimable {
            self.state.send_modify(|state| {
                state.is_repeating = true;
                state.send(ToAgent::Repeating { request: self.request }, Payload::default());
            });
        }
    }

    pub(crate) fn complete(&self, kind: ToAgent, payload: Payload) {
        self.state.send_modify(|state| {
            if !state.is_interrupted {
                state.conclude(kind, payload);
            }
        });
    }

    /// Notes that the code has ended. Without an outcome by now, the attempt was interrupted.
    pub(super) fn release(&self) {
        self.state.send_modify(|state| {
            state.is_dismissed |= !self.is_reclaimable;
            state.conclude(self.unfinished(state), Payload::default());
            for lease in state.counted.drain(..) {
                lease.remove_attempt();
            }
        });
    }

    /// Moves to another connection, and repeats all but the first `streamed` items there.
    pub(super) fn reclaim(&self, lease: &Arc<Lease>, port: &Port, streamed: usize) {
        // The instance's own connection may still look alive.
        self.direct(Directive::Suspend);
        let request = self.request;
        self.state.send_modify(|state| {
            state.lease = Arc::clone(lease);
            state.port = port.clone();
            state.is_dismissed = false;
            if !state.counted.is_empty() {
                lease.add_attempt();
                state.counted.push(Arc::clone(lease));
            }
            if state.is_repeating {
                port.write(ToAgent::Repeating { request });
            }
            if streamed < state.skipped_items {
                port.write(ToAgent::Skipped { request, next: state.skipped_items });
            }
            for item in state.items.iter().skip(streamed.saturating_sub(state.skipped_items)) {
                port.write_with(ToAgent::Stream { step: Some(request) }, item.clone());
            }
            if let Some((kind, payload)) = state.outcome.clone() {
                port.write_with(kind, payload);
            }
        });
    }

    pub(crate) fn direct(&self, directive: Directive) {
        self.instance.send_modify(|current| *current = directive.max(*current));
    }

    /// The agent has no use for a later outcome. One that it already has may not be durable.
    pub(crate) fn dismiss(&self) {
        self.state.send_modify(|state| state.is_dismissed |= state.outcome.is_none());
    }

    /// Stops waiting for an agent, unless one has reclaimed the attempt.
    pub(super) fn supersede(&self) {
        self.state.send_modify(|state| state.is_dismissed |= !state.lease.is_valid());
    }

    /// Cancels the code, and stops waiting for an agent.
    pub(super) fn revoke(&self) {
        self.state.send_modify(|state| state.is_revoked = true);
    }

    /// Whether the connection has ended, and an agent may yet reclaim the attempt.
    pub(super) fn awaits_agent(&self) -> bool {
        if self.has_lease() || self.time_left().is_zero() {
            return false;
        }
        let state = self.state.borrow();
        let has_ended = self.takeover.is_none() && state.counted.is_empty();
        !(state.is_dismissed || (has_ended && state.lease.time_left(RECLAIM_TIMEOUT).is_zero()))
    }

    pub(super) fn kept_bytes(&self) -> usize {
        let state = self.state.borrow();
        state.item_bytes + state.outcome.as_ref().map_or(0, |(_, payload)| payload.data.len())
    }

    /// Frees the memory of an attempt that has ended. It then counts as interrupted.
    pub(super) fn drop_outcome(&self) {
        self.state.send_modify(|state| {
            state.trim(0);
            state.outcome = Some((self.unfinished(state), Payload::default()));
        });
    }

    fn unfinished(&self, state: &State) -> ToAgent {
        ToAgent::Unfinished { request: self.request, started: state.has_started }
    }
}
