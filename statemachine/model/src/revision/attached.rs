//! Revisions without code, whose roles run in attached workers, and the rule for which worker may run which role.
//!
//! The *leading* service registers a revision, and its roles run only in workers of that version. Any other role needs a worker
//! that has the same state machine for it. A session's binding narrows the choice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rekindle_protocol::network::{Network, declared_name};
use serde::{Deserialize, Serialize};

use super::outline::outline;
use super::recovery_table::RecoveryTable;
use super::{Attached, Policy, RevisionSpec, Workflow};
use crate::encoding::bytes;
use crate::interactions::permits::Limit;
use crate::revision::roles::Hosting;

const DEFAULT_TAKEOVER_MS: u64 = 60_000;

/// Identifies one call of `app.run`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RunId(pub u64);

/// Identifies a worker that has attached only for the trials that check its service's release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CandidateId(pub u64);

/// What the workers of one codebase and version can run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Service {
    pub app: String,
    pub version: String,
    /// Empty for the whole app.
    pub roles: BTreeSet<String>,
    /// See [`Attached::manifest`].
    pub manifest: u64,
    /// The recovery policy of each role, by its digest in [`Attached::machines`].
    pub machines: BTreeMap<u64, Policy>,
    /// The machines that another service's failure may roll back.
    pub consents: BTreeSet<u64>,
    /// Set if its only worker is a call of `app.run`.
    pub run: Option<RunId>,
    /// Set if its only worker is a candidate. It runs only the roles that a revision's copy reserves for it.
    pub candidate: Option<CandidateId>,
    pub limits: BTreeMap<String, Limit>,
    /// Without a named version: the name of its code's digest. Empty if its SDK has none.
    pub code: String,
    /// Higher for a version that roles prefer. The app's rollout sets this field and the following ones.
    pub rank: u64,
    /// Higher for newer code, and 0 if that is unknown.
    pub age: u64,
    pub is_withdrawn: bool,
    /// The machines that newer code runs in its place.
    pub superseded: BTreeSet<u64>,
}

/// Why a service cannot run a role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch<'a> {
    Role,
    Version,
    Withdrawn,
    /// Newer code runs the role.
    Superseded,
    /// The role's checkpoint has a patch that this older code may lack.
    Patch,
    Machine,
    /// The service recovers the role with this policy, and the revision with another.
    Policy(Policy),
    /// A failure of this role could roll it back.
    Consent(&'a str),
}

impl Service {
    /// The service whose own manifest gave this attached revision.
    pub fn of(revision: &RevisionSpec) -> Self {
        let Attached { version, roles, manifest, .. } = revision.attached.clone().unwrap_or_default();
        let mut machines = BTreeMap::new();
        let mut consents = BTreeSet::new();
        for spec in revision.protocols() {
            for (role, machine) in spec.attached.iter().flat_map(|attached| &attached.machines) {
                machines.insert(*machine, spec.policy(role));
                consents.extend(spec.settings(role).filter(|role| role.accepts_rollback).map(|_| *machine));
            }
        }
        Service { app: revision.app.clone(), version, roles, manifest, machines, consents, ..Service::default() }
    }

    /// Whether a worker has attached with this registration. Below feature level 12, its grant has no `code`.
    pub fn is_granted_as(&self, granted: &Service) -> bool {
        self.app == granted.app
            && self.manifest == granted.manifest
            && self.run == granted.run
            && self.candidate == granted.candidate
            && (self.code == granted.code || granted.code.is_empty())
    }

    /// Its version as operators see it.
    pub fn name(&self) -> &str {
        if self.code.is_empty() { &self.version } else { &self.code }
    }

    pub fn has_role(&self, role: &str) -> bool {
        self.roles.is_empty() || self.roles.contains(role)
    }

    /// Whether the revision has this service's settings.
    pub fn leads(&self, revision: &RevisionSpec) -> bool {
        let is_own = |attached: &Attached| attached.manifest == self.manifest && attached.roles == self.roles;
        revision.app == self.app
            && revision.is_from_run() == self.run.is_some()
            && revision.attached.as_ref().is_some_and(is_own)
    }

    /// Whether it may run a role, or a member of a family, in a session that follows `spec`.
    pub fn check<'a>(&self, spec: &'a RevisionSpec, role: &str) -> Result<(), Mismatch<'a>> {
        let role = declared_name(role);
        let attached = spec.attached.as_ref().filter(|_| spec.app == self.app).ok_or(Mismatch::Role)?;
        let has_role =
            if spec.is_plain { self.roles.is_empty() || self.roles == attached.roles } else { self.has_role(role) };
        if !has_role || self.candidate != spec.candidate_for(role) {
            return Err(Mismatch::Role);
        }
        let version = spec.version_of(role);
        if version.is_some_and(|version| version != self.version) {
            return Err(Mismatch::Version);
        }
        let machine = attached.machines.get(role).ok_or(Mismatch::Role)?;
        let policy = *self.machines.get(machine).ok_or(Mismatch::Machine)?;
        if self.is_withdrawn {
            return Err(Mismatch::Withdrawn);
        }
        if self.superseded.contains(machine) {
            return Err(Mismatch::Superseded);
        }
        if version.is_none() && policy != spec.policy(role) {
            return Err(Mismatch::Policy(policy));
        }
        match attached.rolled_back_by.get(role).into_iter().flatten().find(|other| !self.has_role(other)) {
            Some(other) if !self.consents.contains(machine) => Err(Mismatch::Consent(other)),
            _ => Ok(()),
        }
    }
}

impl RevisionSpec {
    /// Whether its roles run in attached workers. This holds for a revision's spec and for those of its workflows.
    pub fn is_attached(&self) -> bool {
        self.attached.is_some()
    }

