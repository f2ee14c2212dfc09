//! Calls the rule for an agent's report.

use super::StateMachine;
use crate::command::{AgentReport, Rejection, Reply};
use crate::effect::Effect;
use crate::ids::EntryTime;
use crate::rules::context::{Moment, Process, Report};
use crate::rules::{
    acknowledgement, blocked, checkpoint, checkpoint_request, deadlock, emit, failure, finish, position, release,
    relocation, signal, step, version,
};

impl StateMachine {
    #[allow(clippy::too_many_lines, reason = "one flat match")]
    pub(super) fn take_report(
        &mut self,
        moment: Moment,
        report: &AgentReport,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Rejection> {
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
                last_words,
            } => {
                let report = Report { process: process(generation, role, incarnation), history };
                let detected = EntryTime(moment.time.0.saturating_sub(*age_ms));
                let seen = failure::Seen { kind: *kind, cause, detected, last_words };
                self.on(moment, session, |scene, session| {
                    failure::report_failure(scene, session, report, &seen, effects)
                })
            }
            AgentReport::ReportPosition { session, generation, role, incarnation, recovery, history } => {
                let report = Report { process: process(generation, role, incarnation), history };
                self.on(moment, session, |scene, session| {
                    position::report_position(scene, session, report, *recovery, effects)
                })
            }
            AgentReport::AcknowledgeRestore { session, generation, role, incarnation, recovery, revision } => {
                let process = process(generation, role, incarnation);
                self.on(moment, session, |scene, session| {
                    acknowledgement::acknowledge(scene, session, process, *recovery, *revision, effects)
                })
            }
            AgentReport::FinishRole { session, generation, role, incarnation, history, fault } => {
                let report = Report { process: process(generation, role, incarnation), history };
                self.on(moment, session, |scene, session| {
                    finish::finish(scene, session, report, fault.as_ref(), effects)
                })
            }
            AgentReport::LeaveRole { session, generation, role, incarnation, history } => {
                let report = Report { process: process(generation, role, incarnation), history };
                self.on(moment, session, |scene, session| relocation::leave_role(scene, session, report, effects))
            }
            AgentReport::StoreCheckpoint { session, generation, role, incarnation, after, steps, raised, data } => {
                let process = process(generation, role, incarnation);
                let saved = checkpoint::Saved { after: *after, steps, raised: raised.as_deref(), data, outputs: None };
                self.on(moment, session, |scene, session| {
                    checkpoint::store_checkpoint(scene, session, process, &saved, effects)
                })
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
                self.on(moment, session, |scene, session| {
                    checkpoint::store_checkpoint(scene, session, process, &saved, effects)
                })
            }
            AgentReport::RequestCheckpoints { session, generation, role, incarnation, stable, every } => {
                let process = process(generation, role, incarnation);
                self.on(moment, session, |scene, session| {
                    checkpoint_request::request_checkpoints(scene, session, process, (*stable, *every), effects)
                })
            }
            AgentReport::RecordQuestion { session, generation, role, incarnation, position, sent, digest } => {
                let process = process(generation, role, incarnation);
                self.on(moment, session, |scene, session| {
                    signal::record_question(scene, session, process, (*position, *sent), *digest)
                })
            }
            AgentReport::LetGo { session, generation, role, agent, revision } => {
                self.on(moment, session, |scene, session| {
                    release::let_go(scene, session, (*generation, *role), (agent, *revision), effects)
                })
            }
            AgentReport::Warn { session, generation, role, incarnation, warning } => {
                let process = process(generation, role, incarnation);
                self.on(moment, session, |scene, session| blocked::warn(scene, session, process, warning))
            }
            AgentReport::ReportHold { session, generation, role, incarnation, hold: why } => {
                let process = process(generation, role, incarnation);
                self.on(moment, session, |scene, session| {
                    blocked::report_hold(scene, session, process, why.as_ref(), effects)
                })
            }
            AgentReport::ReportVersion { session, generation, role, incarnation, version } => {
                let process = process(generation, role, incarnation);
                self.on(moment, session, |scene, session| version::report(scene, session, process, *version))
            }
            AgentReport::ReportBlocked { session, generation, role, incarnation, blocked, revision } => {
                let process = process(generation, role, incarnation);
                self.on(moment, session, |scene, session| {
                    deadlock::report_blocked(scene, session, process, blocked, *revision, effects)
                })
            }
            AgentReport::BeginStep { session, generation, role, incarnation, number, key, position } => {
                let process = process(generation, role, incarnation);
                self.on(moment, session, |scene, session| {
                    step::begin(scene, session, process, (key, *number), *position)
                })
            }
            AgentReport::EndStep { session, generation, role, incarnation, key, result, position } => {
                let process = process(generation, role, incarnation);
                self.on(moment, session, |_, session| step::end(session, process, key, result, *position))
            }
            AgentReport::GiveOut { session, generation, role, incarnation, number, stands_from, data } => {
                let process = process(generation, role, incarnation);
                let place = (*number, *stands_from);
                self.on(moment, session, |scene, session| emit::give_out(scene, session, process, place, data))
            }
        }
    }
}
