//! Takes an instance through the events that its role's journal has recorded, and detects when it leaves that course.

use rekindle_model::journal::Event;
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::session::timeline::preview;
use rekindle_protocol::network::Network;
use rekindle_wire::frames::ToWorker;

use super::Runner;
use crate::channels::request_for;
use crate::interactions::Action;
use crate::interactions::waits::{cancellations, native_timers, signals};
use crate::journal::{Violation, digests};
use crate::session::{monitor, stopping};
use crate::supervisor::{Stores, branches};

impl Runner<'_> {
    /// Replays the next recorded event, if the instance has reached it.
    pub(super) fn replay(&mut self, network: &Network) -> Result<bool, Violation> {
        let Some(event) = self.track.recorded().cloned() else { return Ok(false) };
        let queued = self.instance.outbox.queued();
        let repeated = match (event, self.instance.actions.front()) {
            (
                Event::Sent { to: peer, edge, digest: recorded },
                Some(Action::Send { to, label, payload, digest, copies, place }),
            ) => {
                let (number, transition) = monitor::transition(self.track, network, to, label)?;
                if (transition.edge.action.peer, number) != (peer, edge) {
                    return Err(self.divergence(network));
                }
                if !digests::is_same(payload, *digest, recorded) {
                    let at = place.as_ref().map(|it| excerpt(it, limits::NAME_BYTES));
                    let mut what = format!("`{label}` to `{to}` has another payload than before");
                    // The journal has only a digest of the earlier payload.
                    if !self.env.spec.omits_arguments {
                        what += &format!(", and is now `{}`", preview(payload, limits::LABEL_BYTES));
                    }
                    return Err(Violation::Divergence { at, what, mismatch: None });
                }
                let Stores { reporter, channels, .. } = &mut *self.stores;
                channels.send(self.track, transition, payload.clone(), *copies, self.env, reporter);
                self.instance.actions.pop_front().is_some()
            }
            (Event::Output, Some(Action::Output(value))) => {
                let value = value.clone();
                self.comparison().repeat_output(&value)?;
                self.track.progress.outputs += 1;
                self.instance.actions.pop_front().is_some()
            }
            (Event::Sent { .. } | Event::Output, Some(_)) => return Err(self.divergence(network)),
            (Event::Sent { .. } | Event::Output, _) => false,
            (Event::Signal(signal), _) => {
                signals::hand_over(self.track, self.instance, &signal, &self.stores.inbox, self.env)
            }
            (Event::Received { from, more }, _) => self.receiver().repeat(from, more),
            (Event::Taken(taken), _) => {
                branches::perform(self.track, self.env, &mut self.stores.reporter, &mut self.stores.channels, &taken);
                true
            }
            (Event::Step(outcome), _) => self.steps.repeat((self.track, self.instance), self.env, *outcome),
            (Event::Fired(timer), _) => {
                cancellations::repeat_fired((self.track, self.instance), &timer, self.env, &self.stores.calls)?
            }
            (Event::Withdrawn(wait), _) => cancellations::repeat(self.track, self.instance, &wait.key, self.env),
            (Event::Elapsed(elapsed), _) => {
                native_timers::repeat(self.instance, &elapsed.timers);
                true
            }
            (Event::Shown, action) => action.is_some() || self.instance.pending() > 0,
            (Event::Stopped(point), _) => stopping::repeat(self.track, self.instance, point, self.env),
            // The role's cleanup comes first.
            (Event::Cancelled, _)
                if self.instance.stop.is_sent() && !self.instance.has_returned && !self.instance.is_idle() =>
            {
                false
            }
            (Event::Cancelled, _) => {
                self.send_cancel();
                true
            }
        };
        if repeated {
            self.track.pass(None);
            stopping::overtake(self.track, self.instance, queued, self.env);
            self.instance.outbox.note_replayed(self.track.recorded().is_none());
            // The role may fail in every round. Then the checkpoint that follows this answer is its last chance to save for a resize.
            if !self.env.borders.is_empty()
                && self.instance.outbox.queued() > queued
                && self.track.approaches_hidden_end()
            {
                self.instance.outbox.write_ahead(queued, ToWorker::Due { stop: false });
            }
        } else if self.instance.matcher.held() == 0
            && (matches!(self.instance.actions.front(), Some(Action::Done { .. }))
                || (self.is_stuck_in_replay()
                    && !self.skip_optional()
                    && !cancellations::catch_up(self.track, self.instance)))
        {
            return Err(self.divergence(network));
        }
        Ok(repeated)
    }

    /// Only release 0.3 left optional steps out, so the journal lacks none after a call with a signature.
    fn skip_optional(&mut self) -> bool {
        let mut calls =
            self.stores.calls.state.effects_of(self.track.role).into_iter().flat_map(|it| it.calls.values());
        let is_newer = calls.any(|call| call.signature.is_some() && call.position <= self.track.progress.position);
        !is_newer && self.steps.skip_optional(self.track, self.instance)
    }

    /// Whether the instance is idle and so will never reach its next recorded event. Waiting for a sender that is also replaying does not
    /// count.
    fn is_stuck_in_replay(&self) -> bool {
        // An instance that has returned sends no `idle`.
        let has_returned = self.instance.actions.iter().any(|action| matches!(action, Action::Done { .. }));
        !self.awaits_sender() && (has_returned || (self.instance.is_idle() && !self.instance.is_out_of_credit()))
    }

    pub(super) fn awaits_sender(&self) -> bool {
        let Some(Event::Received { from, .. }) = self.track.recorded() else { return false };
        request_for(&self.instance.receives, &self.env.network, *from).is_some()
    }

    fn divergence(&self, network: &Network) -> Violation {
        monitor::divergence(self.track, self.instance, &self.stores.calls, network)
    }
}
