//! Defines the types for a session's labels, and for which of them it had at its start or has from its parent.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::encoding::is_default;

/// Values by name.
pub type Labels = BTreeMap<String, String>;

/// Only a child, a copy, or a session whose roles have set a label has these.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LabelOrigins {
    /// `None` while they are the present ones.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) at_start: Option<Labels>,
    /// The names of the labels that neither its start nor one of its roles has set.
    #[serde(skip_serializing_if = "is_default")]
    pub inherited: BTreeSet<String>,
}
