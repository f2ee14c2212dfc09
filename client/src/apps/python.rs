//! Runs the commands of the `rekindle` Python package.

use std::ffi::OsStr;
use std::path::{Path, PathBuf, absolute};
use std::process::Stdio;

use anyhow::{Context, Result, bail};
use tokio::process::Command;

use crate::terminal::output::shell_word;

const CHOOSE: &str = "activate a virtual environment, or set REKINDLE_PYTHON to the interpreter";

/// The interpreter for the files of one directory.
pub struct Python(PathBuf);

impl Python {
    /// `$REKINDLE_PYTHON`, else the active virtual environment, else `.venv` beside the file, else `python3`.
    pub fn for_file(file: &Path) -> Result<Self> {
        let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let environments = variable("VIRTUAL_ENV").into_iter().chain([file.with_file_name(".venv")]);
        let found = || environments.map(|directory| directory.join("bin/python")).find(|python| python.exists());
        let program = variable("REKINDLE_PYTHON").or_else(found).unwrap_or_else(|| "python3".into());
        // Links stay unresolved: a virtual environment's interpreter is a link to the system's.
        Ok(Python(if program.components().count() > 1 { absolute(program)? } else { program }))
    }

    /// `python -m rekindle ARGUMENTS`, which calls this executable to read protocols.
    pub fn command(&self, arguments: &[&OsStr]) -> Result<Command> {
        let executable = std::env::current_exe().context("cannot find this executable")?;
        let mut command = Command::new(&self.0);
        // Cached bytecode would hide a second save of the same size within one second.
        command
            .args(["-m", "rekindle"])
            .args(arguments)
            .env("REKINDLE", executable)
            .env("PYTHONDONTWRITEBYTECODE", "1");
        command.kill_on_drop(true);
        Ok(command)
    }

    /// Runs a command and returns its standard output. If it fails, the error is its standard error.
    pub async fn output(&self, mut command: Command) -> Result<Vec<u8>> {
        let python = shell_word(&self.0);
        let output = command.stdin(Stdio::null()).output().await;
        let output = output.with_context(|| format!("cannot run {python}\nhint: {CHOOSE}"))?;
        if output.status.success() {
            return Ok(output.stdout);
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        if stderr.contains(": No module named rekindle") {
            bail!(
                "the `rekindle` package is not installed for {python}\n\
                 hint: run `{python} -m pip install ./clients/python` in Rekindle's source directory\n\
                 hint: to use another Python, {CHOOSE}"
            );
        }
        match stderr.trim().trim_start_matches("error: ") {
            "" => bail!("{python} failed ({})", output.status),
            message => bail!("{message}"),
        }
    }
}
