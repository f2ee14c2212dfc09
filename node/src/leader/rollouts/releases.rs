//! Finds the services that must deploy a changed protocol, and whether their workers already have it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rekindle_model::revision::RevisionSpec;
use rekindle_model::revision::attached::Service;
use rekindle_model::session::binding::Binding;
use rekindle_proto::v1;
use rekindle_statemachine::StateMachine;

use super::promotion;
use crate::leader::revisions::machines::{self, Machines};
use crate::leader::workers::status;

/// The services of an app whose roles have other machines in `target` than in its latest revision, in one of its sessions, or in their
/// workers. `own` are the roles of the service that brings the protocol.
pub(crate) fn needed(
    state: &StateMachine,
    (app, target): (&str, &Machines),
    own: &BTreeSet<String>,
    services: &[Arc<Service>],
) -> Vec<v1::ServiceRelease> {
    let latest = state.state().apps().latest(app).map(|(id, _)| id);
    let in_use = state
        .state()
        .apps()
        .revisions_of(app)
        .filter(|(id, _)| latest == Some(*id) || state.index().sessions_of(*id) > 0);
    let in_use: Vec<Machines> = in_use.map(|(_, revision)| machines::stored(&revision.spec)).collect();
    let mut releases = Releases::default();
    for ((workflow, role), machine) in target.iter().filter(|((_, role), _)| !own.contains(role)) {
        let workers = workers_of(app, role, services);
        let mut earlier = in_use.iter().filter(|known| known.keys().any(|(other, _)| other == workflow));
        let key = (workflow.clone(), role.clone());
        if earlier.any(|known| known.get(&key) != Some(machine)) || lack(&workers, *machine) {
            releases.add(role, &workers, Some(*machine));
        }
    }
    releases.into_list()
}

/// The other services that have to release the protocol of the leading service's newest version.
pub(crate) fn of_newest_version(
    machine: &StateMachine,
    app: &str,
    services: &[Arc<Service>],
) -> Vec<v1::ServiceRelease> {
    let newest =
        promotion::led(machine.state().apps(), app, services).pop().filter(|(_, spec)| spec.has_several_services());
    let Some((_, spec)) = newest else { return Vec::new() };
    needed(machine, (app, &machines::stored(spec)), &Service::of(spec).roles, services)
}

/// The services that have workers, none of which has the protocol of `spec` for one of their roles.
pub(super) fn outdated(spec: &RevisionSpec, services: &[Arc<Service>]) -> Vec<v1::ServiceRelease> {
    let mut releases = Releases::default();
    for (role, machine) in spec.attached.iter().flat_map(|attached| &attached.machines) {
        let workers = workers_of(&spec.app, role, services);
        if lack(&workers, *machine) {
            releases.add(role, &workers, None);
        }
    }
    releases.into_list()
}

/// The service of a role, as one that has yet to release a protocol although the role's machine may stay the same.
pub(crate) fn awaited(app: &str, role: &str, services: &[Arc<Service>]) -> Vec<v1::ServiceRelease> {
    let mut releases = Releases::default();
    releases.add(role, &workers_of(app, role, services), None);
    releases.into_list()
}

/// Why these services cannot run a session that follows `spec`; empty if they can. `protocol` names its protocol.
pub(crate) fn obstacles(
    spec: &RevisionSpec,
    binding: &Binding,
    services: &[Arc<Service>],
    protocol: &str,
) -> Vec<String> {
    let outdated = outdated(spec, services);
    let mut reasons: Vec<String> =
        outdated.iter().map(|release| format!("service `{}` needs {protocol}", name(release))).collect();
    let is_named = |role: &&str| outdated.iter().any(|release| release.roles.iter().any(|other| other == role));
    for role in spec.roles_with_code().filter(|role| !is_named(role)) {
        let absence = status::absence(spec, binding, role, services);
        let is_down = workers_of(&spec.app, role, services).is_empty();
        reasons.extend(absence.map(|absence| if is_down { format!("role `{role}` has no worker") } else { absence }));
    }
    reasons
}

/// A service has no other name than its roles.
pub(super) fn name(release: &v1::ServiceRelease) -> String {
    release.roles.join(", ")
}

pub(super) fn workers_of<'a>(app: &str, role: &str, services: &'a [Arc<Service>]) -> Vec<&'a Service> {
    services.iter().map(|service| &**service).filter(|service| service.app == app && service.has_role(role)).collect()
}

fn lack(workers: &[&Service], machine: u64) -> bool {
    !workers.is_empty() && workers.iter().all(|worker| !worker.machines.contains_key(&machine))
}

/// By the roles of each service.
#[derive(Default)]
struct Releases(BTreeMap<BTreeSet<String>, v1::ServiceRelease>);

impl Releases {
    /// Adds the service of a role. It has released if one of the role's `workers` has the machine.
    fn add(&mut self, role: &str, workers: &[&Service], machine: Option<u64>) {
        let has_machine = |worker: &&Service| machine.is_some_and(|machine| worker.machines.contains_key(&machine));
        let current: Vec<&Service> = workers.iter().copied().filter(has_machine).collect();
        let released = !current.is_empty();
        let shown = if released { &current[..] } else { workers };
        let versions: BTreeSet<String> = shown.iter().map(|worker| worker.version.clone()).collect();
        let roles = shown.iter().map(|worker| worker.roles.clone()).find(|roles| !roles.is_empty());
        let roles = roles.unwrap_or_else(|| BTreeSet::from([role.to_owned()]));
        if self.0.get(&roles).is_none_or(|known| known.released) {
            let versions = versions.into_iter().collect();
            self.0.insert(roles.clone(), v1::ServiceRelease { roles: roles.into_iter().collect(), released, versions });
        }
    }

    fn into_list(self) -> Vec<v1::ServiceRelease> {
        self.0.into_values().collect()
    }
}

/// The roles of the protocols that run code.
pub(crate) fn protocol_roles(revision: &RevisionSpec) -> impl Iterator<Item = &str> {
    revision.protocols().filter(|spec| !spec.is_plain).flat_map(RevisionSpec::roles_with_code)
}
