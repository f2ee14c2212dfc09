//! Finds a project's Python interpreter, and runs `python -m rekindle` with it. Missing dependencies are installed into a cache.

use std::ffi::OsStr;
use std::path::{Path, PathBuf, absolute};
use std::process::Stdio;

use anyhow::{Context, Result, anyhow, bail};
use rekindle_launch::cache::Cache;
use rekindle_launch::python::{Dependencies, Interpreter, Project, Variables};
use tokio::process::Command;

use super::bundle;
use super::target::Target;
use crate::terminal::output::{shell_word, shown};
use crate::terminal::stderr_log::say;

const INTERPRETER_HINT: &str = "activate a virtual environment, or set REKINDLE_PYTHON to the interpreter";

/// The interpreter for the files of one project.
pub struct Python {
    interpreter: Interpreter,
    project: Project,
    /// Added to the environment of its commands.
    variables: Variables,
    cache: Cache,
}

impl Python {
    /// For a file that is not an app, such as a protocol.
    pub fn for_file(file: &Path) -> Result<Self> {
        let directory = absolute(file)?.parent().context("it is not a file")?.to_owned();
        Python::find(&directory, Project::find(&directory, None))
    }

    pub fn for_target(target: &Target) -> Result<Self> {
        Python::find(target.directory(), target.project.clone())
    }

    /// `$REKINDLE_PYTHON`, else the active virtual environment, else `.venv` in the directory or its project, else `python3`.
    fn find(directory: &Path, project: Project) -> Result<Self> {
        let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let environments = variable("VIRTUAL_ENV")
            .into_iter()
            .chain([directory, &project.directory, &project.root].map(|it| it.join(".venv")));
        let found = || environments.map(|directory| directory.join("bin/python")).find(|python| python.exists());
        let program = variable("REKINDLE_PYTHON").or_else(found).unwrap_or_else(|| "python3".into());
        // Links stay unresolved: a virtual environment's interpreter is a link to the system's.
        let program = if program.components().count() > 1 { absolute(program)? } else { program };
        let cache = Cache::of_user();
        let interpreter = Interpreter::probe(&program, &Variables::new(), &cache);
        let interpreter = interpreter.map_err(|error| anyhow!("{error}\nhint: {INTERPRETER_HINT}"))?;
        let interpreter = interpreter.in_project(&project, &cache)?;
        Ok(Python { interpreter, project, variables: Variables::new(), cache })
    }

    #[must_use]
    pub fn with_variables(self, variables: &Variables) -> Self {
        Python { variables: variables.clone(), ..self }
    }

    /// Whether `describe` takes `--schemas`.
    pub(super) fn describes_schemas(&self) -> bool {
        self.interpreter.describes_schemas()
    }

    /// `python -m rekindle ARGUMENTS`, which calls this executable to read protocols.
    pub fn command(&self, arguments: &[&OsStr]) -> Result<Command> {
        let executable = rekindle_launch::program::path().context("cannot find this executable")?;
        let mut command = Command::new(self.interpreter.program());
        // Write no bytecode cache: Python would miss an edit that keeps the file's size and happens within the same second.
        command
            .args(["-m", "rekindle"])
            .args(arguments)
            .envs(&self.variables)
            .envs(self.interpreter.variables(&self.variables))
            .env("REKINDLE", executable)
            .env("PYTHONDONTWRITEBYTECODE", "1");
        command.kill_on_drop(true);
        Ok(command)
    }

    /// Runs a command and returns its standard output. If it fails, the error is its standard error.
    ///
    /// If a module is missing and the directory declares dependencies, it runs again in a cached environment that has them.
    pub async fn output(&self, mut command: Command) -> Result<Vec<u8>> {
        let installed = match run(&mut command).await {
            Err(error) if lacks_module(&error) => self.install(&error)?,
            outcome => return outcome,
        };
        let (first, mut second) = (command.as_std(), Command::new(installed.program()));
        second.args(first.get_args()).envs(first.get_envs().filter_map(|(name, value)| Some((name, value?))));
        second
            .envs(installed.variables(&self.variables))
            .current_dir(first.get_current_dir().unwrap_or(Path::new(".")));
        run(second.kill_on_drop(true)).await
    }

    /// Switches to the cached dependency environment in advance, if importing the file needs it. For commands that, unlike those of
    /// [`Python::output`], cannot be run twice.
    pub async fn able_to_import(self, target: &Target) -> Result<Self> {
        if Dependencies::read(&self.project, &Variables::new())?.is_none() {
            return Ok(self);
        }
        match run(self.command(&[OsStr::new("describe"), target.file.as_os_str()])?.args(target.flags())).await {
            Err(error) if lacks_module(&error) => Ok(Python { interpreter: self.install(&error)?, ..self }),
            _ => Ok(self),
        }
    }

    /// Installs the project's dependencies into a cached environment. `error` is the import error that made this necessary.
    fn install(&self, error: &anyhow::Error) -> Result<Interpreter> {
        let none = Variables::new();
        let Some(dependencies) = Dependencies::read(&self.project, &none)? else {
            let python = shell_word(self.interpreter.program());
            bail!("{error}\nhint: list the package in pyproject.toml or requirements.txt, or install it for {python}");
        };
        dependencies.check_lock()?;
        let app = blake3::hash(self.project.directory.as_os_str().as_encoded_bytes()).to_hex();
        let name = (&app[..16], &*bundle::fingerprint(&self.project.root, &dependencies)?);
        Ok(self.interpreter.with(&dependencies, name, &none, &self.cache, &mut |line| say(&shown(line)))?)
    }
}

fn lacks_module(error: &anyhow::Error) -> bool {
    error.to_string().contains("ModuleNotFoundError")
}

async fn run(command: &mut Command) -> Result<Vec<u8>> {
    let python = shell_word(command.as_std().get_program().as_ref());
    let output = command.stdin(Stdio::null()).output().await;
    let output = output.with_context(|| format!("cannot run {python}\nhint: {INTERPRETER_HINT}"))?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    match String::from_utf8_lossy(&output.stderr).trim().trim_start_matches("error: ") {
        "" => bail!("{python} failed ({})", output.status),
        message => bail!("{message}"),
    }
}
