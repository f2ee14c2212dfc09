//! Dispatches an agent's report to the rule that applies it.

use rekindle_model::ids::EntryTime;
use rekindle_model::reply::{EntryReply, Rejection};

use crate::command::AgentReport;
use crate::directive::DirectiveChange;
use crate::replay::Replay;
use crate::rules::context::{Process, Report};
use crate::rules::{
    acknowledgement, blocked, checkpoint, checkpoint_request, deadlock, emit, failure, finish, position, release,
    relocation, signal, step, version,
};

impl Replay<'_> {
    #[allow(clippy::too_many_lines, reason = "one flat match")]
    pub(crate) fn take_report(
        &mut self,
        report: &AgentReport,
        effects: &mut Vec<DirectiveChange>,
    ) -> Result<EntryReply, Rejection> {
        let process = |&generation, &role, &incarnation| Process { generation, role, incarnation };
        match report {
            AgentReport::ReportFailure {
                session,
                generation,
                role,
                incarnation,
                kind,
                cause,
                history,
                age_ms,
                stderr_tail,
            } => {
                let report = Report { process: process(generation, role, incarnation), history };
                let detected = EntryTime(self.meta.time.0.saturating_sub(*age_ms));
                let seen = failure::ObservedFailure { kind: *kind, cause, detected, stderr_tail };
                self.on(session, |ctx, session| failure::report_failure(ctx, session, report, &seen, effects))
            }
            AgentReport::ReportPosition { session, generation, role, incarnation, recovery, history } => {
                let report = Report { process: process(generation, role, incarnation), history };
                self.on(session, |ctx, session| position::report_position(ctx, session, report, *recovery, effects))
            }
            AgentReport::AcknowledgeRestore { session, generation, role, incarnation, recovery, revision } => {
                let process = process(generation, role, incarnation);
                self.on(session, |ctx, session| {
                    acknowledgement::acknowledge(ctx, session, process, *recovery, *revision, effects)
                })
            }
            AgentReport::FinishRole { session, generation, role, incarnation, history, fault } => {
                let report = Report { process: process(generation, role, incarnation), history };
                self.on(session, |ctx, session| finish::finish(ctx, session, report, fault.as_ref(), effects))
            }
            AgentReport::LeaveRole { session, generation, role, incarnation, history } => {
                let report = Report { process: process(generation, role, incarnation), history };
                self.on(session, |ctx, session| relocation::leave_role(ctx, session, report, effects))
            }
            AgentReport::StoreCheckpoint { session, generation, role, incarnation, after, steps, raised, data } => {
                let process = process(generation, role, incarnation);
                let saved = checkpoint::Saved { after: *after, steps, raised: raised.as_deref(), data, outputs: None };
                self.on(session, |ctx, session| checkpoint::store_checkpoint(ctx, session, process, &saved, effects))
            }
            AgentReport::StoreCheckpointWithOutputs {
                session,
                generation,
                role,
                incarnation,
                after,
                steps,
                raised,
                data,
                outputs,
            } => {
                let process = process(generation, role, incarnation);
                let saved =
                    checkpoint::Saved { after: *after, steps, raised: Some(raised), data, outputs: Some(*outputs) };
                self.on(session, |ctx, session| checkpoint::store_checkpoint(ctx, session, process, &saved, effects))
            }
            AgentReport::RequestCheckpoints { session, generation, role, incarnation, stable, every } => {
                let process = process(generation, role, incarnation);
                self.on(session, |ctx, session| {
                    checkpoint_request::request_checkpoints(ctx, session, process, (*stable, *every), effects)
                })
            }
            AgentReport::RecordQuestion { session, generation, role, incarnation, position, sent, digest } => {
                let process = process(generation, role, incarnation);
                self.on(session, |ctx, session| {
                    signal::record_question(ctx, session, process, (*position, *sent), *digest)
                })
            }
            AgentReport::ConfirmRelease { session, generation, role, agent, revision } => {
                self.on(session, |ctx, session| {
                    release::confirm_release(ctx, session, (*generation, *role), (agent, *revision), effects)
                })
            }
            AgentReport::Warn { session, generation, role, incarnation, warning } => {
                let process = process(generation, role, incarnation);
                self.on(session, |ctx, session| blocked::warn(ctx, session, process, warning))
            }
            AgentReport::ReportHold { session, generation, role, incarnation, hold: why } => {
                let process = process(generation, role, incarnation);
                self.on(session, |ctx, session| blocked::report_hold(ctx, session, process, why.as_ref(), effects))
            }
            AgentReport::ReportVersion { session, generation, role, incarnation, version } => {
                let process = process(generation, role, incarnation);
                self.on(session, |ctx, session| version::report(ctx, session, process, *version))
            }
            AgentReport::ReportBlocked { session, generation, role, incarnation, blocked, revision } => {
                let process = process(generation, role, incarnation);
                self.on(session, |ctx, session| {
                    deadlock::report_blocked(ctx, session, process, blocked, *revision, effects)
                })
            }
            AgentReport::BeginStep { session, generation, role, incarnation, number, key, position } => {
                let process = process(generation, role, incarnation);
                self.on(session, |ctx, session| step::begin(ctx, session, process, (key, *number), *position))
            }
            AgentReport::EndStep { session, generation, role, incarnation, key, result, position } => {
                let process = process(generation, role, incarnation);
                self.on(session, |_, session| step::end(session, process, key, result, *position))
            }
            AgentReport::EmitOutput { session, generation, role, incarnation, number, stands_from, data } => {
                let process = process(generation, role, incarnation);
                let place = (*number, *stands_from);
                self.on(session, |ctx, session| emit::emit_output(ctx, session, process, place, data))
            }
        }
    }
}
