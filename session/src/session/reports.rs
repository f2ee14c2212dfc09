//! What a session tells the cluster.

use std::time::Instant;

use rekindle_protocol::counts::Counts;
use rekindle_protocol::history::History;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_protocol::recovery::policy::FailureKind;
use rekindle_statemachine::command::{Command, FailureCause, Hold, Rejection, Reply};
use rekindle_statemachine::ids::{Incarnation, RecoveryNumber};

use super::{Effect, Report, Session, Wanted};
use crate::role::checkpoints::{Checkpoint, Data};
use crate::role::{Role, Stage, Wait};

impl Session {
    /// The role does no event from now on, and tells where it stands.
    pub(super) fn freeze(&mut self, id: RoleId, recovery: RecoveryNumber) {
        let (session, generation) = self.name();
        let Some(role) = self.role(id) else { return };
        role.held = true;
        let (incarnation, history) = standing(role);
        let command = Command::ReportPosition { session, generation, role: id, incarnation, recovery, history };
        self.report(id, incarnation, command, Wanted::IfRefused);
    }

    /// The role is where the last order wants it.
    pub(super) fn acknowledge(&mut self, id: RoleId) {
        let (session, generation) = self.name();
        let (recovery, revision) = (self.recovery, Some(self.revision));
        let Some(incarnation) = self.role(id).map(|role| role.incarnation) else { return };
        let command = Command::AcknowledgeRestore { session, generation, role: id, incarnation, recovery, revision };
        self.report(id, incarnation, command, Wanted::IfRefused);
    }

    /// The role is somebody else's, who waits for the end of its processes here.
    pub(super) fn let_go(&mut self, id: RoleId, incarnation: Incarnation) {
        let (session, generation) = self.name();
        let (agent, revision) = (self.setup.me.clone(), self.revision);
        let command = Command::LetGo { session, generation, role: id, agent, revision };
        let (session, generation) = self.name();
        let answer = Wanted::Never;
        let report = Report { session, generation, role: id, incarnation, command, since: None, answer };
        self.effects.push(Effect::ReportOnceGone(Box::new(report)));
    }

    pub(super) fn report_finish(&mut self, id: RoleId, fault: Option<FailureCause>) {
        let (session, generation) = self.name();
        let Some((incarnation, history)) = self.role(id).map(|role| standing(role)) else { return };
        let command = Command::FinishRole { session, generation, role: id, incarnation, history, fault };
        self.report(id, incarnation, command, Wanted::IfRefused);
    }

    pub(super) fn report_failure(&mut self, id: RoleId, cause: FailureCause, now: Instant) {
        self.report_failure_once(id, (FailureKind::Worker, cause), Some(now), Wanted::IfRefused);
    }

    /// Nobody is to count on what is on disk of the role.
    pub(super) fn report_lost_disk(&mut self, id: RoleId) {
        self.report_failure_once(id, (FailureKind::Host, FailureCause::SupervisorLost), None, Wanted::IfRefused);
    }

    fn report_failure_once(
        &mut self,
        id: RoleId,
        (kind, cause): (FailureKind, FailureCause),
        since: Option<Instant>,
        answer: Wanted,
    ) {
        let (session, generation) = self.name();
        let Some(role) = self.role(id) else { return };
        let last_words = std::mem::take(&mut role.last_words);
        let (incarnation, history) = standing(role);
        let command = Command::ReportFailure {
            session,
            generation,
            role: id,
            incarnation,
            kind,
            cause,
            history,
            age_ms: 0,
            last_words,
        };
        let (session, generation) = self.name();
        let report = Report { session, generation, role: id, incarnation, command, since, answer };
        self.effects.push(Effect::Report(Box::new(report)));
    }

    /// The cluster refuses what was reported of a role, though the role is what it takes it for: no later report can make
    /// that good, and without one the session would hang. It pauses, and says why.
    pub fn refused(&mut self, id: RoleId, incarnation: Incarnation, rejection: &Rejection, now: Instant) {
        if self.current(id, incarnation).is_some() {
            let message = format!("the cluster refuses what is reported of it: {rejection}");
            self.report_failure_once(
                id,
                (FailureKind::Worker, FailureCause::CannotRun { message }),
                Some(now),
                Wanted::Never,
            );
        }
    }

    /// Asks for checkpoints to be stored, as far as every send before them is held.
    pub(super) fn store_checkpoints(&mut self, id: RoleId) {
        while self.store_next(id).is_some() {}
    }

