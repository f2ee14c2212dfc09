//! Chooses the version in which a session continues when its own has no attached workers. Each service moves by itself.

use std::collections::BTreeSet;
use std::sync::Arc;

use rekindle_model::directive::outages::Outages;
use rekindle_model::ids::EntryTime;
use rekindle_model::revision::attached::Service;
use rekindle_model::revision::{RevisionId, RevisionSpec};
use rekindle_model::session::SessionHead;
use rekindle_model::session::binding::Binding;
use rekindle_model::session::lifecycle::Phase;
use rekindle_state::tables::Apps;

/// Whether an operator has withdrawn one of the session's versions.
pub fn is_withdrawn(apps: &Apps, session: &SessionHead) -> bool {
    let spec = apps.spec_of(session);
    let is_withdrawn = |role: &str| {
        let version = session.binding.version_of(spec, role).zip(apps.rollout(&spec.app));
        version.is_some_and(|(version, rollout)| rollout.is_withdrawn(version, &BTreeSet::from([role.to_owned()])))
    };
    spec.roles_with_code().any(is_withdrawn)
}

/// The revision and binding for the session's trial. `None` if it has workers, or has to wait. A role whose service is down keeps its
/// version.
pub fn destination(
    apps: &Apps,
    session: &SessionHead,
    (services, outages): (&[Arc<Service>], &Outages),
    now: EntryTime,
) -> Option<(RevisionId, Binding)> {
    let spec = apps.spec_of(session);
    if outages.allow(spec, &session.binding, services) {
        return None;
    }
    let is_down = |role: &str| outages.excuses(spec, &session.binding, role);
    let mut binding = session.binding.for_any_version();
    binding.versions.extend(session.binding.versions.clone().into_iter().filter(|(role, _)| is_down(role)));
    let is_served = |next: &RevisionSpec, binding: &Binding| {
        outages.allow(next, binding, services)
            && (session.placement.epoch.0 == 0 || outages.are_kept((spec, &session.binding), (next, binding)))
    };
    let holder = session.binding.holder().filter(|pin| pin.app == spec.app);
    let target = match holder.and_then(|pin| pin.revision) {
        _ if is_served(spec, &binding) => session.revision,
        Some(own) => own,
        None => apps.latest(&spec.app)?.0,
    };
    let revision = &apps.revision(target)?.spec;
    let Some(next) = revision.workflow(&session.workflow) else {
        // The trial then reports the missing workflow. Scripts that share an app's name each have their own.
        return (!revision.is_from_run()).then_some((target, binding));
    };
    let rollout = apps.rollout(&spec.app);
    let may_move = |roles: &BTreeSet<String>, from: &str, to: &str| {
        let is_ready = session.lifecycle.phase == Phase::Ready;
        (session.placement.epoch.0 == 0 && !session.binding.is_chosen)
            || rollout.is_none_or(|rollout| rollout.allows_move(roles, (from, to), is_ready, now))
    };
    let leaders = spec.attached.as_ref().zip(next.attached.as_ref());
    let leaders = leaders.filter(|(from, to)| !from.is_from_run && !to.is_from_run);
    if !is_served(next, &binding)
        || (is_earlier_upload(apps, session, target, next) && !may_return_to_upload(apps, session))
        || leaders.is_some_and(|(from, to)| !may_move(&from.roles, &from.version, &to.version))
    {
        return None;
    }
    for role in next.roles_with_code().filter(|role| next.is_attached() && next.version_of(role).is_none()) {
        let Some(bound) = session.binding.versions.get(role).filter(|_| !is_down(role)) else { continue };
        let rank = |service: &Service| rollout.map(|rollout| rollout.rank(&service.version, &service.roles));
        let able = services.iter().filter(|service| binding.admits(service, next, role));
        let is_eligible = |service: &Service| rollout.is_none_or(|it| it.is_eligible(&service.version, &service.roles));
        let able = able.filter(|service| service.version == *bound || service.run.is_some() || is_eligible(service));
        let best = able.max_by_key(|service| (service.version == *bound, rank(service)))?;
        if best.run.is_none() && !may_move(&best.roles, bound, &best.version) {
            return None;
        }
        binding.versions.insert(role.to_owned(), best.version.clone());
    }
    Some((target, binding))
}

/// Whether `next`, which belongs to the revision `target`, is uploaded code that the session's attached code was meant to replace.
pub fn is_earlier_upload(apps: &Apps, session: &SessionHead, target: RevisionId, next: &RevisionSpec) -> bool {
    let spec = apps.spec_of(session);
    let Some(attached) = spec.attached.as_ref().filter(|it| !it.is_from_run && !next.is_attached()) else {
        return false;
    };
    let canary = apps.rollout(&spec.app).and_then(|rollout| rollout.canary(&attached.roles));
    target < session.revision || canary.is_some_and(|(version, _)| version.name == attached.version)
}

/// Uploaded code is always there, so it does not show whether the attached workers are only restarting. An operator has to withdraw them.
fn may_return_to_upload(apps: &Apps, session: &SessionHead) -> bool {
    let is_uncommitted = session.placement.epoch.0 == 0 && !session.binding.is_chosen;
    is_uncommitted || (is_withdrawn(apps, session) && session.binding.floors.is_empty())
}
