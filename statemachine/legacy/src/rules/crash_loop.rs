//! Tracks a role's consecutive failures without progress, and decides the restart delay, whether the fault is deterministic, and whether
//! the host may be at fault.
//!
//! The host is suspected if the role has completed no event on it. The role then moves to another host that was not
//! recently suspected, if there is one. A role that has made progress stays, because the cause lies elsewhere and its
//! messages are on this host.

use std::collections::BTreeSet;

use rekindle_model::cluster::features::Feature;
use rekindle_model::ids::{AgentId, EntryTime};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::{FailureKind, Retention};

use crate::command::FailureCause;
use crate::limits;
use crate::reasons::FailureReason;
use crate::recovery::FailedRole;
use crate::rules::context::RuleContext;
use crate::rules::placement;
use crate::session::{CrashLoop, Role, Session, UnsuitableAgent};
use crate::spec::Backoff;

/// Consecutive failures after which the host is suspected, if the role has completed no event there.
const SUSPECT_HOST_FAILURES: u32 = 2;

/// Records a failure at `position`. Returns whether the fault is deterministic: the worker violated the protocol at the
/// same position as last time, however long it took to get there.
pub(super) fn note(role: &mut Role, backoff: Backoff, cause: &FailureCause, position: u64, now: EntryTime) -> bool {
    let calm = backoff.max_ms.saturating_add(role.restarts.delay_ms);
    let before = role.restarts.crash_loop.take();
    let certain = before.as_ref().is_some_and(|it| it.position == position && is_same_fault(&it.cause, cause));
    let goes_on = |before: &CrashLoop| position <= before.position && now.0.saturating_sub(before.time.0) <= calm;
    let before = before.filter(|before| certain || goes_on(before));
    let failures = before.as_ref().map_or(0, |before| before.failures).saturating_add(1);
    let leaves_protocol = matches!(cause, FailureCause::Violation { .. });
    let position = before.filter(|_| !leaves_protocol).map_or(position, |before| before.position);
    role.restarts.delay_ms = backoff.pause_ms(failures);
    role.restarts.crash_loop = Some(CrashLoop { failures, position, cause: cause.clone(), time: now });
    certain
}

/// Whether both are protocol violations in the same state. The offending event is not compared, because it may contain
/// a timestamp.
fn is_same_fault(before: &FailureCause, now: &FailureCause) -> bool {
    match (before, now) {
        (
            FailureCause::Violation { state: before, expected: then, .. },
            FailureCause::Violation { state, expected, .. },
        ) => (before, then) == (state, expected),
        _ => false,
    }
}

/// Moves a role that failed at `position` off its host, if the host is suspected and another can take the role.
pub(super) fn suspect_host(ctx: &RuleContext<'_>, session: &mut Session, failed: &mut FailedRole, position: u64) {
    let Some(role) = session.role(failed.role) else { return };
    let often =
        role.restarts.crash_loop.as_ref().is_some_and(|crash_loop| crash_loop.failures >= SUSPECT_HOST_FAILURES);
    if position <= role.placement.arrival_position && often {
        leave_host(ctx, session, failed);
    }
}

/// Marks a role's host as unsuitable, and moves the role if another host can take it. Returns whether it did.
pub(super) fn leave_host(ctx: &RuleContext<'_>, session: &mut Session, failed: &mut FailedRole) -> bool {
    let (retention, now) = (session.spec.retention, ctx.meta.time);
    let why = failed.cause.describe(session.spec.rules);
    let Some(role) = session.roles.get_mut(failed.role.index()) else { return false };
    let Some(agent) = role.agent.clone() else { return false };
    let avoided = equally_exhausted(ctx, role, &agent, &why);
    mark_unsuitable(role, agent, why, now);
    if role.placement.is_in_transfer() {
        // The recovery that follows aborts the transfer.
        return true;
    }
    // A role with data on disk cannot move, because the peers' recorded progress depends on that data.
    let on_disk = retention == Retention::Durable && session.roles.iter().any(|role| role.progress.known() > 0);
    if on_disk || !placement::can_go_elsewhere_than(ctx, &session.spec, &session.roles, failed.role, &avoided) {
        return false;
    }
    let Session { spec, revision, roles, .. } = session;
    let role = &mut roles[failed.role.index()];
    let Some(agent) = role.agent.take() else { return false };
    // Placement avoids them too.
    role.restarts
        .unsuitable
        .iter_mut()
        .filter(|(other, _)| avoided.contains(other))
        .for_each(|(_, unsuitable)| unsuitable.since = now);
    if retention == Retention::Durable {
        (role.placement.home, failed.kind) = (None, FailureKind::Host);
        // The old agent keeps trying to start the role until it releases it.
        placement::await_release(ctx, spec, role, agent, *revision);
    } else {
        role.placement.former = Some(agent);
    }
    true
}

/// The agents to which a role should not return when `here` fails to start it because of `why`: they ran out of resources too, and
/// the move would not even out the load.
fn equally_exhausted(ctx: &RuleContext<'_>, role: &Role, here: &AgentId, why: &FailureReason) -> Vec<AgentId> {
    if !ctx.meta.has_feature(Feature::ExhaustedAgents) || !is_exhaustion(why) {
        return Vec::new();
    }
    let is_recent = |unsuitable: &UnsuitableAgent| {
        ctx.meta.time.0.saturating_sub(unsuitable.since.0) < limits::AVOID_EXHAUSTED_AGENT_MS
    };
    let is_as_busy = |agent: &AgentId| ctx.index.load(agent) + 1 >= ctx.index.load(here);
    let avoided = role
        .restarts
        .unsuitable
        .iter()
        .filter(|(agent, unsuitable)| is_exhaustion(&unsuitable.why) && is_recent(unsuitable) && is_as_busy(agent));
    avoided.map(|(agent, _)| agent.clone()).collect()
}

/// Agents report only the text of the system's error: `EMFILE` and `ENFILE`, `EAGAIN`, `ENOMEM`.
fn is_exhaustion(why: &FailureReason) -> bool {
    let why = why.to_string().to_ascii_lowercase();
    ["too many open files", "resource temporarily unavailable", "cannot allocate memory"]
        .iter()
        .any(|text| why.contains(text))
}

/// The roles that recently lost their agent.
pub(super) fn lost_lately(session: &Session, now: EntryTime) -> BTreeSet<RoleId> {
    let lately = session.recoveries().map(|recovery| recovery.opening);
    let lately = lately.filter(|opening| now.0.saturating_sub(opening.opened.0) < limits::AVOID_AGENT_MS);
    let failed = lately.flat_map(|opening| &opening.failed);
    failed.filter(|failed| failed.cause == FailureCause::SupervisorLost).map(|failed| failed.role).collect()
}

pub(super) fn mark_unsuitable(role: &mut Role, agent: AgentId, why: FailureReason, since: EntryTime) {
    role.restarts.unsuitable.insert(agent, UnsuitableAgent { why, since });
    if role.restarts.unsuitable.len() > limits::AVOIDED_AGENTS {
        let oldest = role
            .restarts
            .unsuitable
            .iter()
            .min_by_key(|(_, unsuitable)| unsuitable.since)
            .map(|(agent, _)| agent.clone());
        oldest.and_then(|agent| role.restarts.unsuitable.remove(&agent));
    }
}
