//! Carries the variables of `--env` from one deployment of an app to the next.

use std::path::Path;

use anyhow::Result;
pub use rekindle_launch::json_lines::DEADLINE_VARIABLE;
use rekindle_launch::python::Variables;
use rekindle_proto::DEPLOYMENT_FILE_VARIABLE;
use rekindle_rpc::{Client, ClientError};

use super::app_file::{AppFile, is_deployment_file};
use super::lint::Lint;
use crate::terminal::output::shown;
use crate::terminal::stderr_log::say;

/// Lists the variables of a revision that come from `--env`. The others belong to its code, and go with it.
const NAMES_VARIABLE: &str = "REKINDLE_DEPLOY_VARIABLES";
const OWN_PREFIX: &str = "REKINDLE_";

/// Loads an app with the `given` variables, and with those of its last deployment that are not `dropped`.
pub async fn read_for_cluster(
    file: &Path,
    (given, dropped): (&[(String, String)], &[String]),
    lint: Lint,
    client: impl FnOnce() -> Result<Client>,
) -> Result<(AppFile, Client)> {
    let mut app = AppFile::read_with(file, given, lint).await?;
    let (client, manifest) = (client()?, &app.description.manifest);
    let previous = match client.app_environment(&manifest.get::<String>("name").unwrap_or_default()).await {
        Ok(previous) => previous.into_iter().collect(),
        // The app is new, or its deployment will be refused too.
        Err(ClientError::Refused { .. }) => Variables::new(),
        Err(error) => return Err(error.into()),
    };
    let secrets = manifest.secrets();
    let mut kept = from_flags(previous, &manifest.get("environment").unwrap_or_default());
    kept.retain(|variable, _| {
        !dropped.contains(variable)
            && given.iter().all(|(name, _)| name != variable)
            && secrets.iter().all(|(name, source)| name != variable && source["env"] != **variable)
    });
    let all: Variables = kept.clone().into_iter().chain(given.iter().cloned()).collect();
    if !kept.is_empty() {
        say(&format!(
            "note: kept from the last deployment: {}\nhint: `rekindle deploy --unset-env NAME` drops a variable",
            shown(&names(&kept))
        ));
        // The app's settings may depend on them.
        app = AppFile::read_with(file, &Vec::from_iter(all.clone()), lint).await?;
    }
    app.add_environment(&[(NAMES_VARIABLE.to_owned(), names(&all))])?;
    if is_deployment_file(file) {
        app.add_environment(&[(DEPLOYMENT_FILE_VARIABLE.to_owned(), "1".to_owned())])?;
    }
    Ok((app, client))
}

fn names(variables: &Variables) -> String {
    variables.keys().map(String::as_str).collect::<Vec<_>>().join(",")
}

/// The variables of a revision that `--env` has set. If it has no list, these are all that the new code does not declare.
fn from_flags(mut previous: Variables, declared: &Variables) -> Variables {
    match previous.remove(NAMES_VARIABLE) {
        Some(listed) => previous.retain(|name, _| listed.split(',').any(|known| known == name)),
        None => previous.retain(|name, _| !declared.contains_key(name) && !name.starts_with(OWN_PREFIX)),
    }
    previous
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables(pairs: &[(&str, &str)]) -> Variables {
        pairs.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn a_revision_without_a_list_keeps_what_the_new_code_lacks() {
        let previous = variables(&[("CURRENCY", "EUR"), ("MODE", "old"), ("REKINDLE_DEV_ROOT", "/app")]);
        assert_eq!(from_flags(previous, &variables(&[("MODE", "new")])), variables(&[("CURRENCY", "EUR")]));
    }
}
