//! Defines the restrictions on which attached workers may run a session, beyond those of its revision, such as a chosen version.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rekindle_protocol::network::{Network, declared_name};
use serde::{Deserialize, Serialize};

use crate::ids::SessionId;
use crate::reply::Refusal;
use crate::revision::attached::{Mismatch, RunId, Service};
use crate::revision::rollout::DEFAULT_VERSION;
use crate::revision::{Revision, RevisionId, RevisionSpec};
use crate::session::SessionHead;

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Binding {
    pub pin: Option<Box<Pin>>,
    /// For each role outside the leading service, the version in which it has last run.
    pub versions: BTreeMap<String, String>,
    /// It has started by a [`Choice`], which its children in the same app follow.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_chosen: bool,
    /// By role.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub floors: BTreeMap<String, Floor>,
}

/// The versions in which a session starts, instead of the current ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Choice {
    pub revision: RevisionId,
    /// As in [`Binding::versions`].
    pub versions: BTreeMap<String, String>,
}

/// The oldest code that may continue a role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Floor {
    /// As in [`Service::age`].
    pub age: u64,
    /// The number of patches that the role had taken then.
    pub patches: usize,
}

/// Ties a session and its descendants to one call of `app.run`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Pin {
    pub run: RunId,
    /// The session that a call has started: this one, or an ancestor.
    pub root: SessionId,
    pub app: String,
    /// The roles that the call serves; empty for all.
    pub roles: BTreeSet<String>,
    /// The call's own revision, if it has the leading role.
    pub revision: Option<RevisionId>,
    /// False once the call has ended. Any worker but another call may then run the roles.
    pub is_held: bool,
}

impl Pin {
    pub fn covers(&self, spec: &RevisionSpec, role: &str) -> bool {
        let has_role = self.roles.is_empty() || self.roles.contains(role);
        spec.is_attached() && spec.app == self.app && if spec.is_plain { self.revision.is_some() } else { has_role }
    }
}

impl Binding {
    /// The pin of a call that has not ended.
    pub fn holder(&self) -> Option<&Pin> {
        self.pin.as_deref().filter(|pin| pin.is_held)
    }

    /// Whether it ties the session to some code that an upgrade need not keep.
    pub fn has_versions(&self) -> bool {
        !self.versions.is_empty() || self.is_chosen || !self.floors.is_empty()
    }

    #[must_use]
    pub fn without_versions(&self) -> Binding {
        Binding { pin: self.pin.clone(), ..Binding::default() }
    }

    /// What holds in any version to which the session moves by itself.
    #[must_use]
    pub fn for_any_version(&self) -> Binding {
        Binding { floors: self.floors.clone(), ..self.without_versions() }
    }

    /// The session's named versions: the app's under the empty key, and those of other services by role.
    pub fn named_versions(&self, spec: &RevisionSpec) -> BTreeMap<String, String> {
        let own = spec.attached.as_ref().map_or(&spec.version, |attached| &attached.version);
        let all = self.versions.iter().map(|(role, version)| (role.as_str(), version)).chain([("", own)]);
        let named = all.filter(|(_, version)| !version.is_empty() && *version != DEFAULT_VERSION);
        named.map(|(role, version)| (role.to_owned(), version.clone())).collect()
    }

    /// The version that a role's worker must have. A session that no trial can judge is not bound to those of other services.
    pub fn version_of<'a>(&'a self, spec: &'a RevisionSpec, role: &str) -> Option<&'a str> {
        let bound = || self.versions.get(role).filter(|_| !spec.has_nondeterministic_role()).map(String::as_str);
        spec.version_of(role).or_else(bound)
    }

    /// Whether a service may run a role, or a member of a family, of the session.
    pub fn check<'a>(&self, service: &Service, spec: &'a RevisionSpec, role: &str) -> Result<(), Mismatch<'a>> {
        let role = declared_name(role);
        let is_allowed = match self.pin.as_ref().filter(|pin| pin.covers(spec, role)) {
            Some(pin) => service.run == pin.is_held.then_some(pin.run),
            None => service.run.is_none() || spec.is_from_run(),
        };
        if !is_allowed {
            return Err(Mismatch::Role);
        }
        if self.version_of(spec, role).is_some_and(|version| version != service.version) {
            return Err(Mismatch::Version);
        }
        service.check(spec, role)?;
        let is_older = self.floors.get(role).is_some_and(|floor| (1..floor.age).contains(&service.age));
        if is_older { Err(Mismatch::Patch) } else { Ok(()) }
    }

    pub fn admits(&self, service: &Service, spec: &RevisionSpec, role: &str) -> bool {
        self.check(service, spec, role).is_ok()
    }

    /// Whether these services can run every role of the session.
    pub fn is_served(&self, spec: &RevisionSpec, services: &[Arc<Service>]) -> bool {
        let has_worker = |role| services.iter().any(|service| self.admits(service, spec, role));
        !spec.is_attached() || spec.roles_with_code().all(has_worker)
    }
}

impl RevisionSpec {
    /// Whether these services can run a session that a client starts with this spec.
    pub fn is_served_by(&self, services: &[Arc<Service>]) -> bool {
        Binding::default().is_served(self, services)
    }
}

/// The labels of the loops at whose head a session can change from one network to the other.
pub fn borders<'a>(from: &'a Network, to: &'a Network) -> impl Iterator<Item = &'a String> {
    let labels = |network: &'a Network| network.roles.iter().map(|role| &role.loops).find(|loops| !loops.is_empty());
    let other = labels(to);
    labels(from).into_iter().flat_map(|loops| loops.keys()).filter(move |it| other.is_some_and(|o| o.contains_key(*it)))
}

impl RevisionSpec {
    /// The spec to which a session moves when it is upgraded to this revision.
    pub fn successor<'a>(self: &'a Arc<Self>, session: &SessionHead) -> Result<&'a Arc<Self>, Refusal> {
        let name = &session.workflow;
        self.workflow(name).ok_or_else(|| {
            let lacks = if name.is_empty() { "protocol of its own".to_owned() } else { format!("workflow `{name}`") };
            Refusal::Invalid(format!(
                "session `{}` cannot move to a revision of app `{}` that has no {lacks}\nhint: let it finish on its revision",
                session.id, self.app
            ))
        })
    }
}

impl Revision {
    /// This revision with the spec of a session's workflow.
    pub fn seen_by(&self, session: &SessionHead) -> Option<Revision> {
        let spec = Arc::clone(self.spec.workflow(&session.workflow)?);
        Some(Revision { spec, ..self.clone() })
    }
}
