//! Applies agent-wide operations, such as a drain, to apps and deployment files, and relays the latter's reports to the
//! leader.

use std::sync::Arc;

use rekindle_deployment::{AgentMode, AgentStats, OwnStore, Pending, Sessions, Store};
use rekindle_deployment_core::Report;
use rekindle_processes::local_event::{EventHook, LocalEvent};
use rekindle_proto::payload::decode_reply;
use rekindle_proto::v1;
use rekindle_statemachine::command::{Rejection, Reply};
use tokio::sync::mpsc;

use crate::apps::Apps;

/// Maximum number of reports that await a reply. Further ones stay queued in their sessions.
const MAX_PENDING_REPORTS: usize = 4096;
const LOG_TARGET: &str = "rekindle_agent::link";

#[derive(Clone)]
pub(crate) struct Engines {
    pub(crate) apps: Arc<Apps>,
    pub(crate) deployment: Sessions,
}

impl std::fmt::Debug for Engines {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Engines").finish_non_exhaustive()
    }
}

impl Engines {
    pub(crate) fn runs_any(&self) -> bool {
        self.deployment.runs_any() || self.apps.session_count() > 0
    }

    pub(crate) async fn stats(&self) -> AgentStats {
        AgentStats { disagreements: self.apps.disagreements(), ..self.deployment.stats().await }
    }

    /// Changes the mode of every session, including those that start later.
    pub(crate) async fn change_mode(&self, change: impl FnOnce(&mut AgentMode)) {
        let mut mode = self.deployment.mode();
        change(&mut mode);
        self.apps.set_draining(mode.draining || mode.ending);
        self.deployment.set_mode(mode).await;
    }

    /// Waits until no role can leave any more.
    pub(crate) async fn wait_drained(&self) {
        self.apps.drained().await;
        self.deployment.wait_drained().await;
    }

    /// Kills every worker at once, and waits until they are gone.
    pub(crate) async fn clear(&self) {
        futures::future::join(self.deployment.clear(), self.apps.clear()).await;
    }
}

/// What the deployment engine tells the leader: the state of its disk, and its reports.
pub(crate) struct Uplink {
    pub(crate) store: OwnStore,
    pub(crate) pending: Pending,
    reports: mpsc::Receiver<Report>,
}

impl Uplink {
    pub(crate) fn new(store: Option<Store>, reports: mpsc::Receiver<Report>) -> Self {
        Uplink { store: OwnStore::new(store), pending: Pending::default(), reports }
    }

    /// Waits for the next report, and queues it. Returns `None` if there is no room. Cancelling it loses no report.
    pub(crate) async fn accept(&mut self) -> Option<()> {
        if self.pending.count() >= MAX_PENDING_REPORTS {
            return None;
        }
        self.reports.recv().await.map(|report| self.pending.push(report))
    }

    pub(crate) fn clear(&mut self) {
        while self.reports.try_recv().is_ok() {}
        self.pending = Pending::default();
    }

    pub(crate) async fn answered(&mut self, reply: &v1::AgentReply, engines: &Engines, hook: &EventHook) {
        let Some(report) = self.pending.answered(&reply.request_id) else { return };
        let answer = match decode_reply(&reply.reply) {
            Ok(answer) => answer,
            Err(error) => {
                tracing::error!(target: LOG_TARGET, %error, "cannot decode a reply");
                return;
            }
        };
        if let Reply::Rejected(rejection) = &answer {
            Self::log_rejection(&report, rejection, hook);
        }
        engines.deployment.answer(report, answer).await;
    }

    /// A report that became stale in flight is logged only at debug level. Any other rejection is a warning and a local
    /// event.
    fn log_rejection(report: &Report, rejection: &Rejection, hook: &EventHook) {
        let (session, role) = (&report.session, report.role.0);
        if rejection.is_stale() {
            tracing::debug!(target: LOG_TARGET, %session, role, %rejection, "a report came too late");
            return;
        }
        tracing::warn!(target: LOG_TARGET, %session, role, %rejection, "the cluster rejected a report");
        hook(&LocalEvent::ReportRefused { session: session.clone(), reason: rejection.to_string() });
    }
}
