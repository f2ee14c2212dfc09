//! Gives each role of a simulated app a service of its own, stops and starts those, and makes the leader's decisions about them.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::RngExt;
use rand::rngs::StdRng;
use rekindle_agent_core::{Disconnection, ProcessId};
use rekindle_model::cluster::leases::Host;
use rekindle_model::command::Command;
use rekindle_model::directive::ToAgent;
use rekindle_model::directive::attachment::WorkerGrant;
use rekindle_model::directive::outages::Outages;
use rekindle_model::ids::Generation;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::revision::attached::Service;
use rekindle_model::session::lifecycle::Phase;
use rekindle_statemachine::views::outages;

use crate::agent::{Agent, Workers};
use crate::world::{APP, Cluster};

/// The revision that the service of the first role registers.
pub(crate) fn split(mut spec: RevisionSpec, version: &str) -> RevisionSpec {
    spec.roles.iter_mut().for_each(|role| role.accepts_rollback = true);
    let leader = spec.roles[0].name.clone();
    spec.into_attached(version, &[leader].into())
}

pub(crate) struct Services {
    /// By role, in its current version, with whether it has workers.
    all: Vec<(Arc<Service>, bool)>,
    pub(crate) outages: Outages,
    /// Each agent has one worker of every service that is up.
    workers: BTreeMap<(Host, ProcessId), Arc<Service>>,
    /// Whether the workers of the last service that was stopped shut down, and do not crash.
    is_graceful: bool,
}

impl Services {
    /// The cluster's latest revision comes from [`split`].
    pub(crate) fn start(cluster: &mut Cluster) -> Self {
        let spec = Arc::clone(&cluster.machine.state().apps().latest(APP).expect("a revision").1.spec);
        let of_role = |role: &str| (Arc::new(Service { roles: [role.to_owned()].into(), ..Service::of(&spec) }), true);
        let all = spec.roles_with_code().map(of_role).collect();
        let mut services = Services { all, outages: Outages::default(), workers: BTreeMap::new(), is_graceful: false };
        services.observe(cluster);
        services
    }

    pub(crate) fn present(&self) -> Vec<Arc<Service>> {
        self.all.iter().filter(|(_, is_up)| *is_up).map(|(service, _)| Arc::clone(service)).collect()
    }

    pub(crate) fn are_all_up(&self) -> bool {
        self.all.iter().all(|(_, is_up)| *is_up)
    }

    /// Stops or starts a random service.
    pub(crate) fn toggle(&mut self, cluster: &mut Cluster, random: &mut StdRng) {
        let at = random.random_range(0..self.all.len());
        self.all[at].1 ^= true;
        self.is_graceful = random.random();
        self.observe(cluster);
    }

    /// Starts all services, apart from that of this role.
    pub(crate) fn start_all_but(&mut self, cluster: &mut Cluster, down: Option<&str>) {
        for (service, is_up) in &mut self.all {
            *is_up = down.is_none_or(|role| !service.has_role(role));
        }
        self.observe(cluster);
    }

    /// Replaces the workers of a role's service, or starts it, with another version.
    pub(crate) fn release(&mut self, cluster: &mut Cluster, role: &str, version: &str) {
        for (service, is_up) in self.all.iter_mut().filter(|(service, _)| service.has_role(role)) {
            version.clone_into(&mut Arc::make_mut(service).version);
            *is_up = true;
        }
        self.observe(cluster);
    }

    fn observe(&mut self, cluster: &mut Cluster) {
        let present = self.present();
        let stored = cluster.machine.state().apps().rollout(APP).cloned().unwrap_or_default();
        let mut rollout = stored.clone();
        rollout.observe(&present, cluster.now);
        rollout.observe_machines(&present);
        if rollout != stored {
            cluster.apply(Command::Rollout(APP.to_owned(), Box::new(rollout))).expect("a rollout");
        }
        self.outages = outages::outages(cluster.machine.state().apps(), &present);
    }

    /// Brings an agent's workers up to date, and tells it of the outages. A worker that was killed is replaced.
    pub(crate) fn supply<W: Workers>(&mut self, cluster: &Cluster, agent: &mut Agent<W>) {
        let present = self.present();
        let mut ended = agent.disconnecting.replace(Vec::new()).unwrap_or_default();
        let is_over = |(host, id): &(Host, ProcessId), service: &mut Arc<Service>| {
            *host == agent.host && (ended.contains(id) || !present.contains(service))
        };
        for ((_, id), _) in self.workers.extract_if(.., is_over).collect::<Vec<_>>() {
            if self.is_graceful && !ended.contains(&id) {
                agent.engine.drain_worker(id, 200, cluster.now);
            } else {
                ended.push(id);
            }
        }
        for id in ended {
            agent.workers.kill(id);
            let cause = "has exited".to_owned();
            agent.engine.disconnect_worker(id, Disconnection { cause, lease_ends: cluster.now, is_fault: false });
            agent.engine.confirm_worker(id, cluster.now);
        }
        for service in present {
            if !self.workers.iter().any(|((host, _), its)| *host == agent.host && *its == service) {
                let id = agent.engine.attach_worker(WorkerGrant { service: Service::clone(&service), lease_ms: 0 });
                agent.workers.spawn(id);
                self.workers.insert((agent.host.clone(), id), service);
            }
        }
        if agent.outages.as_ref() != Some(&self.outages) {
            agent.outages = Some(self.outages.clone());
            agent.from_leader.push_back(ToAgent::Outages(self.outages.clone()));
        }
    }

    /// The scheduler's next command for a session, which wakes it only for a reason.
    pub(crate) fn plan(&self, cluster: &Cluster, session: Generation, host: &Host) -> Option<Command> {
        let apps = cluster.machine.state().apps();
        let head = apps.session(session)?;
        if let Some(lost) = head.host().filter(|host| !cluster.machine.holds_lease(host)) {
            return Some(Command::Vacated(session, lost.clone()));
        }
        let can_run = self.outages.allow(apps.spec_of(head), &head.binding, &self.present());
        let index = cluster.machine.index();
        let is_due = index.due().any(|(at, its)| its == session && at <= cluster.now)
            || index.admissible(apps, cluster.now, 16).contains(&session);
        let has_reason = match head.lifecycle.phase {
            Phase::Waiting => {
                let mut awaited = index.awaiting();
                awaited.any(|((_, role), mut all)| !self.outages.includes(APP, role) && all.any(|it| it == session))
            }
            Phase::Ready => can_run,
            Phase::Delayed | Phase::Queued | Phase::Running(_) | Phase::Paused => false,
        };
        (is_due || has_reason).then(|| Command::Wake { session, host: can_run.then(|| host.clone()) })
    }

    pub(crate) fn wake(&self, cluster: &mut Cluster, session: Generation, host: &Host) {
        if let Some(command) = self.plan(cluster, session, host) {
            drop(cluster.apply(command));
        }
    }
}