    fn store_next(&mut self, id: RoleId) -> Option<()> {
        let (session, generation) = self.name();
        let role = self.role(id).filter(|role| role.stage != Stage::Over)?;
        let Role { checkpoints, outboxes, monitor, incarnation, outputs, .. } = role;
        let incarnation = *incarnation;
        let history = monitor.history();
        let held = |sent: &Counts| {
            Mutant::AcknowledgedBeforeHeld.is_in()
                || sent.iter().all(|(peer, sent)| outboxes.get(&peer).is_none_or(|outbox| outbox.acked() >= sent))
        };
        let (after, next) = checkpoints.ask(|next| held(&next.sent) && next.outputs <= outputs.committed())?;
        // What is known is at least what the stable line says, which may have been heard of first.
        let after = after.max(history.base.position);
        let position = next.position;
        let steps = steps_between(history, after, next.position);
        let raised = history.raised.iter().filter(|(before, _)| (after..next.position).contains(before));
        let raised = raised.copied().collect();
        let data = match &next.data {
            Some(Data::Ready(data)) => data.clone(),
            // Whoever has nothing to save only says how far it got; nothing else is asked for before it is ready.
            Some(Data::Saving(_)) | None => b"null".to_vec().into(),
        };
        let command = if next.covers_outputs {
            let outputs = next.outputs;
            Command::StoreCheckpointWithOutputs {
                session,
                generation,
                role: id,
                incarnation,
                after,
                steps,
                raised,
                data,
                outputs,
            }
        } else {
            Command::StoreCheckpoint {
                session,
                generation,
                role: id,
                incarnation,
                after,
                steps,
                raised: Some(raised),
                data,
            }
        };
        if Mutant::ForgottenBeforeApplied.is_in() {
            role.forget_before(position);
        }
        self.report(id, incarnation, command, Wanted::Stored(position));
        Some(())
    }

    /// The role waits for something that is not its own business: whoever looks at the session is to see it.
    pub(super) fn hold(&mut self, id: RoleId, hold: Hold) {
        if self.role(id).is_some_and(|role| role.hold.as_ref() != Some(&hold)) {
            self.hold_again(id, hold);
        }
    }

    /// The same, told also if nothing has changed: the cluster may have another answer by now.
    pub(super) fn hold_again(&mut self, id: RoleId, hold: Hold) {
        if let Some(role) = self.role(id) {
            role.hold = Some(hold.clone());
            self.report_hold(id, Some(hold));
        }
    }

    /// What the role waited for is there, if it is this.
    pub(super) fn release(&mut self, id: RoleId, what: impl FnOnce(&Hold) -> bool) {
        if self.role(id).is_some_and(|role| role.hold.take_if(|hold| what(hold)).is_some()) {
            self.report_hold(id, None);
        }
    }

    fn report_hold(&mut self, id: RoleId, hold: Option<Hold>) {
        let (session, generation) = self.name();
        let Some(incarnation) = self.role(id).map(|role| role.incarnation) else { return };
        let command = Command::ReportHold { session, generation, role: id, incarnation, hold };
        self.report(id, incarnation, command, Wanted::Never);
    }

    /// The cluster's answer to a checkpoint of a role.
    pub fn answered(&mut self, id: RoleId, incarnation: Incarnation, position: u64, reply: &Reply, now: Instant) {
        let Some(role) = self.current(id, incarnation) else { return };
        if let Reply::Rejected(rejection) = reply
            && role.checkpoints.is_turned_away(rejection)
        {
            role.checkpoints.turn_away(now);
            return self.has_no_room(id, rejection);
        }
        let stored = role.checkpoints.answered(position, *reply == Reply::Done);
        role.checkpoints.pause(now);
        role.warned.not_stored &= stored.is_none();
        let is_stored = stored.is_some();
        if let Some(Checkpoint { covers_outputs: true, outputs, .. }) = stored {
            role.outputs.cover(outputs, position);
            role.outputs.release(role.monitor.history().base.position);
        }
        // A role that is to leave waits for this, too.
        if matches!(role.wait, Some(Wait::Stored | Wait::Outside)) || self.is_to_leave(id) {
            self.ready.insert(id);
        }
        if let Some(Checkpoint { position, data: Some(_), .. }) = stored {
            self.tell_stored(id, Some(position));
        } else if stored.is_none()
            && let Reply::Rejected(rejection) = reply
        {
            self.complain(id, format!("a checkpoint is not stored: {rejection}"));
        }
        if is_stored {
            self.release(id, |hold| matches!(hold, Hold::Checkpoints));
        }
        self.store_checkpoints(id);
        self.settle(now);
    }

    pub(super) fn report(&mut self, role: RoleId, incarnation: Incarnation, command: Command, answer: Wanted) {
        let (session, generation) = self.name();
        let report = Report { session, generation, role, incarnation, command, since: None, answer };
        self.effects.push(Effect::Report(Box::new(report)));
    }
}

fn standing(role: &Role) -> (Incarnation, History) {
    (role.incarnation, role.monitor.history().clone())
}

fn steps_between(history: &History, after: u64, position: u64) -> Vec<u16> {
    let at = |position: u64| usize::try_from(position.saturating_sub(history.base.position)).unwrap_or(usize::MAX);
    history.steps.get(at(after)..at(position)).map(<[u16]>::to_vec).unwrap_or_default()
}
