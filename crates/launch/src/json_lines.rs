//! The command that runs a JSON-lines worker as the role of an app.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The command's one argument is a [`Spec`] in JSON.
pub const COMMAND: [&str; 2] = ["rekindle", "json-lines"];

/// How a role's worker is started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spec {
    pub command: Vec<String>,
    pub environment: BTreeMap<String, String>,
    /// The protocol's roles and families.
    pub roles: Vec<String>,
    pub fresh_at_borders: bool,
    pub line_bytes: u64,
}
