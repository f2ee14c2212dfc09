//! The operations that apply to the sessions of both engines.

use std::sync::Arc;

use rekindle_deployment::{AgentMode, AgentStats, Sessions};

use crate::apps::Apps;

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
