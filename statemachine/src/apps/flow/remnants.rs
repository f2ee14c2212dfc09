//! A terminated session keeps its key and its permits while its steps may still run.
//!
//! Termination finishes a session at once, and its agent learns of that later. The remnant lasts until the agent confirms that no code
//! of the session runs, or loses its lease.

use serde::{Deserialize, Serialize};

use super::permits::{Stage, StepLimit};
use crate::apps::command::{AppReply, Host, Refusal};
use crate::apps::{AppIndex, ApplyContext, Apps};
use crate::ids::Generation;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Remnant {
    host: Host,
    app: String,
    workflow: String,
    /// Set if `max_concurrent_per_key` applies to it.
    key: Option<String>,
    /// One for each attempt that may be running.
    limits: Vec<StepLimit>,
}

impl Remnant {
    pub(in crate::apps) fn count(&self, index: &mut AppIndex, is_added: bool) {
        if let Some(key) = &self.key {
            index.admissions.count_remnant((&self.app, &self.workflow), key, is_added);
        }
        for limit in &self.limits {
            index.buckets.count_remnant(&self.app, limit, is_added);
        }
    }
}

impl Apps {
    /// The terminated sessions that still hold a key or a permit, with the agents that ran them.
    pub fn remnants(&self) -> impl Iterator<Item = (Generation, &Host)> {
        self.extension.remnants.iter().map(|(session, remnant)| (*session, &remnant.host))
    }

    /// Whether a terminated session holds a key or a permit until this agent has stopped it.
    pub fn has_remnant(&self, session: Generation, host: &Host) -> bool {
        self.extension.remnants.get(&session).is_some_and(|remnant| remnant.host == *host)
    }
}

/// Precedes the termination of a session.
pub(in crate::apps) fn leave(context: &mut ApplyContext<'_>, generation: Generation) {
    let Some(session) = context.state.session(generation) else { return };
    let Some((host, flow)) = session.host().zip(session.extension.flow.as_deref()) else { return };
    let held = flow.permits.iter().filter(|permit| permit.stage != Stage::Waiting);
    let remnant = Remnant {
        host: host.clone(),
        app: context.state.spec_of(session).app.clone(),
        workflow: session.extension.workflow.clone(),
        key: flow.max_concurrent_per_key.map(|_| session.lane()),
        limits: held.map(|permit| permit.limit.clone()).collect(),
    };
    if remnant.key.is_some() || !remnant.limits.is_empty() {
        remnant.count(context.index, true);
        context.state.extension.remnants.insert(generation, remnant);
    }
}

/// No code of the session runs any more.
pub(in crate::apps) fn clear(context: &mut ApplyContext<'_>, generation: Generation) -> Result<AppReply, Refusal> {
    let remnant = context.state.extension.remnants.remove(&generation).ok_or(Refusal::Stale)?;
    remnant.count(context.index, false);
    Ok(AppReply::Done)
}
