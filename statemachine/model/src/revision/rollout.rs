//! Tracks the versions of an app's services: their order, when their workers left, and which of them get new sessions.
//!
//! The newest version that has workers gets them, unless an operator has withdrawn it or has started a canary. While a canary lasts,
//! it gets its share, the version that was current at its start gets the rest, and any other version of that service gets none.

mod absences;
mod builds;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rekindle_protocol::mutants::Mutant;
use serde::{Deserialize, Serialize};

pub use self::builds::Build;
use super::attached::Service;
use crate::ids::EntryTime;
use crate::interactions::permits::Limit;
use crate::limits;
use crate::revision::{Policy, RevisionId};

/// The version of workers that name none.
pub const DEFAULT_VERSION: &str = "default";
/// For so long, a version without workers may only be restarting, and older code does not continue its sessions.
const RESTART_TIMEOUT_MS: u64 = 15_000;

/// Calls of `app.run` are not versions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rollout {
    /// In the order of their first registration.
    versions: Vec<Version>,
    /// The limits that services with only some of the roles have declared.
    pub limits: BTreeMap<String, Limit>,
    /// In the order of their first registration.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    builds: Vec<Build>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Version {
    pub name: String,
    /// Empty for the whole app.
    pub roles: BTreeSet<String>,
    rank: u64,
    /// Since when only other versions of its service have had workers.
    left: Option<EntryTime>,
    /// Logs and snapshots below feature level 12 have it. No rule reads it.
    returned: Option<EntryTime>,
    /// Its workers run no session until an operator releases it again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_withdrawn: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub canary: Option<Canary>,
    /// As in [`Service`], from when it last had workers. Empty for the whole app.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    machines: BTreeMap<u64, Policy>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    consents: BTreeSet<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Canary {
    /// The percentage of the new sessions that it gets.
    pub share: u32,
    /// The version that gets the others.
    pub current: String,
}

/// An operator's decision about the versions of an app, as the leader has applied it to the rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionRelease {
    pub app: String,
    pub rollout: Rollout,
    /// The revision for new sessions, if the decision concerns the leading service.
    pub latest: Option<RevisionId>,
}

/// Whether two services have a role in common. An empty set stands for the whole app.
pub fn share_roles(first: &BTreeSet<String>, second: &BTreeSet<String>) -> bool {
    first.is_empty() || second.is_empty() || !first.is_disjoint(second)
}

impl Version {
    fn is(&self, service: &Service) -> bool {
        service.run.is_none() && self.name == service.version && self.roles == service.roles
    }
}

impl Rollout {
    pub fn has_versions(&self) -> bool {
        !self.versions.is_empty()
    }

    /// Oldest first.
    pub fn versions(&self) -> &[Version] {
        &self.versions
    }

    /// Whether it has a part that needs [`Feature::Releases`](crate::cluster::features::Feature::Releases).
    pub(crate) fn uses_releases(&self) -> bool {
        !self.builds.is_empty() || self.versions.iter().any(|version| version.is_withdrawn || version.canary.is_some())
    }

    /// Whether it has a part that needs [`Feature::AbsentRoles`](crate::cluster::features::Feature::AbsentRoles).
    pub(crate) fn uses_absent_roles(&self) -> bool {
        self.versions.iter().any(|version| !version.machines.is_empty())
    }

    pub fn find(&self, name: &str, roles: &BTreeSet<String>) -> Option<&Version> {
        let mut named = self.versions.iter().filter(|version| version.name == name);
        let exact = named.clone().find(|version| version.roles == *roles);
        exact.or_else(|| named.rfind(|version| share_roles(&version.roles, roles)))
    }

    /// Higher for a newer version, and 0 for an unknown one.
    pub fn rank(&self, name: &str, roles: &BTreeSet<String>) -> u64 {
        self.find(name, roles).map_or(0, |version| version.rank)
    }

    /// Versions and builds share one sequence of ranks.
    fn next_rank(&self) -> u64 {
        let newest = self.versions.last().map(|version| version.rank);
        newest.max(self.builds.last().map(|build| build.rank)).unwrap_or(0) + 1
    }

    /// Adds the service's version as the newest, unless it is known.
    pub fn add(&mut self, service: &Service) {
        if service.run.is_none() && !self.versions.iter().any(|version| version.is(service)) {
            self.push(&service.version, &service.roles);
        }
    }

    fn push(&mut self, name: &str, roles: &BTreeSet<String>) -> Option<&mut Version> {
        let rank = self.next_rank();
        if self.versions.len() >= limits::VERSIONS {
            let oldest = self.versions.iter().position(|version| version.left.is_some() && version.canary.is_none())?;
            self.versions.remove(oldest);
        }
        self.versions.push(Version { name: name.to_owned(), roles: roles.clone(), rank, ..Version::default() });
        self.versions.last_mut()
    }

