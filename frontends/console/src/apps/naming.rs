//! Chooses the name of the app to which `session start` deploys a deployment file, if that file names no app.
//!
//! The default name comes from the file, so the user has not chosen it. It must not replace the code of another program, and it must fit a
//! token that is confined to a namespace.

use std::path::Path;

use anyhow::{Result, ensure};
use rekindle_model::ids::SessionId;
use rekindle_proto::DEPLOYMENT_FILE_VARIABLE;
use rekindle_rpc::{Client, ClientError};

use super::app_file::AppFile;
use crate::deployment::DeploymentFile;

/// Prefixes the default name with the session's namespace if the token needs that, and refuses the name of an SDK's app.
pub async fn settle(app: &mut AppFile, file: &Path, session: &str, client: &Client) -> Result<()> {
    let written = DeploymentFile::read(file)?;
    if written.app.is_some() || written.engine.is_some() {
        return Ok(());
    }
    // Files of one name in two directories are different programs, whose workers must not see each other's files.
    let directory = std::path::absolute(file)?.with_file_name("").canonicalize()?;
    app.add_environment(&[(DEPLOYMENT_FILE_VARIABLE.to_owned(), directory.to_string_lossy().into_owned())])?;
    let mut name: String = app.get("name").unwrap_or_default();
    let mut environment = client.app_environment(&name).await;
    if let Err(ClientError::Refused { reason, .. }) = &environment
        && reason == "FORBIDDEN"
        && let Some(namespace) = SessionId(session.to_owned()).namespace()
    {
        name = format!("{namespace}-{name}");
        app.set("name", &name)?;
        environment = client.app_environment(&name).await;
    }
    let is_free = match environment {
        // The app is new, or its deployment will be refused too.
        Err(ClientError::Refused { .. }) => true,
        Err(error) => return Err(error.into()),
        // The app has only attached workers, or the caller may not deploy it.
        Ok(environment) if environment.is_empty() => {
            let apps = client.list_apps().await?;
            apps.iter().filter(|app| app.name == name).flat_map(|app| &app.revisions).all(|it| it.version.is_empty())
        }
        Ok(environment) => environment.iter().any(|(variable, _)| variable == DEPLOYMENT_FILE_VARIABLE),
    };
    ensure!(
        is_free,
        "the session did not start: its file would replace the code of app `{name}`\n\
         hint: rename the file, or run `rekindle deploy` with it if that is intended"
    );
    Ok(())
}
