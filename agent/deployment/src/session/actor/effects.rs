//! Performs the effects that the session core requests.

use std::sync::atomic::Ordering;
use std::time::Instant;

use rekindle_deployment_core::{Effect, Source};
use rekindle_processes::local_event::LocalEvent;
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::command::AgentReport;
use rekindle_statemachine::saved::BlobName;

use super::Actor;
use crate::inbox::Input;
use crate::session::routes::SessionRoutes;
use crate::worker::Worker;

impl Actor {
    pub(super) fn apply_effects(&mut self) {
        let mut wire =
            SessionRoutes { open: &mut self.carrier_handles, host: &self.host, ctx: &self.ctx, mac_key: self.mac_key };
        self.session.pump(&mut wire, Instant::now());
        for effect in self.session.take_effects() {
            self.perform(effect);
        }
        self.standbys.retain(|role| self.session.hosts(role));
        let acts = |role: &RoleId| self.workers.get(role).is_some_and(Worker::can_act);
        self.reports.extend(self.exit_reports.extract_if(.., |report| !acts(&report.role)));
        for (role, incarnation) in std::mem::take(&mut self.unflushed_logs) {
            self.ctx.logs.end(self.log_source(role, incarnation));
        }
        self.flush_changes();
        if let fenced @ 1.. = self.session.take_fenced() {
            self.host.fenced.fetch_add(fenced, Ordering::Relaxed);
        }
        let leaving = self.session.leaving();
        self.leaving.send_if_modified(|known| std::mem::replace(known, leaving) != leaving);
    }

    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Start(launch) => {
                if self.workers.contains_key(&launch.role) {
                    self.launches.insert(launch.role, *launch);
                } else {
                    self.launch(*launch);
                }
            }
            Effect::Stop { role, gently } => {
                self.launches.remove(&role);
                match self.workers.get(&role) {
                    Some(worker) if gently => worker.stop("the role is being restarted or moved"),
                    Some(worker) => worker.kill(),
                    None => {}
                }
            }
            Effect::Crash { role, incarnation, events } => {
                let leader = *self.host.leader.borrow();
                self.emit_event(
                    |session, name| LocalEvent::WorkerCrashedByFault {
                        session,
                        role: name,
                        incarnation,
                        events,
                        leader,
                    },
                    role,
                );
                if let Some(worker) = self.workers.get(&role) {
                    worker.kill();
                }
            }
            Effect::Write { role, incarnation, line } => {
                if let Some(worker) = self.worker(role, incarnation) {
                    worker.write(line);
                }
            }
            Effect::Consumed { role, incarnation, bytes } => {
                if let Some(worker) = self.worker(role, incarnation) {
                    worker.consumed(bytes);
                }
            }
            Effect::Save { role, name, source } => self.save(role, name, source),
            Effect::BlobCleanup { role, blob_cleanup } => {
                if let Some(blobs) = &self.host.blobs {
                    blobs.blob_cleanup(&self.session_key(), role, blob_cleanup);
                }
            }
            Effect::Log { role, incarnation, text } => {
                self.ctx.logs.log(self.log_source(role, incarnation), &text);
            }
            Effect::Warn { role, text } => {
                tracing::warn!(session = %self.ctx.session, role = self.session.role_name(role), "{text}");
            }
            Effect::Fault { role, text } => {
                tracing::error!(session = %self.ctx.session, role = self.session.role_name(role), "{text}");
            }
            Effect::Report(mut report) => {
                if let AgentReport::ReportFailure { stderr_tail, .. } = &mut report.command {
                    let name = self.log_source(report.role, report.incarnation).name;
                    *stderr_tail = self.ctx.logs.redact(name, stderr_tail);
                }
                self.reports.push_back(*report);
            }
            Effect::ReportOnceGone(report) => self.exit_reports.push(*report),
            Effect::Keep { changes, last } => {
                self.changes.0.extend(changes);
                self.changes.1 = last;
            }
            Effect::End => self.over = true,
        }
    }

    fn save(&self, role: RoleId, name: BlobName, source: Source) {
        let Some(blobs) = self.host.blobs.clone() else { return };
        let (session, limit) = (self.session_key(), self.session.spec().sizes.checkpoint_bytes);
        let inputs = self.ctx.inputs.clone();
        self.host.tasks.spawn(async move {
            let outcome = tokio::select! {
                outcome = blobs.save_with_retries(&session, role, name, &source, limit) => outcome,
                () = inputs.closed() => return,
            };
            // The session may have ended meanwhile.
            drop(inputs.send(Input::Saved { role, name, outcome }).await);
        });
    }
}
