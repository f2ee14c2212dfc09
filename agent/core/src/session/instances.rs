//! Implements the `Session` methods that take a frame from a role's instance, and that pass its failure or loss on to the supervisor.

use bytes::Bytes;
use rekindle_model::ids::EntryTime;
use rekindle_model::report::Record;
use rekindle_protocol::image::RoleId;
use rekindle_wire::frames::FromWorker;
use rekindle_wire::outcomes::Miss;

use super::{Session, absence, intake, runner};
use crate::interactions::steps::outgoing_signals;
use crate::journal::Violation;
use crate::supervisor::effects::compensation;
use crate::supervisor::{Failure, Slot, Stores, crashes, dependencies, hints};

/// The session stays on its agent while a compensation waits, so a longer delay is shortened to a day.
const MAX_DELAY_MS: u64 = 86_400_000;

impl Session {
    /// Handles a frame from a role's current instance, other than `failed` and `aborted`.
    pub(crate) fn accept(&mut self, id: RoleId, header: FromWorker, body: Bytes, now: EntryTime) {
        self.env.now = now;
        if !matches!(header, FromWorker::Idle { .. }) {
            self.residence.give_up_instances();
        }
        let Some(role) = &mut self.slots[id.index()].role else { return };
        if let FromWorker::Complete { failure: Some(Miss { delay_ms: Some(delay_ms), .. }), .. } = header {
            role.retry_at = role.retry_at.max(EntryTime(now.0 + delay_ms.min(MAX_DELAY_MS)));
        }
        if let Some((header, body)) = dependencies::defer_step_failure(role, header, body, now) {
            self.forward(id, header, body);
        }
    }

    pub(super) fn forward(&mut self, id: RoleId, header: FromWorker, body: Bytes) {
        if self.attempts(id, self.env.now).is_some_and(|mut attempts| attempts.accept(&header)) {
            return;
        }
        let completed =
            if let FromWorker::Complete { request, outcome, .. } = header { Some((request, outcome)) } else { None };
        self.dispatch(id, header, body);
        if let Some(((request, verdict), mut attempts)) = completed.zip(self.attempts(id, self.env.now)) {
            attempts.complete(request, verdict);
        }
    }

    fn dispatch(&mut self, id: RoleId, header: FromWorker, body: Bytes) {
        // Nothing may follow the last record, such as the outcome of a step that outlived its role.
        if self.residence.is_closed() {
            return;
        }
        // Such a request passes its event at once, and earlier actions belong before that event.
        if header.is_foreseen()
            && let Err(violation) = runner::drain(&mut self.slots[id.index()], &mut self.env, &mut self.stores)
        {
            return self.reject(id, violation);
        }
        let Slot { track, role: Some(role), .. } = &mut self.slots[id.index()] else { return };
        let Stores { reporter, calls, .. } = &mut self.stores;
        if role.compensation.is_some() {
            let Some(header) = role.instance.places.admit(header) else { return };
            if let Some(failure) = compensation::accept(role, track, &self.env, reporter, calls, (header, body)) {
                self.fail(id, failure);
            }
        } else if let Err(violation) = intake::accept(role, track, &self.env, reporter, calls, header, body) {
            self.reject(id, violation);
        }
    }

    /// Ends the steps whose receipts have arrived.
    pub(super) fn complete_outgoing_signals(&mut self) {
        let mut receipts = std::mem::take(&mut self.stores.inbox.receipts);
        if receipts.is_empty() || self.residence.is_closed() {
            return;
        }
        for at in 0..self.slots.len() {
            let Slot { track, role: Some(role), .. } = &mut self.slots[at] else { continue };
            let mut ended = Vec::new();
            for step in &role.instance.steps {
                if let Some(post) = step.post.as_ref().filter(|post| !post.id.is_empty())
                    && let Some(receipt) = receipts.remove(&post.number)
                {
                    ended.push((
                        step.request,
                        post.id.clone(),
                        outgoing_signals::completion(receipt, step.attempt.number),
                    ));
                }
            }
            let (id, Stores { reporter, calls, .. }) = (track.role, &mut self.stores);
            let mut violation = None;
            for (request, post, completion) in ended {
                let own = (&mut *track, &mut role.instance);
                match role.steps.complete(own, &self.env, reporter, calls, request, completion) {
                    Ok(()) => reporter.push(Record::OutgoingSignalEnded(post)),
                    Err(error) => violation = Some(error),
                }
            }
            if let Some(violation) = violation {
                self.reject(id, violation);
            }
        }
    }

    /// Handles a running instance that has violated the protocol or diverged from its journal.
    pub(super) fn reject(&mut self, id: RoleId, violation: Violation) {
        self.slots[id.index()].role.iter_mut().for_each(|role| role.absence.rest = None);
        if self.slots[id.index()].role.as_ref().is_some_and(|role| role.instance.expects.is_some()) {
            self.disinherit(id, self.env.now);
        } else if !crashes::cut_replay(&mut self.slots[id.index()], &self.env, &mut self.stores, &violation.to_string())
        {
            self.fail(id, Failure::Violation(violation));
        }
    }

    /// Handles the end of an instance's connection. Its attempts count as running.
    pub(crate) fn suspend(&mut self, id: RoleId, failure: Option<Failure>, now: EntryTime) {
        self.take_last_frames(id, failure, now);
        if let Some(mut attempts) = self.attempts(id, now) {
            attempts.suspend();
        }
    }

    /// Handles the loss of a role's instance. The frames that it has already sent are still processed.
    pub(crate) fn lose_instance(&mut self, id: RoleId, failure: Option<Failure>, now: EntryTime) {
        self.take_last_frames(id, failure, now);
        if let Some(mut attempts) = self.attempts(id, now) {
            attempts.release();
        }
        if let Slot { track, role: Some(role), .. } = &mut self.slots[id.index()] {
            role.lose_instance(track, &self.env, &mut self.stores.reporter);
        }
    }

    fn take_last_frames(&mut self, id: RoleId, failure: Option<Failure>, now: EntryTime) {
        self.env.now = now;
        self.residence.give_up_instances();
        let slot @ Slot { role: Some(_), .. } = &mut self.slots[id.index()] else { return };
        let is_running = self.residence.is_running();
        let drained = if is_running { runner::drain(slot, &mut self.env, &mut self.stores) } else { Ok(()) };
        let violation = drained.err().map(Failure::Violation);
        let failure = violation.or(failure);
        if self.stores.awaited.is_some() {
            absence::note_rest(slot, &self.env, failure.as_ref());
        }
        if let Some(failure) = failure {
            self.fail(id, failure);
        }
    }

    fn fail(&mut self, id: RoleId, failure: Failure) {
        if !self.residence.is_running() {
            return;
        }
        let failure = crashes::blame_changes(&mut self.slots[id.index()], &self.env, failure);
        // The crash of a shared process may be another session's fault, so the instance is replaced as usual.
        if let Some(trial) = self.trial.as_mut().filter(|_| !matches!(failure, Failure::Process { charged: false, .. }))
        {
            return trial.note_failure(&mut self.slots[id.index()], &self.env, failure);
        }
        dependencies::observe(&mut self.slots);
        if let Some(pause) = crashes::handle(&mut self.slots[id.index()], &self.env, &mut self.stores, failure) {
            self.residence.release(hints::add(pause, &self.slots, &self.env, &self.stores));
        }
    }
}
