//! Lets a session run while the service of an `on demand` role is down, until it needs that role.
//!
//! An agent starts such a role only with its first message. If the role then finds no worker, the agent gives the session back. That
//! assignment has not ended in an eviction, so the next one waits for the workers of all roles.

use std::collections::BTreeSet;
use std::sync::Arc;

use rekindle_protocol::network::declared_name;
use rekindle_statemachine::apps::Apps;
use rekindle_statemachine::apps::attachment::Service;
use rekindle_statemachine::apps::revision::RevisionSpec;
use rekindle_statemachine::apps::session::Binding;

/// The roles that have not started, start on demand, and belong to a service without any worker.
///
/// A service that has never attached does not count, because the revision lacks its recovery policy. A candidate is no worker.
pub(crate) fn dormant_roles<'a>(
    apps: &Apps,
    (spec, binding): (&'a RevisionSpec, &Binding),
    services: &[Arc<Service>],
) -> BTreeSet<&'a str> {
    let Some(rollout) = apps.rollout(&spec.app).filter(|_| spec.has_several_services() && !spec.is_plain) else {
        return BTreeSet::new();
    };
    let is_dormant = |role: &&str| {
        spec.network.roles.iter().any(|machine| machine.on_demand && declared_name(&machine.name) == *role)
            && !spec.leads_with(role)
            && !binding.versions.contains_key(*role)
            && rollout.versions().iter().any(|version| version.roles.contains(*role))
            && !services.iter().any(|it| it.app == spec.app && it.candidate.is_none() && it.has_role(role))
    };
    spec.roles_with_code().filter(is_dormant).collect()
}
