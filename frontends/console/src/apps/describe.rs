//! Obtains an app's manifest by running the app file, in any supported language.

mod executable;
mod include;
pub mod node;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, bail};
use rekindle_launch::python::{Project, Variables};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, Value};
use tokio::process::Command;

use super::lint::Report;
use super::python::Python;
use super::target::{NODE_EXTENSIONS, Target, split_variable};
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
        if has_any(&["py"]) || split_variable(file).is_some() {
            Some(Language::Python)
        } else if has_any(&NODE_EXTENSIONS) {
            Some(Language::Node)
        } else {
            (!has_any(&["toml"]) && executable::is_program(file)).then_some(Language::Executable)
        }
    }
}

/// The values stay raw JSON, so that numbers in schedule inputs are not rounded.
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

    /// The name and source of each secret of the app's roles and workflows.
    pub(super) fn secrets(&self) -> Vec<(String, Value)> {
        let workflows: BTreeMap<String, Manifest> = self.get("workflows").unwrap_or_default();
        let manifests = std::iter::once(self).chain(workflows.values());
        let roles = manifests.filter_map(|manifest| manifest.get::<Map<String, Value>>("roles")).flatten();
        roles.filter_map(|(_, role)| role.get("secrets")?.as_object().cloned()).flatten().collect()
    }

    /// Changes the program of the app's command and of each role's.
    pub(super) fn replace_program(&mut self, old: &Path, new: &str) -> Result<()> {
        self.change_commands(|command| {
            if let Some(program) = command.get_mut(0).filter(|program| program.as_str() == old.to_str()) {
                *program = new.into();
            }
        })
    }

    fn change_commands(&mut self, replace: impl Fn(&mut Value)) -> Result<()> {
        let mut command = self.get("command").unwrap_or_default();
        replace(&mut command);
        self.set("command", &command)?;
        let Some(mut roles) = self.get::<Map<String, Value>>("roles") else { return Ok(()) };
        roles.values_mut().filter_map(|role| role.get_mut("command")).for_each(replace);
        self.set("roles", &roles)
    }
}

/// An app with the roles that it includes.
pub struct Description {
    /// The directory of the app file. The manifest's paths are relative to it.
    pub(super) directory: PathBuf,
    /// The workers' working directory: `directory`, or one of its ancestors in the project.
    pub(super) working_directory: PathBuf,
    pub project: Project,
    pub(super) manifest: Manifest,
    /// The app's source file and the files that it includes, relative to `directory`.
    pub(super) entries: Vec<PathBuf>,
    /// Files that are bundled despite the ignore rules, such as compiled code. Maps a path relative to `directory` to the local file.
    pub(super) files: BTreeMap<PathBuf, PathBuf>,
    /// The paths of executable apps, as they appear in the commands.
    pub(super) executables: Vec<PathBuf>,
    /// Whether the files in `directory` are bundled with the app.
    pub(super) has_sources: bool,
    /// Empty unless the findings were requested.
    pub lint: Report,
}

impl Description {
    fn new(directory: PathBuf, manifest: Manifest) -> Self {
        let (working_directory, project) = (directory.clone(), Project::at(&directory));
        let (entries, files, executables, lint) = Default::default();
        Description {
            directory,
            working_directory,
            project,
            manifest,
            entries,
            files,
            executables,
            has_sources: true,
            lint,
        }
    }
}

/// `variables` are added to the environment in which the app is loaded.
pub(super) async fn describe(file: &Path, variables: &Variables) -> Result<Description> {
    let mut app = describe_alone(file, variables).await?;
    include::resolve(&mut app, variables).await?;
    if app.working_directory != app.directory {
        let prefix = app.directory.strip_prefix(&app.working_directory)?;
        app.manifest.change_commands(|command| {
            for word in command.as_array_mut().into_iter().flatten() {
                *word = relocated(word.as_str().unwrap_or_default(), &app.directory, prefix).into();
            }
        })?;
    }
    Ok(app)
}

/// Prepends `prefix` to a command argument that names a file in `directory`, so that the command can run from an ancestor directory.
fn relocated(word: &str, directory: &Path, prefix: &Path) -> String {
    let is_file = word.contains('.') && Path::new(word).is_relative() && directory.join(word).is_file();
    if is_file { prefix.join(word).to_string_lossy().into_owned() } else { word.to_owned() }
}

async fn describe_alone(file: &Path, variables: &Variables) -> Result<Description> {
    let (name, target) = (file.display(), Target::resolve(file)?);
    let Some(language) = Language::of(file) else {
        // The reader of deployment files has a hint for a protocol.
        if ["toml", "scr"].iter().any(|extension| rekindle_files::has_extension(file, extension)) {
            return describe_deployment(file);
        }
        bail!("{name} is not an app file: it must be executable, or its name must end in .py, .ts, .js or .toml");
    };
    // An executable sees its own path with symlinks resolved, and its manifest is relative to that path.
    let target = if language == Language::Executable { Target::of_file(&file.canonicalize()?)? } else { target };
    let out = rekindle_files::temporary_file()?;
    let (written, hint) = match language {
        Language::Python => {
            (describe_python(&target, out.path(), variables).await, "put scripts under `if __name__ == \"__main__\":`")
        }
        Language::Node => {
            (node::describe(&target, out.path(), variables).await, "put scripts into a file of their own")
        }
        Language::Executable => (
            executable::describe(&target.file, out.path(), variables).await,
            "an executable app must handle `describe --out PATH`",
        ),
    };
    written.with_context(|| format!("cannot load {name}"))?;
    let manifest = serde_json::from_slice(&std::fs::read(out.path())?);
    let manifest = manifest.ok().with_context(|| format!("{name} exited while it was imported\nhint: {hint}"))?;
    let mut app = Description::new(target.directory().to_owned(), Manifest(manifest));
    app.files = app.manifest.take("files")?;
    app.lint = app.manifest.take("lint").unwrap_or_default();
    if language == Language::Executable {
        executable::locate(&mut app)?;
        (app.working_directory, app.project) = (app.directory.clone(), Project::at(&app.directory));
        return Ok(app);
    }
    if !target.flags().is_empty() {
        let command: Vec<String> = app.manifest.get("command").unwrap_or_default();
        app.manifest.set("command", &[command, target.flags()].concat())?;
    }
    app.entries.extend(target.file.file_name().map(PathBuf::from));
    (app.working_directory, app.project) = (target.working_directory().to_owned(), target.project);
    Ok(app)
}

fn describe_deployment(file: &Path) -> Result<Description> {
    let manifest = Manifest(serde_json::from_str(&as_app::manifest(file)?.to_string())?);
    Ok(Description::new(job_directory::of(file)?, manifest))
}

async fn describe_python(target: &Target, out: &Path, variables: &Variables) -> Result<()> {
    let python = Python::for_target(target)?.with_variables(variables);
    let mut command =
        python.command(&[OsStr::new("describe"), target.file.as_os_str(), OsStr::new("--out"), out.as_os_str()])?;
    command.args(target.flags()).current_dir(target.working_directory());
    command.args(python.describes_schemas().then_some("--schemas"));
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
