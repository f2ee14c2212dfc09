//! Decides which sessions may run without the services that have no workers in any version.
//!
//! The leader derives this from the rollouts and from the workers that it knows, and sends it to every agent. It is not replicated.
//! A session does without a role only if a known version could run that role, because the revision then has its recovery policy. So a
//! service that has never attached still holds its sessions in the queue.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::revision::RevisionSpec;
use crate::revision::attached::Service;
use crate::session::binding::Binding;

/// By app, what the known versions could run of the roles that have no workers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outages(BTreeMap<String, Vec<Service>>);

impl FromIterator<(String, Vec<Service>)> for Outages {
    fn from_iter<I: IntoIterator<Item = (String, Vec<Service>)>>(apps: I) -> Self {
        Outages(apps.into_iter().collect())
    }
}

impl Outages {
    pub fn services(&self, app: &str) -> &[Service] {
        self.0.get(app).map_or(&[], Vec::as_slice)
    }

    /// Whether no version has a worker for the role.
    pub fn includes(&self, app: &str, role: &str) -> bool {
        self.services(app).iter().any(|service| service.has_role(role))
    }

    /// Whether a session may run without a worker for this role.
    pub fn excuses(&self, spec: &RevisionSpec, binding: &Binding, role: &str) -> bool {
        self.services(&spec.app).iter().any(|service| binding.admits(service, spec, role)) && spec.spans_services()
    }

    /// Whether these services can run a session: some of its roles, and all that are not excused.
    pub fn allow(&self, spec: &RevisionSpec, binding: &Binding, services: &[Arc<Service>]) -> bool {
        let has_worker = |role| services.iter().any(|service| binding.admits(service, spec, role));
        binding.is_served(spec, services)
            || (spec.roles_with_code().all(|role| has_worker(role) || self.excuses(spec, binding, role))
                && spec.roles_with_code().any(has_worker))
    }

    /// Whether a move leaves each excused role its version and its machine, so that the trial can skip it.
    pub fn are_kept(&self, from: (&RevisionSpec, &Binding), to: (&RevisionSpec, &Binding)) -> bool {
        let is_kept = |role| self.excuses(from.0, from.1, role) && code_of(from, role) == code_of(to, role);
        to.0.roles_with_code().filter(|role| self.excuses(to.0, to.1, role)).all(is_kept)
    }
}

/// The version and the machine of a role.
fn code_of<'a>((spec, binding): (&'a RevisionSpec, &'a Binding), role: &str) -> (Option<&'a str>, Option<&'a u64>) {
    (binding.version_of(spec, role), spec.attached.as_ref().and_then(|attached| attached.machines.get(role)))
}
