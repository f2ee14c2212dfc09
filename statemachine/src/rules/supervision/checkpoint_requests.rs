//! Stores an operator's request that a session's roles checkpoint, so that no failure can undo their work so far, and tracks its progress.
//!
//! The request stays with the session, across the loss of its agent, until an agent reports that it is fulfilled. A session that waits or is
//! paused stores none, because its roles could not reach a checkpoint.

use rekindle_model::ids::SessionId;
use rekindle_model::recovery::trace::{Timeline, Trace};
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::revision::{Policy, RevisionSpec, find_role};
use rekindle_model::session::Session;
use rekindle_model::session::lifecycle::Phase;
use rekindle_model::session::placement::CheckpointRequest;
use rekindle_protocol::image::RoleId;
use rekindle_state::tables::unfinished_in;

use crate::rules::context::ApplyContext;

pub(crate) fn request(context: &mut ApplyContext<'_>, id: &SessionId, role: Option<&str>) -> Result<Reply, Refusal> {
    let session = unfinished_in(context.state, id)?;
    if let Some(role) = role {
        find_role(session.network(context.state.spec_of(session)), role)?;
    }
    if session.lifecycle.stop.is_some() {
        return Err(Refusal::Invalid(format!("session `{id}` is stopping")));
    }
    if !matches!(session.lifecycle.phase, Phase::Running(_) | Phase::Ready) {
        return Ok(Reply::Done);
    }
    // The request replaces a pending one, so it has to cover that one's roles too.
    let pending = session.placement.checkpoint.as_deref();
    let role = role.filter(|role| pending.is_none_or(|pending| pending.role.as_deref() == Some(role)));
    let request = CheckpointRequest { number: context.entry, role: role.map(str::to_owned), waits_for: Vec::new() };
    let generation = session.generation;
    context.change_head(generation, |session, _, effects| {
        session.placement.checkpoint = Some(Box::new(request));
        session.notify(effects);
        Reply::Done
    })
}

/// Applies an agent's report about the request with this number.
pub(crate) fn follow(session: &mut Session, number: u64, waits_for: &[String]) {
    let Some(request) = session.placement.checkpoint.as_mut().filter(|request| request.number == number) else {
        return;
    };
    waits_for.clone_into(&mut request.waits_for);
    if waits_for.is_empty() {
        session.placement.checkpoint = None;
    }
}

/// How far a session has followed the last request for a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Checkpointing {
    /// No failure takes a role back beyond its position in this list.
    Stable(Vec<u64>),
    /// These roles hold the request back. The list is empty until the agent has reported.
    WaitsFor(Vec<String>),
    /// The session is paused, and these roles have done work that only a rollback can continue.
    Unsaved(Vec<String>),
}

/// The state of a request for this role, or for all.
pub fn checkpointing(session: &Session, spec: &RevisionSpec, role: Option<&str>) -> Checkpointing {
    let network = session.network(spec);
    let journals: Vec<_> = session.past.roles.iter().map(|role| &role.journal).collect();
    let trace = Trace::of(spec, network, &journals);
    let ends: Vec<u64> = trace.timelines.iter().map(Timeline::end).collect();
    match (&session.lifecycle.phase, &session.placement.checkpoint) {
        (Phase::Running(_) | Phase::Ready, Some(request)) => Checkpointing::WaitsFor(request.waits_for.clone()),
        (Phase::Running(_) | Phase::Ready, None) => Checkpointing::Stable(stable_line(session, spec, &trace)),
        (Phase::Waiting | Phase::Queued | Phase::Delayed, _) => Checkpointing::Stable(ends),
        (Phase::Paused, _) => {
            let line = stable_line(session, spec, &trace);
            let behind = network.role_ids().filter(|id| line[id.index()] < ends[id.index()]);
            let behind: Vec<&str> = behind.map(|id| network.role_name(id)).collect();
            if !behind.iter().any(|name| role.is_none_or(|role| role == *name)) {
                return Checkpointing::Stable(line);
            }
            let unsaved = behind.into_iter().filter(|name| spec.policy(name) == Policy::Checkpoint);
            Checkpointing::Unsaved(unsaved.map(str::to_owned).collect())
        }
    }
}

/// The stable line of a session's stored journals, which `trace` has.
pub(super) fn stable_line(session: &Session, spec: &RevisionSpec, trace: &Trace<'_>) -> Vec<u64> {
    let ledger = session.peek_rollbacks();
    let returned = |role| Some(ledger.as_ref()?.effects_of(role)?.returned.as_ref()?.progress.position);
    let checkpoints = |role: RoleId| {
        let is_nondeterministic = spec.policy(trace.network.role_name(role)) == Policy::Checkpoint;
        is_nondeterministic.then(|| returned(role).into_iter().collect())
    };
    trace.stable_line(checkpoints)
}
