//! Handles the loss or return of an agent: what happens to its roles and to the messages on its disk.
//!
//! Under retention `durable`, a role stays with the disk that has its events and messages. If only the agent's process
//! is gone, its successor is asked for the role's position. The recovery waits for that until the disk is known to be
//! lost.
//!
//! A finished role has no process to lose, and stays finished without an agent unless a recovery rolls it back. The
//! exception is `durable`, where other roles may still need the messages on its disk.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::cluster::features::Feature;
use rekindle_model::ids::{AgentId, StoreId};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::{FailureKind, Retention};

use crate::command::FailureCause;
use crate::directive::DirectiveChange;
use crate::recovery::FailedRole;
use crate::rules::context::RuleContext;
use crate::rules::placement::{self, is_there, owner};
use crate::rules::recovery_start::{self, Failure};
use crate::rules::{budget, crash_loop, directives, pause, session_end, transfer};
use crate::session::{Phase, Role, Session};
use crate::spec::Rules;

/// How much of an agent was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentLoss {
    /// The lease expired. The disk is presumed intact.
    Lease,
    /// A process with the store `before` was replaced by one with the store `now`.
    Process { before: StoreId, now: StoreId },
    /// The host and its disk are lost.
    Host,
}

/// Removes a lost agent from a session.
pub(crate) fn lose_agent(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    agent: &AgentId,
    gone: AgentLoss,
    effects: &mut Vec<DirectiveChange>,
) {
    session.orders.remove(agent);
    let was_released =
        session.roles.iter_mut().filter_map(|role| role.placement.pending_releases.remove(agent)).count() > 0;
    fail_roles(ctx, session, gone, Some(agent), |role| failure_of(role, agent, gone), effects);
    if was_released {
        placement::place_waiting(ctx, session, effects);
    }
}

/// Opens a recovery for the roles that failed, if any did.
fn fail_roles(
    ctx: &RuleContext<'_>,
    session: &mut Session,
    gone: AgentLoss,
    lost: Option<&AgentId>,
    failure: impl Fn(&Role) -> Option<FailureKind>,
    effects: &mut Vec<DirectiveChange>,
) {
    if session.has_ended() {
        return;
    }
    let (retention, rules) = (session.spec.retention, session.spec.rules);
    let lost_before = crash_loop::lost_lately(session, ctx.meta.time);
    let (mut fresh, mut left) = (Vec::new(), false);
    let kinds: Vec<Option<FailureKind>> = session.roles.iter().map(failure).collect();
    if kinds.iter().any(Option::is_some) {
        transfer::abort(ctx, session, lost);
    }
    for ((id, role), kind) in (0u16..).map(RoleId).zip(&mut session.roles).zip(kinds) {
        let Some(kind) = kind else { continue };
        if rules == Rules::Current && retention != Retention::Durable && role.is_done_and_proven() {
            role.detach_from_agent(retention);
            left = true;
            continue;
        }
        let known = role.placement.home.is_none() || kind == FailureKind::Host || role.restarting || role.done;
        let history = known.then(|| recovery_start::history_after(role, kind, retention));
        if kind == FailureKind::Host {
            role.placement.home = None;
        }
        let cause = FailureCause::SupervisorLost;
        // A host that crashes repeatedly is the least loaded, and would get the role back each time. A role with a
        // preferred agent returns there regardless.
        let is_free = retention != Retention::Durable && session.spec.placement.preferred(id).is_none();
        let again = rules == Rules::Current && is_free && lost_before.contains(&id);
        if let Some(agent) = lost.filter(|lost| again && role.agent.as_ref() == Some(lost)) {
            crash_loop::mark_unsuitable(role, agent.clone(), cause.describe(rules), ctx.meta.time);
        }
        // A role that had already left the lost agent stays on its new one, which may have started to fetch its
        // messages. Otherwise it keeps its agent only if that is asked for its position; the rest are placed with the
        // decision. A role with nowhere else to go may have been placed back on the agent that it had left.
        let has_left =
            role.placement.former.is_some() && role.placement.former.as_ref() == lost && role.agent.as_ref() != lost;
        let goes_on = rules == Rules::Current && has_left;
        if !goes_on && (known || gone == AgentLoss::Lease) {
            role.agent = None;
        }
        let failed = FailedRole { role: id, kind, cause, incarnation: role.incarnation };
        // The former agent may still have the role's messages, but no longer hands them over, so it must release the
        // role. The lost agent has no process of it.
        if let Some(former) = role.placement.former.take().filter(|former| !goes_on && Some(former) != lost) {
            placement::await_release(ctx, &session.spec, role, former, session.revision);
        }
        fresh.push(Failure { failed, history, stderr_tail: String::new() });
    }
    let Some(first) = fresh.first() else {
        if left && !matches!(session.phase, Phase::Gathering(_)) {
            // Tell the role's senders that it has received all their messages.
            directives::order_everyone(session, effects);
        }
        return;
    };
    let limit = session.spec.budget;
    if budget::forbids_restarts(limit) {
        let name = ctx.image.role_name(first.failed.role);
        let reason = budget::exhausted(&session.spec, name, &first.failed, fresh.len());
        if budget::ends_sessions(limit) {
            return session_end::fail(ctx, session, reason, effects);
        }
        pause::pause(ctx, session, reason);
    }
    let now = ctx.meta.time;
    let scope = budget::scope(session.spec.budget, &mut session.failures, now);
    recovery_start::open(ctx, session, fresh, scope, now, effects);
}

