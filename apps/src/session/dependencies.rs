//! Holds a role while a role that it `relies_on` is down.
//!
//! The dependent role starts no instance and no step in that time. An instance that has lived through such an outage may fail because
//! of it, so its failure is free, and the failure of its idempotent steps is not recorded.

use bytes::Bytes;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::{Network, declared_name};
use rekindle_statemachine::apps::journal::Verdict;
use rekindle_statemachine::apps::roles::RoleSettings;
use rekindle_statemachine::ids::EntryTime;

use super::context::Context;
use super::instance::Instance;
use super::role::{Life, Role};
use super::slot::Slot;
use crate::frames::{FromWorker, Restart, RestartKind};

/// A step can notice the death of a provider this much sooner than the agent does.
const NOTICE_MS: u64 = 250;

/// What one instance has to do with outages.
#[derive(Debug, Default)]
pub(super) struct Exposure {
    /// Whether it has called the agent, and so has set up its own service.
    pub(super) has_spoken: bool,
    /// The first provider that was down during its life.
    pub(super) outage: Option<RoleId>,
    /// The `complete` frames of failed steps, each with the time until which an outage excuses it.
    suspects: Vec<(EntryTime, FromWorker, Bytes)>,
}

impl Exposure {
    pub(super) fn deadline(&self) -> Option<EntryTime> {
        self.suspects.first().map(|(until, ..)| *until)
    }
}

pub(super) fn providers(settings: Option<&RoleSettings>, network: &Network) -> Vec<RoleId> {
    let Some(names) = settings.map(|it| &it.relies_on).filter(|names| !names.is_empty()) else { return Vec::new() };
    network.role_ids().filter(|id| names.iter().any(|name| name == declared_name(network.role_name(*id)))).collect()
}

fn is_down(role: &Role) -> bool {
    match role.life {
        Life::Running => !role.instance.exposure.has_spoken,
        Life::Finished => false,
        Life::Absent(_) | Life::Draining(_) | Life::Aborting(_) => !role.is_dormant(),
    }
}

/// Notes for each role whether one of its providers is down.
pub(super) fn observe(slots: &mut [Slot]) {
    for at in 0..slots.len() {
        let providers = slots[at].role.as_ref().map_or(&[][..], |role| &role.providers);
        let down = providers.iter().copied().find(|id| slots[id.index()].role.as_ref().is_some_and(is_down));
        if let Some(role) = &mut slots[at].role {
            role.instance.awaits_provider = down.is_some();
            let outage = &mut role.instance.exposure.outage;
            *outage = outage.or(down);
        }
    }
}

/// Keeps back the failure of an idempotent step, and returns every other frame.
pub(super) fn screen(role: &mut Role, header: FromWorker, body: Bytes, now: EntryTime) -> Option<(FromWorker, Bytes)> {
    let instance = &mut role.instance;
    instance.exposure.has_spoken |= !matches!(header, FromWorker::Log { .. });
    if let FromWorker::Complete { request, outcome: Verdict::Error, .. } = header
        && !role.providers.is_empty()
        && instance.steps.iter().any(|step| step.request == request && !step.begin)
    {
        instance.exposure.suspects.push((EntryTime(now.0 + NOTICE_MS), header, body));
        return None;
    }
    Some((header, body))
}

/// Restarts the role if an outage excuses its failed steps. Otherwise returns those that have waited long enough.
pub(super) fn settle(slot: &mut Slot, context: &mut Context) -> Vec<(FromWorker, Bytes)> {
    let Some(role) = slot.role.as_mut().filter(|role| !role.instance.exposure.suspects.is_empty()) else {
        return Vec::new();
    };
    let (id, now, exposure) = (slot.track.role, context.now, &mut role.instance.exposure);
    let Some(provider) = exposure.outage else {
        let due = exposure.suspects.extract_if(.., |(until, ..)| *until <= now);
        return due.map(|(_, header, body)| (header, body)).collect();
    };
    for (_, header, _) in std::mem::take(&mut exposure.suspects) {
        if let FromWorker::Complete { request, .. } = header {
            forget_step(id, &mut role.instance, request, context);
        }
    }
    if role.life == Life::Running {
        let cause = format!("a step of role `{}` failed", context.network.role_name(id));
        excuse((id, role), provider, &cause, context);
    }
    Vec::new()
}

fn forget_step(role: RoleId, instance: &mut Instance, request: u64, context: &mut Context) {
    for step in instance.steps.extract_if(.., |step| step.request == request).filter(|step| step.streamed > 0) {
        context.stream(role, &step.attempt.key, 0, None);
    }
}

/// Restarts a role without charging it.
pub(super) fn excuse((id, role): (RoleId, &mut Role), provider: RoleId, cause: &str, context: &mut Context) {
    let cause = format!("{cause}; it relies on `{}`, which was restarted", context.network.role_name(provider));
    role.restart = Some(Restart::new(RestartKind::Dependency, &cause));
    role.restart_at(context.now);
    context.report_recovery(id, cause);
}