    /// Notes which services of the app have workers.
    pub fn observe(&mut self, present: &[Arc<Service>], now: EntryTime) {
        for service in present {
            self.add(service);
        }
        for version in &mut self.versions {
            if present.iter().any(|service| version.is(service)) {
                version.left = None;
            } else if present.iter().any(|service| service.run.is_none() && share_roles(&version.roles, &service.roles))
            {
                version.left.get_or_insert(now);
            }
        }
        let mut partial: Vec<_> = present.iter().filter(|service| !service.roles.is_empty()).collect();
        partial.sort_by_key(|it| (it.run.is_none(), self.preference(it), it.manifest));
        let declared: BTreeMap<_, _> = partial.iter().flat_map(|service| service.limits.clone()).collect();
        self.limits.extend(declared.clone());
        if self.limits.len() > limits::STEP_LIMITS {
            self.limits = declared;
        }
    }

    /// The canary of the service with these roles.
    pub fn canary(&self, roles: &BTreeSet<String>) -> Option<(&Version, &Canary)> {
        self.canaries().find(|(version, _)| share_roles(&version.roles, roles))
    }

    /// At most one for each service.
    pub fn canaries(&self) -> impl Iterator<Item = (&Version, &Canary)> {
        self.versions.iter().filter_map(|version| Some((version, version.canary.as_ref()?)))
    }

    pub fn is_withdrawn(&self, name: &str, roles: &BTreeSet<String>) -> bool {
        self.find(name, roles).is_some_and(|version| version.is_withdrawn)
    }

    /// Whether only other versions of its service have workers.
    pub fn has_left(&self, name: &str, roles: &BTreeSet<String>) -> bool {
        self.find(name, roles).is_some_and(|version| version.left.is_some())
    }

    /// Whether a version may become the current one, to which sessions move.
    pub fn is_eligible(&self, name: &str, roles: &BTreeSet<String>) -> bool {
        self.canary(roles).map_or_else(|| !self.is_withdrawn(name, roles), |(_, canary)| canary.current == name)
    }

    /// The rank of a service's version, or 0 if that is not eligible.
    pub fn preference(&self, service: &Service) -> u64 {
        if self.is_eligible(&service.version, &service.roles) { self.rank(&service.version, &service.roles) } else { 0 }
    }

    /// Makes a version its service's canary, in place of any other.
    pub fn start_canary(&mut self, name: &str, roles: &BTreeSet<String>, canary: Canary, now: EntryTime) {
        self.end_canary(name, roles);
        if let Some(version) = self.declare(name, roles, now) {
            version.canary = Some(canary);
        }
    }

    /// Ends the service's canary, and withdraws its versions that are newer than this one.
    pub fn release(&mut self, name: &str, roles: &BTreeSet<String>) {
        let rank = self.rank(name, roles);
        let newer =
            self.versions.iter_mut().filter(|version| version.rank > rank && share_roles(&version.roles, roles));
        newer.for_each(|version| version.is_withdrawn = true);
        self.end_canary(name, roles);
    }

    /// Withdraws a version of uploaded code, which no worker has registered.
    pub fn withdraw(&mut self, name: &str, now: EntryTime) {
        if let Some(version) = self.declare(name, &BTreeSet::new(), now) {
            version.is_withdrawn = true;
        }
    }

    /// Also ends the withdrawal of the version `name`.
    fn end_canary(&mut self, name: &str, roles: &BTreeSet<String>) {
        for version in self.versions.iter_mut().filter(|version| share_roles(&version.roles, roles)) {
            version.canary = None;
            version.is_withdrawn &= version.name != name;
        }
    }

    /// Finds a version, or adds it as one without workers.
    fn declare(&mut self, name: &str, roles: &BTreeSet<String>, now: EntryTime) -> Option<&mut Version> {
        if self.find(name, roles).is_none() {
            self.push(name, roles)?.left = Some(now);
        }
        let rank = self.rank(name, roles);
        self.versions.iter_mut().find(|version| version.rank == rank)
    }

    /// Whether a session may move between two versions of the service with these roles. It moves back if its version is withdrawn,
    /// or if it is ready to run and that version is not merely restarting.
    pub fn allows_move(
        &self,
        roles: &BTreeSet<String>,
        (from, to): (&str, &str),
        is_ready: bool,
        now: EntryTime,
    ) -> bool {
        let Some((from, to)) = self.find(from, roles).zip(self.find(to, roles)) else { return true };
        to.rank >= from.rank || from.is_withdrawn || (is_ready && from.left.is_some_and(|left| is_gone(left, now)))
    }

    /// The service with what this rollout has decided about it.
    pub fn apply_to(&self, service: &Service) -> Service {
        let build = self.build_of(service);
        let is_withdrawn =
            self.is_withdrawn(&service.version, &service.roles) || build.is_some_and(|it| it.is_withdrawn);
        Service {
            rank: self.preference(service),
            age: build.map_or_else(|| self.rank(&service.version, &service.roles), |build| build.rank),
            is_withdrawn,
            superseded: build.map_or_default(|build| self.superseded_machines(build)),
            ..service.clone()
        }
    }
}

fn is_gone(left: EntryTime, now: EntryTime) -> bool {
    now.0.saturating_sub(left.0) >= RESTART_TIMEOUT_MS || Mutant::RestartIsUndo.is_injected()
}
