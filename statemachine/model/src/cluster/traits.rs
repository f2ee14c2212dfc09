//! Defines the labels, capacity and reserved namespaces that an agent declares, which decide the roles that it can be given.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The prefix that encodes a namespace as a label. No label that a role can request contains a colon, so builds that
/// predate namespaces reject such an agent instead of giving it other namespaces' roles.
pub(crate) const NAMESPACE_PREFIX: &str = "namespace:";

/// The label of an agent that is reserved for a namespace.
pub fn namespace_label(namespace: &str) -> String {
    format!("{NAMESPACE_PREFIX}{namespace}")
}

/// An agent's labels and capacity, which decide the roles that it can be given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentProfile {
    /// Labels such as `gpu` and `zone=a`, and a [`namespace_label`] for each namespace that the agent is reserved for.
    pub labels: BTreeSet<String>,
    /// The maximum number of its roles, except for roles that can run nowhere else.
    pub capacity: Option<u32>,
}

impl AgentProfile {
    /// The namespaces that it is reserved for; none if it runs every session.
    pub fn namespaces(&self) -> impl Iterator<Item = &str> {
        self.labels.iter().filter_map(|label| label.strip_prefix(NAMESPACE_PREFIX))
    }

    /// Whether it runs the sessions of some namespaces only.
    pub fn is_reserved(&self) -> bool {
        self.namespaces().next().is_some()
    }

    /// Whether it runs the sessions of this namespace or, for `None`, those without one.
    pub fn serves(&self, namespace: Option<&str>) -> bool {
        !self.is_reserved() || self.namespaces().any(|own| Some(own) == namespace)
    }

    /// Whether some session may run on both agents.
    pub fn overlaps(&self, other: &Self) -> bool {
        !self.is_reserved() || self.namespaces().any(|namespace| other.serves(Some(namespace)))
    }

    /// Its value of a label such as `zone`.
    pub fn value(&self, key: &str) -> Option<&str> {
        self.labels.iter().find_map(|label| label.strip_prefix(key)?.strip_prefix('='))
    }
}
