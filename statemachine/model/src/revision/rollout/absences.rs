//! Remembers which roles each version of a service can run, so that sessions and releases can proceed while its workers are away.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Rollout, Version};
use crate::revision::attached::Service;

/// Of the versions that others have replaced, only so many keep their machines.
const REPLACED_VERSIONS: usize = 16;

impl Rollout {
    /// Notes the machines of the services that have workers, and only some of the app's roles.
    pub fn observe_machines(&mut self, present: &[Arc<Service>]) {
        let mut present: Vec<_> = present.iter().filter(|service| !service.roles.is_empty()).collect();
        present.sort_by_cached_key(|service| (self.apply_to(service).age, service.manifest));
        for version in &mut self.versions {
            let own: Vec<_> = present.iter().filter(|service| version.is(service)).collect();
            if !own.is_empty() {
                version.machines = own.iter().flat_map(|service| service.machines.clone()).collect();
                version.consents = own.iter().flat_map(|service| service.consents.clone()).collect();
            }
        }
        let replaced = self.versions.iter_mut().rev().filter(|version| version.left.is_some());
        for version in replaced.skip(REPLACED_VERSIONS) {
            version.machines = BTreeMap::new();
            version.consents.clear();
        }
    }

    /// Each version as a service with those of its roles that have no worker in any version.
    pub fn absent_services(&self, app: &str, present: &[Arc<Service>]) -> Vec<Service> {
        self.versions.iter().filter_map(|version| version.absent_part(app, present)).collect()
    }

    /// The absent services whose versions were current when their workers left. They stand in for those workers in the choice of a
    /// revision.
    pub fn expected_services(&self, app: &str, present: &[Arc<Service>]) -> Vec<Arc<Service>> {
        let current = self.versions.iter().filter(|it| it.left.is_none() && self.is_eligible(&it.name, &it.roles));
        current.filter_map(|version| version.absent_part(app, present)).map(Arc::new).collect()
    }
}

impl Version {
    fn absent_part(&self, app: &str, present: &[Arc<Service>]) -> Option<Service> {
        if self.machines.is_empty() {
            return None;
        }
        let takes_sessions =
            |it: &Service| it.app == app && it.run.is_none() && it.candidate.is_none() && !it.is_withdrawn;
        let mut roles = self.roles.clone();
        roles.retain(|role| !present.iter().any(|service| takes_sessions(service) && service.has_role(role)));
        (!roles.is_empty()).then(|| Service {
            app: app.to_owned(),
            version: self.name.clone(),
            roles,
            machines: self.machines.clone(),
            consents: self.consents.clone(),
            ..Service::default()
        })
    }
}
