//! Orders the code of workers that name no version, so that older code does not continue the sessions of newer code.
//!
//! All such workers share their revisions, so a restart after an edit needs neither a trial nor a move. Instead, each worker sends a
//! digest of its code, and only the newest such *build* gets the roles that several builds have. When its workers have gone, the next
//! older build takes over: at once if that was started after it, as when an edit is reverted, and otherwise after the time for a restart.

use std::collections::BTreeSet;
use std::sync::Arc;

use rekindle_protocol::mutants::Mutant;
use serde::{Deserialize, Serialize};

use super::{DEFAULT_VERSION, Rollout, is_gone, share_roles};
use crate::ids::EntryTime;
use crate::limits;
use crate::revision::attached::Service;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Build {
    /// See [`Service::name`].
    pub name: String,
    /// Empty for the whole app.
    pub roles: BTreeSet<String>,
    /// The keys of [`Service::machines`].
    machines: BTreeSet<u64>,
    pub rank: u64,
    pub registered: EntryTime,
    /// Since when it has had no worker.
    left: Option<EntryTime>,
    /// An older build has been started since this one, and still has workers.
    is_reverted: bool,
    /// Whether it takes precedence over older builds.
    is_active: bool,
    pub is_withdrawn: bool,
}

impl Build {
    fn is(&self, service: &Service) -> bool {
        is_unnamed(service) && self.name == service.name() && self.roles == service.roles
    }

    fn covers(&self, roles: &BTreeSet<String>) -> bool {
        self.roles.is_empty() || (!roles.is_empty() && self.roles.is_superset(roles))
    }
}

fn is_unnamed(service: &Service) -> bool {
    service.run.is_none() && service.version == DEFAULT_VERSION
}

impl Rollout {
    /// Oldest first.
    pub fn builds(&self) -> &[Build] {
        &self.builds
    }

    pub(super) fn build_of(&self, service: &Service) -> Option<&Build> {
        self.builds.iter().find(|build| build.is(service))
    }

    /// Notes a worker that has just started beside the `others` of its app. One that only reconnects does not count.
    pub fn note_start(&mut self, service: &Service, others: &[Arc<Service>]) {
        let Some(at) = self.builds.iter().position(|build| build.is(service)) else { return };
        if others.iter().any(|other| self.builds[at].is(other)) && !Mutant::ReplicaIsReturn.is_injected() {
            return;
        }
        self.builds[at].is_reverted = false;
        let newer =
            self.builds[at + 1..].iter_mut().filter(|build| service.roles.is_empty() || build.covers(&service.roles));
        newer.for_each(|build| build.is_reverted = true);
    }

    /// Notes which builds have workers.
    pub fn observe_builds(&mut self, present: &[Arc<Service>], now: EntryTime) {
        let mut unnamed: Vec<_> = present.iter().filter(|service| is_unnamed(service)).collect();
        // A worker without a digest has an earlier SDK.
        unnamed.sort_by_key(|service| !service.code.is_empty());
        for service in &unnamed {
            self.add_build(service, now);
        }
        let mut has_older_workers = false;
        for build in &mut self.builds {
            let mut own = unnamed.iter().filter(|service| build.is(service)).peekable();
            let has_workers = own.peek().is_some();
            let machines: BTreeSet<u64> = own.flat_map(|service| service.machines.keys().copied()).collect();
            if has_workers {
                build.left = None;
                build.machines = machines;
            } else {
                build.left.get_or_insert(now);
            }
            let may_restart =
                build.is_active && !build.is_reverted && build.left.is_some_and(|left| !is_gone(left, now));
            build.is_active = !build.is_withdrawn && (has_workers || may_restart);
            build.is_reverted &= has_older_workers;
            has_older_workers |= has_workers;
        }
    }

    fn add_build(&mut self, service: &Service, now: EntryTime) {
        if self.build_of(service).is_some() {
            return;
        }
        let rank = self.next_rank();
        if self.builds.len() >= limits::BUILDS {
            let Some(oldest) = self.builds.iter().position(|build| build.left.is_some()) else { return };
            self.builds.remove(oldest);
        }
        let name = service.name().to_owned();
        self.builds.push(Build { name, roles: service.roles.clone(), rank, registered: now, ..Build::default() });
    }

    /// Withdraws the builds of this service that are newer than the named one. Returns whether that is a build.
    pub fn release_build(&mut self, name: &str, roles: &BTreeSet<String>) -> bool {
        let is_named = |build: &Build| build.name == name && share_roles(&build.roles, roles);
        let Some(at) = self.builds.iter().position(is_named) else { return false };
        let machines = self.builds[at].machines.clone();
        self.builds[at].is_withdrawn = false;
        // Other programs may serve other workflows of the app.
        let is_rival = |build: &&mut Build| share_roles(&build.roles, roles) && !build.machines.is_disjoint(&machines);
        self.builds[at + 1..].iter_mut().filter(is_rival).for_each(|build| build.is_withdrawn = true);
        true
    }

    /// The newer builds that run roles in the place of this one.
    pub fn successors_of<'a>(&'a self, old: &'a Build) -> impl Iterator<Item = &'a Build> {
        let newer = self.builds.iter().filter(|build| build.rank > old.rank && build.is_active);
        newer.filter(|build| build.covers(&old.roles) && !build.machines.is_disjoint(&old.machines))
    }

    pub(super) fn superseded_machines(&self, old: &Build) -> BTreeSet<u64> {
        self.successors_of(old).flat_map(|build| build.machines.intersection(&old.machines)).copied().collect()
    }

    /// The rank of the newest code that may be running a role with this machine, in this version.
    pub fn age_of(&self, version: &str, role: &str, machine: u64) -> u64 {
        let roles = BTreeSet::from([role.to_owned()]);
        let runs_it = |build: &&Build| build.is_active && build.covers(&roles) && build.machines.contains(&machine);
        let build = self.builds.iter().rfind(runs_it).filter(|_| version == DEFAULT_VERSION);
        build.map_or_else(|| self.rank(version, &roles), |build| build.rank)
    }
}