    /// How long an attached worker has to be silent before a step whose repeat is harmful may run elsewhere.
    pub fn takeover_ms(&self) -> u64 {
        self.takeover_ms.unwrap_or(DEFAULT_TAKEOVER_MS)
    }

    /// The only worker that may run this role, if the spec is a copy for the check of the role's service.
    pub fn candidate_for(&self, role: &str) -> Option<CandidateId> {
        let (id, roles) = self.attached.as_ref()?.candidate.as_ref()?;
        roles.contains(declared_name(role)).then_some(*id)
    }

    /// Whether the spec is a copy for the check of one service's release.
    pub fn has_candidate(&self) -> bool {
        self.attached.as_ref().is_some_and(|attached| attached.candidate.is_some())
    }

    pub fn is_from_run(&self) -> bool {
        self.attached.as_ref().is_some_and(|attached| attached.is_from_run)
    }

    pub fn borrows_workflows(&self) -> bool {
        self.attached.as_ref().is_some_and(|attached| !attached.borrowed.is_empty())
    }

    pub fn has_several_services(&self) -> bool {
        self.attached.as_ref().is_some_and(|attached| !attached.roles.is_empty())
    }

    /// Whether a session of this protocol has a role outside the leading service.
    pub fn spans_services(&self) -> bool {
        self.has_several_services() && !self.is_plain && self.roles_with_code().any(|role| !self.leads_with(role))
    }

    /// The roles of the service whose version is the revision's; empty if that has all.
    pub fn leading_roles(&self) -> BTreeSet<String> {
        self.attached.as_ref().map_or_default(|attached| attached.roles.clone())
    }

    /// Whether a role runs in the revision's own version.
    pub fn leads_with(&self, role: &str) -> bool {
        self.attached.as_ref().is_none_or(|attached| attached.roles.is_empty() || attached.roles.contains(role))
    }

    /// The specs that the revision's sessions follow.
    pub fn protocols(&self) -> impl Iterator<Item = &RevisionSpec> {
        self.workflows.values().map(|workflow| &*workflow.0).chain(self.workflows.is_empty().then_some(self))
    }

    pub fn protocols_mut(&mut self) -> Vec<&mut RevisionSpec> {
        if self.workflows.is_empty() {
            return vec![self];
        }
        self.workflows.values_mut().map(|Workflow(spec)| Arc::make_mut(spec)).collect()
    }

    /// The roles and families that are not external.
    pub fn roles_with_code(&self) -> impl Iterator<Item = &str> {
        self.roles.iter().filter(|role| role.hosting != Hosting::External).map(|role| role.name.as_str())
    }

    /// The version that the role's worker must have; `None` if the role belongs to another service than the leading one.
    pub fn version_of(&self, role: &str) -> Option<&str> {
        let attached = self.attached.as_ref()?;
        (self.is_plain || attached.roles.is_empty() || attached.roles.contains(role)).then_some(&attached.version)
    }

    /// This attached revision as a call of `app.run` registers it.
    #[must_use]
    pub fn into_run(mut self) -> Self {
        self.attached.get_or_insert_default().is_from_run = true;
        for spec in self.protocols_mut() {
            spec.attached.get_or_insert_default().is_from_run = true;
        }
        self
    }

    /// This revision as the workers of a version register it. Empty `roles` stand for the whole app.
    #[must_use]
    pub fn into_attached(mut self, version: &str, roles: &BTreeSet<String>) -> Self {
        // These describe how an agent starts a process, and may differ between the hosts of one version.
        let strip =
            |spec: &mut RevisionSpec| (spec.command, spec.environment, spec.env_files, spec.build) = <_>::default();
        strip(&mut self);
        self.protocols_mut().into_iter().for_each(strip);
        let manifest = digest(&(version, roles, &self));
        let attached = Attached { version: version.to_owned(), roles: roles.clone(), manifest, ..Attached::default() };
        self.attached = Some(attached.clone());
        for spec in self.protocols_mut() {
            spec.attached = Some(Attached { machines: spec.machines_in(&spec.network), ..attached.clone() });
        }
        self.with_exposures()
    }

    /// The digest of each role's machine in `network`, which is this spec's protocol at some sizes.
    pub fn machines_in(&self, network: &Network) -> BTreeMap<String, u64> {
        let machine = |name: &str| {
            let members = network.roles.iter().filter(|role| declared_name(&role.name) == name);
            let outlines: Vec<_> = members.map(|member| outline(network, member)).collect();
            (name.to_owned(), digest(&(&self.workflow, name, outlines)))
        };
        self.roles_with_code().map(machine).collect()
    }

    /// Computes the recovery tables, and from them [`Attached::rolled_back_by`].
    #[must_use]
    pub fn with_exposures(self) -> Self {
        let mut revision = self.with_recovery_tables();
        for spec in revision.protocols_mut() {
            let mut exposures: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
            let table = spec.recovery_table_for(&spec.network);
            for (failing, policy) in &spec.policies {
                let reach = RecoveryTable::coarse(&spec.network, &[(failing.clone(), *policy)].into());
                for role in
                    spec.network.role_ids().filter(|id| reach.records_intents(*id) && table.records_intents(*id))
                {
                    let name = declared_name(spec.network.role_name(role));
                    exposures.entry(name.to_owned()).or_default().insert(failing.clone());
                }
            }
            if let Some(attached) = &mut spec.attached {
                attached.rolled_back_by = exposures;
            }
        }
        revision
    }
}

fn digest(value: &impl Serialize) -> u64 {
    u64::from_le_bytes(blake3::hash(&bytes::encode(value)).as_bytes().first_chunk().copied().unwrap_or_default())
}
