//! What an agent says of its host.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// How a namespace is written among the labels. No label that a role can ask for has a colon, and builds that know no namespaces
/// refuse an agent with one instead of giving it everybody's roles.
pub(crate) const NAMESPACE_PREFIX: &str = "namespace:";

/// The label of an agent that is kept for a namespace.
pub fn namespace_label(namespace: &str) -> String {
    format!("{NAMESPACE_PREFIX}{namespace}")
}

/// An agent's labels and capacity, which decide the roles that it can be given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentProfile {
    /// `gpu`, `zone=a`, and a [`namespace_label`] for each namespace that it is kept for.
    pub labels: BTreeSet<String>,
    /// How many roles it is given at most, but for those that can run nowhere else.
    pub capacity: Option<u32>,
}

impl AgentProfile {
    /// Those that it is kept for; none if it runs every session.
    pub(crate) fn namespaces(&self) -> impl Iterator<Item = &str> {
        self.labels.iter().filter_map(|label| label.strip_prefix(NAMESPACE_PREFIX))
    }

    /// Whether it runs the sessions of some namespaces only.
    pub(crate) fn is_reserved(&self) -> bool {
        self.namespaces().next().is_some()
    }

    /// Whether it runs the sessions of this namespace, or those that are in none.
    pub fn serves(&self, namespace: Option<&str>) -> bool {
        !self.is_reserved() || self.namespaces().any(|own| Some(own) == namespace)
    }

    /// Its value of a label such as `zone`.
    pub(crate) fn value(&self, key: &str) -> Option<&str> {
        self.labels.iter().find_map(|label| label.strip_prefix(key)?.strip_prefix('='))
    }
}
