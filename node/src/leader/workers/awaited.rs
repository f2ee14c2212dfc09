//! Finds the roles for whose workers a session waits: those that its agent has reported, and those that keep it in the queue.

use std::collections::BTreeMap;
use std::sync::Arc;

use rekindle_model::directive::outages::Outages;
use rekindle_model::ids::Generation;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::revision::attached::Service;
use rekindle_model::session::SessionHead;
use rekindle_model::session::lifecycle::Phase;
use rekindle_protocol::network::declared_name;

use crate::state::notifications::Notifications;
use crate::state::replica::Replica;

/// Bounds the cost of a scrape. Of each revision's queue and each agent's sessions, only so many are counted.
const MAX_EXAMINED: usize = 20_000;

/// The workers that the leader knows at one moment.
pub(crate) struct Workforce {
    pub(super) services: Vec<Arc<Service>>,
    pub(super) outages: Arc<Outages>,
}

impl Workforce {
    pub(crate) fn of(hub: &Notifications) -> Self {
        Workforce { services: hub.services(), outages: hub.outages() }
    }

    pub(crate) fn awaited_by<'a>(&self, session: &SessionHead, spec: &'a RevisionSpec) -> Vec<&'a str> {
        let phase = &session.lifecycle.phase;
        if !spec.is_attached() || !matches!(phase, Phase::Ready | Phase::Running(_) | Phase::Waiting) {
            return Vec::new();
        }
        let binding = &session.binding;
        let has_worker = |role: &str| self.services.iter().any(|service| binding.admits(service, spec, role));
        let is_on_demand = |role| spec.network.roles.iter().any(|it| it.on_demand && declared_name(&it.name) == role);
        let has_any_worker = || spec.roles_with_code().any(has_worker);
        // Without any worker, no agent can tell which roles it needs.
        let is_spared = |role| self.outages.excuses(spec, binding, role) && (has_any_worker() || is_on_demand(role));
        let is_awaited = |role: &&'a str| {
            session.placement.awaited_roles().any(|awaited| awaited == role)
                || (*phase == Phase::Ready && !has_worker(role) && !is_spared(*role))
        };
        spec.roles_with_code().filter(is_awaited).collect()
    }
}

/// The number of sessions that wait for a worker, by app and role. It has every role of the latest attached revisions.
pub(crate) fn count(replica: &Replica) -> BTreeMap<(String, String), usize> {
    let workforce = Workforce::of(replica.notifications());
    let (apps, mut counts, others) = {
        let machine = replica.machine();
        let index = machine.index();
        let evicted: BTreeMap<_, _> = index.awaiting().map(|(role, sessions)| (role.clone(), sessions.len())).collect();
        let is_attached = |id| machine.state().apps().revision(id).is_some_and(|it| it.spec.is_attached());
        let queues = index.ready().filter(|(revision, _)| is_attached(*revision));
        let mut others: Vec<Generation> =
            queues.flat_map(|(_, queue)| queue.iter().take(MAX_EXAMINED)).copied().collect();
        others.extend(index.hosts().flat_map(|host| index.hosted(host).take(MAX_EXAMINED)));
        (machine.state().apps().clone(), evicted, others)
    };
    for (_, revision) in apps.apps().filter_map(|(name, _)| apps.latest(name)).filter(|(_, it)| it.spec.is_attached()) {
        for role in revision.spec.protocols().flat_map(RevisionSpec::roles_with_code) {
            counts.entry((revision.spec.app.clone(), role.to_owned())).or_default();
        }
    }
    for session in others.into_iter().filter_map(|session| apps.session(session)) {
        let spec = apps.spec_of(session);
        for role in workforce.awaited_by(session, spec) {
            *counts.entry((spec.app.clone(), role.to_owned())).or_default() += 1;
        }
    }
    counts
}
