//! Failures of one role in a row, none of which let it get further: how long its next process waits, whether the same fault
//! comes again for certain, and whether its host may be at fault.
//!
//! A host may be at fault if the role has done no event there: then another one is tried, if there is one that was not at
//! fault lately. A role that did something where it is stays there: what it lacks is elsewhere, and its messages are here.

use std::collections::BTreeSet;

use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::{FailureKind, Retention};

use crate::command::FailureCause;
use crate::features::Feature;
use crate::ids::{AgentId, EntryTime};
use crate::limits;
use crate::recovery::FailedRole;
use crate::rules::context::RuleContext;
use crate::rules::placement;
use crate::session::{Role, Session, Trouble, Unfit};
use crate::spec::Backoff;

/// Failures in a row after which the host of a role that did nothing there may be at fault.
const FAILURES_OF_A_HOST: u32 = 2;

/// Notes a failure at `position`. Whether the same fault comes again for certain: however long the worker takes to get there, it
/// leaves the protocol once more where it left it last.
pub(super) fn note(role: &mut Role, backoff: Backoff, cause: &FailureCause, position: u64, now: EntryTime) -> bool {
    let calm = backoff.most_ms.saturating_add(role.delay_ms);
    let before = role.trouble.take();
    let certain = before.as_ref().is_some_and(|it| it.position == position && is_same_fault(&it.cause, cause));
    let goes_on = |before: &Trouble| position <= before.position && now.0.saturating_sub(before.time.0) <= calm;
    let before = before.filter(|before| certain || goes_on(before));
    let failures = before.as_ref().map_or(0, |before| before.failures).saturating_add(1);
    let leaves_protocol = matches!(cause, FailureCause::Violation { .. });
    let position = before.filter(|_| !leaves_protocol).map_or(position, |before| before.position);
    role.delay_ms = backoff.pause_ms(failures);
    role.trouble = Some(Trouble { failures, position, cause: cause.clone(), time: now });
    certain
}

/// Whether a worker did what it was not to do in the same place. What exactly may hold the time of day.
fn is_same_fault(before: &FailureCause, now: &FailureCause) -> bool {
    match (before, now) {
        (
            FailureCause::Violation { state: before, expected: then, .. },
            FailureCause::Violation { state, expected, .. },
        ) => (before, then) == (state, expected),
        _ => false,
    }
}

/// Takes a role that failed at `position` from its host, if that may be at fault and another one can have it.
pub(super) fn suspect_host(scene: &RuleContext<'_>, session: &mut Session, failed: &mut FailedRole, position: u64) {
    let Some(role) = session.role(failed.role) else { return };
    let often = role.trouble.as_ref().is_some_and(|trouble| trouble.failures >= FAILURES_OF_A_HOST);
    if position <= role.arrived && often {
        leave_host(scene, session, failed);
    }
}

/// Notes that the host of a role cannot run it, and takes the role from there if another one can have it. Whether it did.
pub(super) fn leave_host(scene: &RuleContext<'_>, session: &mut Session, failed: &mut FailedRole) -> bool {
    let (retention, now) = (session.spec.retention, scene.moment.time);
    let why = failed.cause.told(session.spec.rules);
    let Some(role) = session.roles.get_mut(failed.role.index()) else { return false };
    let Some(agent) = role.agent.clone() else { return false };
    let avoided = equally_exhausted(scene, role, &agent, &why);
    note_unfit(role, agent, why, now);
    if role.is_in_transfer() {
        // The recovery that follows aborts the transfer.
        return true;
    }
    // What is on a disk stays there, and what the log knows of the peers counts on it.
    let on_disk = retention == Retention::Durable && session.roles.iter().any(|role| role.known() > 0);
    if on_disk || !placement::can_go_elsewhere_than(scene, &session.spec, &session.roles, failed.role, &avoided) {
        return false;
    }
    let Session { spec, revision, roles, .. } = session;
    let role = &mut roles[failed.role.index()];
    let Some(agent) = role.agent.take() else { return false };
    // Placement avoids them too.
    role.unfit.iter_mut().filter(|(other, _)| avoided.contains(other)).for_each(|(_, unfit)| unfit.since = now);
    if retention == Retention::Durable {
        (role.home, failed.kind) = (None, FailureKind::Host);
        // It goes on trying.
        placement::cling(scene, spec, role, agent, *revision);
    } else {
        role.former = Some(agent);
    }
    true
}

/// The agents to which a role should not return when `here` fails to start it because of `why`: they ran out of resources too, and
/// the move would not even out the load.
fn equally_exhausted(scene: &RuleContext<'_>, role: &Role, here: &AgentId, why: &str) -> Vec<AgentId> {
    if !scene.moment.speaks(Feature::ExhaustedAgents) || !is_exhaustion(why) {
        return Vec::new();
    }
    let is_recent = |unfit: &Unfit| scene.moment.time.0.saturating_sub(unfit.since.0) < limits::EXHAUSTED_MS;
    let is_as_busy = |agent: &AgentId| scene.index.load(agent) + 1 >= scene.index.load(here);
    let avoided =
        role.unfit.iter().filter(|(agent, unfit)| is_exhaustion(&unfit.why) && is_recent(unfit) && is_as_busy(agent));
    avoided.map(|(agent, _)| agent.clone()).collect()
}

/// Agents report only the text of the system's error: `EMFILE` and `ENFILE`, `EAGAIN`, `ENOMEM`.
fn is_exhaustion(why: &str) -> bool {
    let why = why.to_ascii_lowercase();
    ["too many open files", "resource temporarily unavailable", "cannot allocate memory"]
        .iter()
        .any(|text| why.contains(text))
}

/// Roles that have lost a local supervisor a moment ago.
pub(super) fn lost_lately(session: &Session, now: EntryTime) -> BTreeSet<RoleId> {
    let lately = session.recoveries().map(|recovery| recovery.opening);
    let lately = lately.filter(|opening| now.0.saturating_sub(opening.opened.0) < limits::UNFIT_MS);
    let failed = lately.flat_map(|opening| &opening.failed);
    failed.filter(|failed| failed.cause == FailureCause::SupervisorLost).map(|failed| failed.role).collect()
}

pub(super) fn note_unfit(role: &mut Role, agent: AgentId, why: String, since: EntryTime) {
    role.unfit.insert(agent, Unfit { why, since });
    if role.unfit.len() > limits::UNFIT_AGENTS {
        let oldest = role.unfit.iter().min_by_key(|(_, unfit)| unfit.since).map(|(agent, _)| agent.clone());
        oldest.and_then(|agent| role.unfit.remove(&agent));
    }
}
