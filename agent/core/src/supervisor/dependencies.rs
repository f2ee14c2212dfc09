//! Keeps a role from starting an instance or a step while a role that it `relies_on` is down.
//!
//! The dependent role starts no instance and no step during the outage. An instance that was running then may fail as a result, so its
//! failure is not charged to the restart budget, and failures of its idempotent steps are not recorded.

use bytes::Bytes;
use rekindle_model::ids::EntryTime;
use rekindle_model::journal::Verdict;
use rekindle_model::revision::roles::RoleSettings;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::{Network, declared_name};
use rekindle_wire::frames::{FromWorker, Restart, RestartKind};

use super::{Lifecycle, Role, Slot};
use crate::channels::Channels;
use crate::interactions::Instance;
use crate::journal::{Env, Reporter};

/// A step can detect the crash of a provider this much sooner than the agent does.
const OUTAGE_DETECTION_MS: u64 = 250;

pub(crate) fn providers(settings: Option<&RoleSettings>, network: &Network) -> Vec<RoleId> {
    let Some(names) = settings.map(|it| &it.relies_on).filter(|names| !names.is_empty()) else { return Vec::new() };
    network.role_ids().filter(|id| names.iter().any(|name| name == declared_name(network.role_name(*id)))).collect()
}

fn is_down(role: &Role) -> bool {
    match role.lifecycle {
        Lifecycle::Running => !role.outage_state.has_called_agent,
        Lifecycle::Finished => false,
        Lifecycle::Absent(_) | Lifecycle::Draining(_) | Lifecycle::Aborting(_) => !role.is_dormant(),
    }
}

/// Notes for each role whether one of its providers is down.
pub(crate) fn observe(slots: &mut [Slot]) {
    for at in 0..slots.len() {
        let providers = slots[at].role.as_ref().map_or(&[][..], |role| &role.providers);
        let down = providers.iter().copied().find(|id| slots[id.index()].role.as_ref().is_some_and(is_down));
        if let Some(role) = &mut slots[at].role {
            role.instance.awaits_provider = down.is_some();
            let outage = &mut role.outage_state.outage;
            *outage = outage.or(down);
        }
    }
}

/// Holds back the failure of an idempotent step, and returns every other frame.
pub(crate) fn defer_step_failure(
    role: &mut Role,
    header: FromWorker,
    body: Bytes,
    now: EntryTime,
) -> Option<(FromWorker, Bytes)> {
    role.outage_state.has_called_agent |= !matches!(
        header,
        FromWorker::Log { .. } | FromWorker::Undone { .. } | FromWorker::Memo { .. } | FromWorker::Drawn(_)
    );
    if let FromWorker::Complete { request, outcome: Verdict::Error, .. } = header
        && !role.providers.is_empty()
        && role.instance.step(request).is_some_and(|step| !step.begin)
    {
        role.outage_state.suspects.push((EntryTime(now.0 + OUTAGE_DETECTION_MS), header, body));
        return None;
    }
    Some((header, body))
}

/// Restarts the role if an outage explains its failed steps. Otherwise returns the deferred failures whose wait has ended.
pub(crate) fn settle(
    slot: &mut Slot,
    env: &Env,
    reporter: &mut Reporter,
    channels: &Channels,
) -> Vec<(FromWorker, Bytes)> {
    let Some(role) = slot.role.as_mut().filter(|role| !role.outage_state.suspects.is_empty()) else {
        return Vec::new();
    };
    let (id, now, outage_state) = (slot.track.role, env.now, &mut role.outage_state);
    let Some(provider) = outage_state.outage else {
        let due = outage_state.suspects.extract_if(.., |(until, ..)| *until <= now);
        return due.map(|(_, header, body)| (header, body)).collect();
    };
    for (_, header, _) in std::mem::take(&mut outage_state.suspects) {
        if let FromWorker::Complete { request, .. } = header {
            forget_step(id, &mut role.instance, request, env, reporter);
        }
    }
    if role.lifecycle == Lifecycle::Running {
        let cause = format!("a step of role `{}` failed", env.network.role_name(id));
        restart_uncharged((id, role), provider, &cause, env, reporter, channels);
    }
    Vec::new()
}

fn forget_step(role: RoleId, instance: &mut Instance, request: u64, env: &Env, reporter: &mut Reporter) {
    for step in instance.steps.extract(|step| step.request == request).into_iter().filter(|step| step.streamed > 0) {
        reporter.stream(role, &step.attempt.key, 0, None, env);
    }
}

/// Restarts a role without charging its restart budget.
pub(super) fn restart_uncharged(
    (id, role): (RoleId, &mut Role),
    provider: RoleId,
    cause: &str,
    env: &Env,
    reporter: &mut Reporter,
    channels: &Channels,
) {
    let cause = format!("{cause}; it relies on `{}`, which was restarted", env.network.role_name(provider));
    role.restart = Some(Restart::new(RestartKind::Dependency, &cause));
    role.restart_at(env.now);
    reporter.report_recovery(id, cause, channels.is_closed(id), env);
}
