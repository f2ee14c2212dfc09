//! Keeps a terminated session's concurrency key and step permits reserved, in a record called its *remnant*, while its steps may still run.
//!
//! Termination finishes a session at once, and its agents learn of that later. The remnant lasts until each of them has confirmed that no
//! code of the session runs, or has lost its lease.

use rekindle_model::cluster::leases::Host;
use rekindle_model::ids::Generation;
use rekindle_model::interactions::permits::Stage;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::session::SessionHead;
use rekindle_model::session::flow::Remnant;
use rekindle_state::tables::index::count_remnant;

use crate::rules::context::ApplyContext;

/// Creates a session's remnant. Called just before the session is terminated, or finishes while an interrupted step runs.
pub(crate) fn leave(context: &mut ApplyContext<'_>, generation: Generation) {
    let Some(session) = context.state.session(generation) else { return };
    let delegates = session.placement.delegations().iter().map(|delegation| &delegation.share.host);
    let held = session.flow.permits().iter().filter(|permit| permit.stage != Stage::Waiting);
    let remnant = Remnant {
        hosts: session.host().into_iter().chain(delegates).cloned().collect(),
        app: context.state.spec_of(session).app.clone(),
        workflow: session.workflow.clone(),
        key: session.flow.max_concurrent_per_key().map(|_| session.flow.admission_lane()),
        limits: held.flat_map(|permit| &permit.needs).map(|need| need.limit.clone()).collect(),
        takeover_ms: session.placement.has_held_grants().then(|| context.state.spec_of(session).takeover_ms()),
    };
    if !remnant.hosts.is_empty() && (remnant.key.is_some() || !remnant.limits.is_empty()) {
        count_remnant(&remnant, context.index, true);
        if let Some(earlier) = context.state.flow.remnants.insert(generation, remnant) {
            count_remnant(&earlier, context.index, false);
        }
    }
}

/// Creates a remnant that holds nothing, for an unfinished session that is about to be taken from its agent.
pub(crate) fn await_agent(context: &mut ApplyContext<'_>, generation: Generation) {
    let Some(session) = context.state.session(generation) else { return };
    let remnant = Remnant {
        hosts: session.host().into_iter().cloned().collect(),
        app: context.state.spec_of(session).app.clone(),
        workflow: session.workflow.clone(),
        key: None,
        limits: <_>::default(),
        takeover_ms: None,
    };
    context.state.flow.remnants.insert(generation, remnant);
}

/// Rejects a request that would start the roles of a session while its previous agent may still run them.
pub(crate) fn check_vacated(context: &ApplyContext<'_>, session: &SessionHead) -> Result<(), Refusal> {
    if context.state.flow.remnants.contains_key(&session.generation) {
        return Err(Refusal::QueueFull(format!("the agent of session `{}` is still stopping its roles", session.id)));
    }
    Ok(())
}

/// Records that no code of the session runs on this agent any more.
pub(crate) fn clear(context: &mut ApplyContext<'_>, generation: Generation, host: &Host) -> Result<Reply, Refusal> {
    let remnants = &mut context.state.flow.remnants;
    let remnant = remnants.get_mut(&generation).ok_or(Refusal::Stale)?;
    if !remnant.hosts.remove(host) {
        return Err(Refusal::Stale);
    }
    if remnant.hosts.is_empty() {
        count_remnant(remnant, context.index, false);
        remnants.remove(&generation);
    }
    Ok(Reply::Done)
}
