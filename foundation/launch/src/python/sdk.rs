//! Lists the Python packages that the `rekindle` package needs. No installer resolves them, because it never comes from an index.

use std::sync::OnceLock;

use toml::Value;

use super::poetry::with_marker;
use super::project::{extras, marker};

/// The packages that `rekindle.Client` imports.
pub(super) const CLIENT_REQUIREMENTS: [&str; 2] = ["grpcio>=1.56", "protobuf>=4.22"];

/// The package's `pyproject.toml`.
pub(super) static PROJECT: OnceLock<&str> = OnceLock::new();

/// The requirements for the extras in a line such as `rekindle[langgraph]`.
pub(super) fn extra_requirements(line: &str) -> Vec<String> {
    let project: toml::Table = PROJECT.get().and_then(|text| text.parse().ok()).unwrap_or_default();
    let listed = |extra: String| project.get("project")?.get("optional-dependencies")?.get(extra)?.as_array();
    let conditional = |requirement: &str| {
        let markers = [marker(requirement), marker(line)].into_iter().filter(|it| !it.is_empty());
        let markers: Vec<String> = markers.map(|it| format!("({it})")).collect();
        with_marker(requirement.split(';').next().unwrap_or_default().to_owned(), &markers.join(" and "))
    };
    extras(line).into_iter().filter_map(listed).flatten().filter_map(Value::as_str).map(conditional).collect()
}
