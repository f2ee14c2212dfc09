//! Adds to an app's manifest the roles that it includes from other app files, which may be in other languages.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use rekindle_launch::python::Variables;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{Description, describe_alone, relocated};

type Roles = BTreeMap<String, Map<String, Value>>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Include {
    file: PathBuf,
    /// The roles to import. Defaults to all roles that the app has not declared yet.
    roles: Option<Vec<String>>,
}

/// Replaces the manifest's `include` by roles that have their own `command`.
pub(super) async fn resolve(app: &mut Description, variables: &Variables) -> Result<()> {
    for Include { file, roles } in app.manifest.take::<Vec<Include>>("include")? {
        let included = describe_alone(&app.directory.join(&file), variables).await;
        included.and_then(|it| merge(app, it, roles)).with_context(|| format!("cannot include {}", file.display()))?;
    }
    Ok(())
}

fn merge(app: &mut Description, mut other: Description, wanted: Option<Vec<String>>) -> Result<()> {
    ensure!(
        other.manifest.take::<Vec<Include>>("include")?.is_empty(),
        "it includes files itself\nhint: include all files in the main app"
    );
    let mut command: Vec<String> = other.manifest.get("command").context("its manifest has no command")?;
    // An executable may be at any path. Source files are bundled, so they must be inside the app's directory.
    if other.executables.is_empty() {
        let Ok(prefix) = other.directory.strip_prefix(&app.directory) else {
            bail!("it is outside the app's directory\nhint: move it into {}", app.directory.display());
        };
        for word in &mut command {
            *word = relocated(word, &other.directory, prefix);
        }
        app.entries.extend(other.entries.iter().map(|entry| prefix.join(entry)));
        app.files.extend(other.files.into_iter().map(|(path, source)| (prefix.join(path), source)));
    }
    app.executables.extend(other.executables);

    let mut roles: Roles = app.manifest.get("roles").unwrap_or_default();
    let mut offered: Roles = other.manifest.get("roles").unwrap_or_default();
    let wanted = wanted.unwrap_or_else(|| offered.keys().filter(|name| !roles.contains_key(*name)).cloned().collect());
    ensure!(!wanted.is_empty(), "it has no role that the app lacks");
    let result_role = other.manifest.get::<String>("result_role").filter(|name| wanted.contains(name));
    if let (None, Some(name)) = (app.manifest.get::<String>("result_role"), result_role) {
        app.manifest.set("result_role", &name)?;
    }
    app.lint.include(other.lint, &wanted);
    for name in wanted {
        ensure!(!roles.contains_key(&name), "the role `{name}` is declared twice");
        let mut settings = offered.remove(&name).with_context(|| format!("it has no role `{name}`"))?;
        if settings.get("external") != Some(&Value::Bool(true)) {
            settings.entry("command").or_insert_with(|| command.clone().into());
        }
        roles.insert(name, settings);
    }
    app.manifest.set("roles", &roles)?;

    if let Some(mut limits) = other.manifest.get::<Map<String, Value>>("limits") {
        limits.extend(app.manifest.get::<Map<String, Value>>("limits").unwrap_or_default());
        app.manifest.set("limits", &limits)?;
    }

    let mut environment: Map<String, Value> = other.manifest.get("environment").unwrap_or_default();
    environment.extend(app.manifest.get::<Map<String, Value>>("environment").unwrap_or_default());
    app.manifest.set("environment", &environment)
}
