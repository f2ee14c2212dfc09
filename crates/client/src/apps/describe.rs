//! Asks an app, in whichever language, for its manifest.

mod executable;
mod include;
mod node;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, Value};
use tokio::process::Command;

use super::python::Python;
use crate::deployment::as_app;
use crate::job_directory;

/// How an app file is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Language {
    Python,
    /// TypeScript or JavaScript.
    Node,
    Executable,
}

impl Language {
    /// `None` for a file that is not an app, such as a deployment file.
    pub fn of(file: &Path) -> Option<Self> {
        let has_any = |extensions: &[&str]| extensions.iter().any(|it| rekindle_files::has_extension(file, it));
        if has_any(&["py"]) {
            Some(Language::Python)
        } else if has_any(&["ts", "mts", "cts", "js", "mjs", "cjs"]) {
            Some(Language::Node)
        } else {
            (!has_any(&["toml"]) && executable::is_program(file)).then_some(Language::Executable)
        }
    }
}

/// Raw values, so that the inputs of schedules keep their numbers.
#[derive(Clone, Serialize, serde::Deserialize)]
pub(super) struct Manifest(BTreeMap<String, Box<RawValue>>);

impl Manifest {
    pub(super) fn get<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        serde_json::from_str(self.0.get(key)?.get()).ok()
    }

    pub(super) fn set(&mut self, key: &str, value: &impl Serialize) -> Result<()> {
        self.0.insert(key.to_owned(), to_raw_value(value)?);
        Ok(())
    }

    /// Removes a key that only the CLI reads.
    pub(super) fn take<T: DeserializeOwned + Default>(&mut self, key: &str) -> Result<T> {
        let value = self.0.remove(key).map(|value| serde_json::from_str(value.get())).transpose();
        Ok(value.with_context(|| format!("the manifest's `{key}` is not valid"))?.unwrap_or_default())
    }

    /// Changes the program of the app's command and of each role's.
    pub(super) fn replace_program(&mut self, old: &Path, new: &str) -> Result<()> {
        let replace = |command: &mut Value| {
            if let Some(program) = command.get_mut(0).filter(|program| program.as_str() == old.to_str()) {
                *program = new.into();
            }
        };
        let mut command = self.get("command").unwrap_or_default();
        replace(&mut command);
        self.set("command", &command)?;
        let Some(mut roles) = self.get::<Map<String, Value>>("roles") else { return Ok(()) };
        roles.values_mut().filter_map(|role| role.get_mut("command")).for_each(replace);
        self.set("roles", &roles)
    }
}

/// An app with the roles that it includes.
pub(super) struct Description {
    /// An absolute path.
    pub(super) directory: PathBuf,
    pub(super) manifest: Manifest,
    /// The app's source file and those that it includes, from `directory`.
    pub(super) entries: Vec<PathBuf>,
    /// What the workers need whatever the ignore files say, such as compiled code: by path in the bundle, the path here.
    pub(super) files: BTreeMap<PathBuf, PathBuf>,
    /// The apps that are executables, as the commands name them.
    pub(super) executables: Vec<PathBuf>,
    /// Whether the files in `directory` travel with the app.
    pub(super) has_sources: bool,
}

pub(super) async fn describe(file: &Path) -> Result<Description> {
    let mut app = describe_alone(file).await?;
    include::resolve(&mut app).await?;
    Ok(app)
}

async fn describe_alone(file: &Path) -> Result<Description> {
    let name = file.display();
    ensure!(file.is_file(), "the app file {name} does not exist");
    let Some(language) = Language::of(file) else {
        if rekindle_files::has_extension(file, "toml") {
            return describe_deployment(file);
        }
        bail!("{name} is not an app file: it must be executable, or its name must end in .py, .ts, .js or .toml");
    };
    // An executable sees its own path without links, and its manifest is relative to that.
    let path = if language == Language::Executable { file.canonicalize()? } else { std::path::absolute(file)? };
    let directory = path.parent().unwrap_or(&path).canonicalize()?;
    let file_name = PathBuf::from(path.file_name().unwrap_or_default());
    let (path, out) = (directory.join(&file_name), tempfile::NamedTempFile::new()?);
    let (written, hint) = match language {
        Language::Python => {
            (describe_python(&path, out.path()).await, "put scripts under `if __name__ == \"__main__\":`")
        }
        Language::Node => (node::describe(&path, out.path()).await, "put scripts into a file of their own"),
        Language::Executable => {
            (executable::describe(&path, out.path()).await, "an executable app must handle `describe --out PATH`")
        }
    };
    written.with_context(|| format!("cannot load {name}"))?;
    let manifest = serde_json::from_slice(&std::fs::read(out.path())?);
    let manifest = manifest.ok().with_context(|| format!("{name} exited while it was imported\nhint: {hint}"))?;
    let mut manifest = Manifest(manifest);
    let files = manifest.take("files")?;
    let mut app =
        Description { directory, manifest, entries: Vec::new(), files, executables: Vec::new(), has_sources: true };
    match language {
        Language::Executable => executable::locate(&mut app)?,
        Language::Python | Language::Node => app.entries.push(file_name),
    }
    Ok(app)
}

fn describe_deployment(file: &Path) -> Result<Description> {
    let manifest = Manifest(serde_json::from_str(&as_app::manifest(file)?.to_string())?);
    let directory = job_directory::of(file)?;
    Ok(Description {
        directory,
        manifest,
        entries: Vec::new(),
        files: BTreeMap::new(),
        executables: Vec::new(),
        has_sources: true,
    })
}

async fn describe_python(file: &Path, out: &Path) -> Result<()> {
    let python = Python::for_file(file)?;
    let mut command =
        python.command(&[OsStr::new("describe"), file.as_os_str(), OsStr::new("--out"), out.as_os_str()])?;
    command.current_dir(file.parent().unwrap_or(file));
    // A variable, unlike a flag, does no harm to an earlier release of the package.
    command.env("REKINDLE_DESCRIBE_SCHEMAS", "1");
    python.output(command).await.map(drop)
}

/// Runs a command in the directory of `file`. If it fails, the error is its standard error.
async fn run_in_directory_of(file: &Path, command: &mut Command, hint: &str) -> Result<()> {
    let program = Path::new(command.as_std().get_program()).display().to_string();
    let output = command.current_dir(file.parent().unwrap_or(file)).stdin(Stdio::null()).kill_on_drop(true).output();
    let output = output.await.with_context(|| format!("cannot run {program}\nhint: {hint}"))?;
    match String::from_utf8_lossy(&output.stderr).trim().trim_start_matches("error: ") {
        _ if output.status.success() => Ok(()),
        "" => bail!("{program} failed ({})", output.status),
        message => bail!("{message}"),
    }
}