/// The kind of failure that this loss causes for a role, if any.
fn failure_of(role: &Role, agent: &AgentId, gone: AgentLoss) -> Option<FailureKind> {
    if role.destination() == Some(agent) {
        // Its home is still the source disk.
        return Some(FailureKind::Supervisor);
    }
    let runs = role.agent.as_ref() == Some(agent) || role.placement.former.as_ref() == Some(agent);
    let home = role.placement.home.as_ref().filter(|home| home.agent == *agent);
    let disk_is_lost = match gone {
        AgentLoss::Lease => false,
        AgentLoss::Process { before, now } => home.map_or(before, |home| home.store) != now,
        AgentLoss::Host => true,
    };
    if disk_is_lost {
        return (runs || home.is_some()).then_some(FailureKind::Host);
    }
    runs.then_some(FailureKind::Supervisor)
}

/// Handles the return of agents whose disks roles wait for. If an agent has another disk now, the old one is lost.
/// Otherwise a recovery that needs the positions on it requests them.
pub(crate) fn reattach_disks(ctx: &RuleContext<'_>, session: &mut Session, effects: &mut Vec<DirectiveChange>) {
    let lost = |role: &Role| {
        let home = role.placement.home.as_ref().filter(|_| role.agent.is_none())?;
        (owner(ctx, home).is_some() && !is_there(ctx, home)).then_some(FailureKind::Host)
    };
    fail_roles(ctx, session, AgentLoss::Host, None, lost, effects);
    let awaited: BTreeSet<RoleId> = match &session.phase {
        Phase::Gathering(open) => open.awaited().collect(),
        Phase::Restoring(_) | Phase::Running | Phase::Ended { .. } => BTreeSet::new(),
    };
    let mut back: BTreeMap<AgentId, Vec<RoleId>> = BTreeMap::new();
    for (id, role) in (0u16..).map(RoleId).zip(&mut session.roles) {
        let home = role.placement.home.as_ref().filter(|home| role.waits_for_disk() && is_there(ctx, home));
        if let Some(agent) = home.map(|home| home.agent.clone()) {
            back.entry(agent.clone()).or_default().extend(awaited.contains(&id).then_some(id));
            role.agent = Some(agent);
        }
    }
    match &session.phase {
        _ if back.is_empty() => {}
        Phase::Gathering(_) => {
            // An agent that was already asked for positions is asked again for all that are still missing.
            for (agent, roles) in &mut back {
                let asked = session.orders.get(agent).and_then(|issued| issued.asked.clone());
                roles.extend(asked.into_iter().flatten().filter(|role| awaited.contains(role)));
            }
            // After an aborted transfer, the source may have other roles, which stay frozen.
            let is_frozen = |agent: &AgentId| {
                ctx.meta.has_feature(Feature::DurableMoves)
                    && session.orders.get(agent).is_some_and(|it| it.asked.is_some())
            };
            let ask = |(agent, roles): (AgentId, Vec<RoleId>)| {
                let roles = (!roles.is_empty() || is_frozen(&agent)).then_some(roles);
                (agent, roles)
            };
            let asked: Vec<_> = back.into_iter().map(ask).collect();
            directives::order(session, effects, asked.into_iter());
        }
        Phase::Restoring(_) | Phase::Running | Phase::Ended { .. } => directives::order_everyone(session, effects),
    }
}
