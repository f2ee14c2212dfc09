//! A terminated session keeps its key and its permits while its steps may still run. The record that holds them is its *remnant*.
//!
//! Termination finishes a session at once, and its agents learn of that later. The remnant lasts until each of them has confirmed that no
//! code of the session runs, or has lost its lease.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::permits::{Stage, StepLimit};
use crate::apps::command::{AppReply, Host, Refusal};
use crate::apps::{AppIndex, ApplyContext, Apps};
use crate::ids::Generation;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Remnant {
    /// The agents that have yet to confirm. Never empty.
    hosts: BTreeSet<Host>,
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
    /// The terminated sessions that still hold a key or a permit, once for each agent that may still run their code.
    pub fn remnants(&self) -> impl Iterator<Item = (Generation, &Host)> {
        self.flow.remnants.iter().flat_map(|(session, remnant)| remnant.hosts.iter().map(|host| (*session, host)))
    }

    /// Whether a terminated session holds a key or a permit until this agent has stopped it.
    pub fn has_remnant(&self, session: Generation, host: &Host) -> bool {
        self.flow.remnants.get(&session).is_some_and(|remnant| remnant.hosts.contains(host))
    }
}

/// Creates a session's remnant. Called just before the session is terminated.
pub(in crate::apps) fn leave(context: &mut ApplyContext<'_>, generation: Generation) {
    let Some(session) = context.state.session(generation) else { return };
    let Some(flow) = session.flow.as_deref() else { return };
    let delegates = session.delegations().iter().map(|delegation| &delegation.share.host);
    let held = flow.permits.iter().filter(|permit| permit.stage != Stage::Waiting);
    let remnant = Remnant {
        hosts: session.host().into_iter().chain(delegates).cloned().collect(),
        app: context.state.spec_of(session).app.clone(),
        workflow: session.workflow.clone(),
        key: flow.max_concurrent_per_key.map(|_| session.lane()),
        limits: held.map(|permit| permit.limit.clone()).collect(),
    };
    if !remnant.hosts.is_empty() && (remnant.key.is_some() || !remnant.limits.is_empty()) {
        remnant.count(context.index, true);
        context.state.flow.remnants.insert(generation, remnant);
    }
}

/// Records that no code of the session runs on this agent any more.
pub(in crate::apps) fn clear(
    context: &mut ApplyContext<'_>,
    generation: Generation,
    host: &Host,
) -> Result<AppReply, Refusal> {
    let remnants = &mut context.state.flow.remnants;
    let remnant = remnants.get_mut(&generation).ok_or(Refusal::Stale)?;
    if !remnant.hosts.remove(host) {
        return Err(Refusal::Stale);
    }
    if remnant.hosts.is_empty() {
        remnant.count(context.index, false);
        remnants.remove(&generation);
    }
    Ok(AppReply::Done)
}
