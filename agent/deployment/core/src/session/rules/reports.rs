//! Reports a role's position in its protocol to the cluster.

use std::time::Instant;

use rekindle_protocol::recovery::policy::FailureKind;
use rekindle_statemachine::command::{AgentReport, FailureCause, Rejection};
use rekindle_statemachine::ids::RecoveryNumber;

use super::Scope;
use crate::session::effects::{Effect, ReplyHandling};

/// Stops the role's events, and reports its position.
pub(in crate::session) fn freeze(scope: &mut Scope, recovery: RecoveryNumber) {
    scope.role.held = true;
    let history = scope.role.monitor.history().clone();
    scope.report(ReplyHandling::IfRefused, |session, generation, role, incarnation| AgentReport::ReportPosition {
        session,
        generation,
        role,
        incarnation,
        recovery,
        history,
    });
}

/// The role is where the last order wants it.
pub(in crate::session) fn acknowledge(scope: &mut Scope) {
    let (recovery, revision) = (scope.config.recovery, Some(scope.config.revision));
    scope.report(ReplyHandling::IfRefused, |session, generation, role, incarnation| AgentReport::AcknowledgeRestore {
        session,
        generation,
        role,
        incarnation,
        recovery,
        revision,
    });
}

pub(in crate::session) fn finish(scope: &mut Scope, fault: Option<FailureCause>) {
    let history = scope.role.monitor.history().clone();
    scope.report(ReplyHandling::IfRefused, |session, generation, role, incarnation| AgentReport::FinishRole {
        session,
        generation,
        role,
        incarnation,
        history,
        fault,
    });
}

pub(in crate::session) fn worker_failed(scope: &mut Scope, cause: FailureCause, now: Instant) {
    failure(scope, FailureKind::Worker, cause, Some(now), ReplyHandling::IfRefused);
}

/// The role's data on disk cannot be trusted.
pub(in crate::session) fn disk_lost(scope: &mut Scope) {
    failure(scope, FailureKind::Host, FailureCause::SupervisorLost, None, ReplyHandling::IfRefused);
}

/// The cluster has rejected a report about the current process. No later report can repair that, so the session pauses.
pub(in crate::session) fn refused(scope: &mut Scope, rejection: &Rejection, now: Instant) {
    let message = format!("the cluster rejected a report about it: {rejection}");
    failure(scope, FailureKind::Worker, FailureCause::CannotRun { message }, Some(now), ReplyHandling::Never);
}

fn failure(scope: &mut Scope, kind: FailureKind, cause: FailureCause, since: Option<Instant>, answer: ReplyHandling) {
    let (stderr_tail, history) = (std::mem::take(&mut scope.role.stderr_tail), scope.role.monitor.history().clone());
    let command = |session, generation, role, incarnation| AgentReport::ReportFailure {
        session,
        generation,
        role,
        incarnation,
        kind,
        cause,
        history,
        age_ms: 0,
        stderr_tail,
    };
    let mut report = scope.effects.draft(scope.id, scope.role.incarnation, answer, command);
    report.since = since;
    scope.effects.push(Effect::Report(report));
}
