//! Builds the command that runs a worker's program, and explains why it has failed to start.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::errno::Errno;

use crate::messages::{Program, SpawnError};
use crate::script;
use rekindle_os::lookup::SearchPath;

/// Explains why a program that was found cannot be started.
pub(crate) fn spawn_error(path: &Path, error: &io::Error) -> SpawnError {
    let is_permanent =
        matches!(error.raw_os_error().map(Errno::from_raw), Some(Errno::ENOENT | Errno::EACCES | Errno::ENOEXEC));
    let why = match error.raw_os_error().map(Errno::from_raw) {
        // The program was found, so the missing file is the interpreter in its first line.
        Some(Errno::ENOENT) => script::missing_interpreter(path),
        Some(Errno::ENOEXEC) => script::defect(path).unwrap_or(script::NOT_A_PROGRAM).to_owned(),
        _ => error.to_string(),
    };
    SpawnError { message: format!("`{}` does not start: {why}", path.display()), is_permanent }
}

/// Resolves a program's file, and builds the command that runs it.
pub(crate) fn command(program: &Program, files: Vec<OwnedFd>) -> Result<(PathBuf, Command), SpawnError> {
    let Ok([input, output, error]) = <[OwnedFd; 3]>::try_from(files) else {
        return Err(SpawnError::transient("the start request did not include its pipes"));
    };
    let folder = Path::new(&program.folder);
    // The `.` makes the lookup need search permission on the directory itself.
    let found = folder.join(".").metadata();
    if found.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied) {
        let message =
            format!("permission denied: the agent's user cannot enter its working directory `{}`", program.folder);
        return Err(SpawnError::permanent(message));
    }
    if program.folder.is_empty() || found.is_err() {
        let message = format!("its working directory `{}` is not a directory on this host", program.folder);
        return Err(SpawnError::permanent(message));
    }
    let (name, arguments) = program.command.split_first().ok_or_else(|| SpawnError::permanent("it has no command"))?;
    let path = program.environment.get("PATH").map(Into::into).or_else(|| std::env::var_os("PATH"));
    let found = SearchPath::new(folder, path.as_deref())
        .find(name)
        .map_err(|error| SpawnError::permanent(error.to_string()))?;
    let mut command = Command::new(&found);
    let own: &BTreeMap<String, String> = &program.environment;
    command.args(arguments).current_dir(folder);
    command.envs(own).envs(&program.marks);
    command.stdin(Stdio::from(input)).stdout(Stdio::from(output)).stderr(Stdio::from(error));
    Ok((found, command))
}
