//! From an app file to a revision.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rekindle_proto::client::{Client, ClientError};
use rekindle_proto::v1;
use rekindle_protocol::program::load;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};

use super::bundle;
use super::python::Python;
use crate::protocols;

const LEVEL_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Whether a file is an app rather than a deployment file.
pub fn is_app_file(file: &Path) -> bool {
    rekindle_files::has_extension(file, "py")
}

/// An app whose protocol is valid.
pub struct AppFile {
    /// An absolute path.
    pub directory: PathBuf,
    file_name: PathBuf,
    /// Raw values, so that the inputs of schedules keep their numbers.
    manifest: BTreeMap<String, Box<RawValue>>,
    /// The protocol's sources, by their path from `directory`.
    sources: BTreeMap<String, String>,
}

impl AppFile {
    /// Imports the file in a Python process, and compiles its protocol.
    pub async fn read(file: &Path) -> Result<Self> {
        let name = file.display();
        ensure!(
            is_app_file(file),
            "{name} is not an app file: its name must end in .py\nhint: `rekindle session start` takes a deployment file"
        );
        ensure!(file.is_file(), "the app file {name} does not exist");
        let path = std::path::absolute(file)?;
        let directory = path.parent().unwrap_or(&path).canonicalize()?;
        let file_name = PathBuf::from(path.file_name().unwrap_or_default());

        let (python, out) = (Python::for_file(&path)?, tempfile::NamedTempFile::new()?);
        let path = directory.join(&file_name);
        let arguments = [OsStr::new("describe"), path.as_os_str(), OsStr::new("--out"), out.path().as_os_str()];
        let mut command = python.command(&arguments)?;
        command.current_dir(&directory);
        python.output(command).await.with_context(|| format!("cannot load {name}"))?;
        let manifest = serde_json::from_slice(&std::fs::read(out.path())?).with_context(|| {
            format!("{name} exited while it was imported\nhint: put scripts under `if __name__ == \"__main__\":`")
        })?;

        let mut app = AppFile { directory, file_name, manifest, sources: BTreeMap::new() };
        app.sources = app.read_protocol()?;
        Ok(app)
    }

    fn read_protocol(&self) -> Result<BTreeMap<String, String>> {
        let main: String = self.get("protocol").context("the manifest names no protocol")?;
        let read = |path: &str| protocols::module(&self.directory.join(path).to_string_lossy());
        read(&main).with_context(|| format!("cannot read the protocol {main}"))?;
        let program = load(&main, &[], &mut |path| read(path).ok()).map_err(protocols::invalid)?;
        program
            .compile_network(self.get::<String>("global_protocol").as_deref(), &self.sizes())
            .map_err(protocols::invalid)?;
        Ok(program.sources().iter().map(|source| (source.path.clone(), source.text.clone())).collect())
    }

    /// The `count` of each family that has one.
    fn sizes(&self) -> BTreeMap<String, u16> {
        let roles: BTreeMap<String, serde_json::Value> = self.get("roles").unwrap_or_default();
        roles
            .into_iter()
            .filter_map(|(name, role)| Some((name, role.get("count")?.as_u64()?.try_into().ok()?)))
            .collect()
    }

    fn get<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        serde_json::from_str(self.manifest.get(key)?.get()).ok()
    }

    /// Overrides a key of the manifest.
    pub fn set(&mut self, key: &str, value: &impl Serialize) -> Result<()> {
        self.manifest.insert(key.to_owned(), to_raw_value(value)?);
        Ok(())
    }

    /// Adds environment variables for the workers. They override the app's own.
    pub fn add_environment(&mut self, variables: &[(String, String)]) -> Result<()> {
        let mut environment: BTreeMap<String, String> = self.get("environment").unwrap_or_default();
        environment.extend(variables.iter().cloned());
        self.set("environment", &environment)
    }

    pub fn protocol_files(&self) -> Vec<PathBuf> {
        self.sources.keys().map(|path| self.directory.join(path)).collect()
    }

    /// A revision whose workers run in the app's own directory.
    pub fn in_place(&self) -> Result<v1::DeployRequest> {
        let directory = self.directory.to_str().context("the path of the app's directory is not UTF-8")?;
        Ok(v1::DeployRequest { directory: directory.to_owned(), ..self.without_code()? })
    }

    /// A revision with its own copy of the code.
    pub fn bundled(&self) -> Result<v1::DeployRequest> {
        let files = bundle::files(&self.directory)?;
        ensure!(
            files.iter().any(|file| file.path == self.file_name),
            "{} is excluded from its own code bundle\nhint: add the line `!{0}` to .rekindleignore",
            self.file_name.display()
        );
        Ok(v1::DeployRequest { bundle: bundle::pack(&self.directory, &files)?.into(), ..self.without_code()? })
    }

    fn without_code(&self) -> Result<v1::DeployRequest> {
        let sources = self.sources.clone().into_iter().collect();
        Ok(v1::DeployRequest { manifest: serde_json::to_string(&self.manifest)?, sources, ..Default::default() })
    }
}

/// Deploys a revision. A new cluster takes a moment to reach the feature level of apps; `level_timeout` bounds the wait for it.
pub async fn deploy(client: &Client, request: v1::DeployRequest, level_timeout: Duration) -> Result<v1::DeployReply> {
    let started = Instant::now();
    loop {
        match client.deploy(request.clone()).await {
            Err(ClientError::Refused { reason, .. }) if reason == "LEVEL" && started.elapsed() < level_timeout => {
                tokio::time::sleep(LEVEL_RETRY_INTERVAL).await;
            }
            reply => return Ok(reply?),
        }
    }
}
