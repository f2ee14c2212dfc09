//! Passes the agent's frames to the calls that wait for them.

use super::attempt::Attempt;
use super::cancellation::Stage;
use super::forecast::Forecast;
use super::mailbox::Mailbox;
use super::steps::Conclusion;
use super::{Instance, RACED, State};
use crate::edition::Rules;
use crate::error::summary;
use crate::frames::{Frame, FromAgent, Run, ToAgent};

impl Instance {
    /// Handles a frame other than `abort`. Returns an attempt that must now run.
    pub(crate) fn handle(&self, Frame { kind, now_ms, payload, .. }: Frame) -> Option<Attempt> {
        let state = &mut *self.state();
        state.now_ms = state.now_ms.max(now_ms);
        state.lineage.note_frame(&kind);
        state.requests.backlog.note_frame(&kind);
        if kind.is_answer() {
            state.requests.begin_turn(false);
        }
        if let FromAgent::Run(Run { request, assigned: Some(key), .. })
        | FromAgent::Result { request, assigned: Some(key), .. } = &kind
        {
            state.requests.backlog.note_key(key);
            state.steps.assign(*request, key);
        }
        match kind {
            FromAgent::Message(delivery) => {
                state.requests.progress.note_taken(delivery.taken);
                state.mailbox.deliver(delivery, payload);
            }
            FromAgent::Child(child) => state.children.deliver(child, payload),
            FromAgent::Run(run) => return state.steps.run(self, run),
            FromAgent::Compensate { order } => state.turn = Some(order),
            FromAgent::Result { request, outcome, order, backoff_ms, .. } => {
                match state.steps.conclude(
                    &mut state.requests,
                    request,
                    (outcome, order, backoff_ms),
                    payload,
                    state.rules,
                ) {
                    Conclusion::None => {}
                    Conclusion::Reversible(compensation) => state.compensations.push(compensation),
                    Conclusion::Compensated(order, Ok(())) => state.compensations.retain(|it| it.step.order != order),
                    Conclusion::Compensated(_, Err(error)) => state.failure = Some(summary(&error)),
                }
            }
            FromAgent::Forecast { after, steps } => {
                // A timer or I/O that has overtaken a step needs the time of a round trip to do so again.
                state.steps.forecast =
                    state.memos.get(RACED).is_none().then(|| Forecast::new(after, steps, payload.data));
            }
            FromAgent::Signal { request, number, unheard } => {
                state.inbox.deliver(&self.port, request, Some((number, payload, unheard)));
            }
            FromAgent::Fired { request } if state.inbox.has(request) => state.inbox.deliver(&self.port, request, None),
            FromAgent::Fired { request } => match state.timers.remove(&request) {
                Some(timer) => _ = timer.fired.send(()),
                None => state.steps.fire(&mut state.requests, request),
            },
            FromAgent::Due { stop } => {
                state.checkpoint_due = true;
                state.stops_at_checkpoint |= stop;
            }
            FromAgent::Credit { bytes } => state.credit.grant(bytes),
            FromAgent::Stop { reason } => self.stop(state, reason),
            FromAgent::Cancel { reason } => self.cancel(state, reason),
            FromAgent::Restore
            | FromAgent::Adopt(_)
            | FromAgent::Start(_)
            | FromAgent::Abort { .. }
            | FromAgent::Stopping { .. }
            | FromAgent::Undo(_)
            | FromAgent::Attached(_)
            | FromAgent::Renewed { .. }
            | FromAgent::Part
            | FromAgent::Reserve { .. }
            | FromAgent::Unreserve { .. }
            | FromAgent::Reclaim { .. }
            | FromAgent::Recorded { .. }
            | FromAgent::Close(_)
            | FromAgent::Probe(_)
            | FromAgent::Unknown => {}
        }
        None
    }

    /// Fails the calls that are outside a cleanup.
    fn stop(&self, state: &mut State, reason: String) {
        self.port.write(ToAgent::Stopped);
        self.threads.advance(Stage::Stopping);
        state.requests.begin_turn(false);
        // A restored role may not have seen an abandoned timer fire, and the frame carries no time.
        state.now_ms = state.now_ms.max(state.started_ms);
        state.rules = Rules::CURRENT;
        state.stop.reason.get_or_insert(reason);
        let timers = state.timers.values().filter(|timer| !timer.fired.is_canceled()).count();
        state.stop.branches += timers + state.steps.awaited() + state.children.awaited() + state.inbox.awaited();
        let rules = self.abandonment(state);
        state.steps.stop(rules);
        state.children.abandon_all(true, rules, state.steps.grace_ms());
        state.timers.retain(|_, timer| timer.is_protected);
        state.inbox.stop(&self.port);
        state.credit.stop();
        state.mailbox = Mailbox::default();
        state.stopped = None;
    }

    /// Fails all calls.
    fn cancel(&self, state: &mut State, reason: String) {
        self.port.write(ToAgent::Cancelled);
        self.threads.advance(Stage::CleaningUp);
        state.now_ms = state.now_ms.max(state.started_ms);
        if state.cancelled.is_some() {
            return;
        }
        if state.rules.settles_calls {
            state.stop.reason.get_or_insert_with(|| reason.clone());
        } else {
            state.cancel_unreported = !state.waits_for_agent() && state.stopped.is_none();
        }
        state.cancelled = Some(reason);
        state.forget_requests();
    }
}
