//! The versions of an app's services: their order, and when their workers left and returned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rekindle_protocol::mutants::Mutant;
use serde::{Deserialize, Serialize};

use super::attached::Service;
use crate::apps::model::{Limit, limits};
use crate::ids::EntryTime;

/// Tells the restart of a newer version from its undoing.
const UNDO_WINDOW_MS: u64 = 300_000;

/// Calls of `app.run` are not versions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rollout {
    /// In the order of their first registration.
    versions: Vec<Version>,
    /// The limits that services with only some of the roles have declared.
    pub limits: BTreeMap<String, Limit>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Version {
    name: String,
    /// Empty for the whole app.
    roles: BTreeSet<String>,
    rank: u64,
    /// Since when only other versions of its service have had workers.
    left: Option<EntryTime>,
    /// When a worker last registered while it had none, unless a newer version has done so since.
    returned: Option<EntryTime>,
}

impl Version {
    fn is(&self, service: &Service) -> bool {
        service.run.is_none() && self.name == service.version && self.roles == service.roles
    }

    fn shares_roles(&self, roles: &BTreeSet<String>) -> bool {
        self.roles.is_empty() || roles.is_empty() || !self.roles.is_disjoint(roles)
    }
}

impl Rollout {
    pub fn has_versions(&self) -> bool {
        !self.versions.is_empty()
    }

    fn find(&self, name: &str, roles: &BTreeSet<String>) -> Option<&Version> {
        let mut named = self.versions.iter().filter(|version| version.name == name);
        let exact = named.clone().find(|version| version.roles == *roles);
        exact.or_else(|| named.rfind(|version| version.shares_roles(roles)))
    }

    /// Higher for a newer version, and 0 for an unknown one.
    pub fn rank(&self, name: &str, roles: &BTreeSet<String>) -> u64 {
        self.find(name, roles).map_or(0, |version| version.rank)
    }

    /// Adds the service's version as the newest, unless it is known.
    pub fn add(&mut self, service: &Service) {
        if service.run.is_some() || self.versions.iter().any(|version| version.is(service)) {
            return;
        }
        let rank = self.versions.last().map_or(0, |newest| newest.rank) + 1;
        if self.versions.len() >= limits::VERSIONS {
            let Some(oldest) = self.versions.iter().position(|version| version.left.is_some()) else { return };
            self.versions.remove(oldest);
        }
        let name = service.version.clone();
        self.versions.push(Version { name, roles: service.roles.clone(), rank, ..Version::default() });
    }

    /// Notes a new worker beside the `others` of its app. A worker that only reconnects has not returned.
    pub fn register(&mut self, service: &Service, others: &[Arc<Service>], now: EntryTime) {
        let known = self.versions.iter().position(|version| version.is(service));
        let is_replica = known.is_some_and(|at| others.iter().any(|other| self.versions[at].is(other)));
        if service.run.is_some() || (is_replica && !Mutant::ReplicaIsReturn.is_injected()) {
            return;
        }
        let older = self.versions.iter_mut().take(known.unwrap_or(usize::MAX));
        for version in older.filter(|version| version.shares_roles(&service.roles)) {
            version.returned = None;
        }
        match known {
            Some(at) => self.versions[at].returned = Some(now),
            None => self.add(service),
        }
    }

    /// Notes which services of the app have workers.
    pub fn observe(&mut self, present: &[Arc<Service>], now: EntryTime) {
        for service in present {
            self.add(service);
        }
        for version in &mut self.versions {
            if present.iter().any(|service| version.is(service)) {
                version.left = None;
            } else if present.iter().any(|service| service.run.is_none() && version.shares_roles(&service.roles)) {
                version.left.get_or_insert(now);
            }
        }
        let mut partial: Vec<_> = present.iter().filter(|service| !service.roles.is_empty()).collect();
        partial.sort_by_key(|it| (it.run.is_none(), self.rank(&it.version, &it.roles), it.manifest));
        let declared: BTreeMap<_, _> = partial.iter().flat_map(|service| service.limits.clone()).collect();
        self.limits.extend(declared.clone());
        if self.limits.len() > limits::STEP_LIMITS {
            self.limits = declared;
        }
    }

    /// Whether sessions may move between two versions of the service with these roles. Moving back takes an undo, or a long absence.
    pub fn allows_move(&self, roles: &BTreeSet<String>, (from, to): (&str, &str), now: EntryTime) -> bool {
        let Some((from, to)) = self.find(from, roles).zip(self.find(to, roles)) else { return true };
        let is_undo = |left: EntryTime| to.returned.is_some_and(|at| left.0.saturating_sub(at.0) < UNDO_WINDOW_MS);
        let is_long_ago =
            |left: EntryTime| now.0.saturating_sub(left.0) >= UNDO_WINDOW_MS || Mutant::RestartIsUndo.is_injected();
        to.rank >= from.rank || from.left.is_some_and(|left| is_undo(left) || is_long_ago(left))
    }
}
