//! Checks the files that a deployment's workers need, as far as this machine can see them.
//!
//! A file that exists and cannot work is an error. A missing file is a warning, because the agents' hosts may have it.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Result, bail};
use rekindle_files::{Links, has_extension};
use rekindle_keeper::lookup::SearchPath;
use rekindle_keeper::script;
use rekindle_statemachine::spec::{RoleSpec, Secret};

use crate::start::{Prepared, Warning};

/// An argument with one of these extensions, directly after the program, is the script that the program runs.
const SCRIPT_EXTENSIONS: [&str; 7] = ["py", "js", "mjs", "ts", "rb", "pl", "sh"];

/// Fails if a role's program is a script that cannot start on any host.
pub fn check_scripts(prepared: &Prepared) -> Result<()> {
    for (name, role) in local_roles(prepared) {
        let Some(program) = role.command.first() else { continue };
        let found = places(prepared, role).find(program).ok();
        if let Some(defect) = found.and_then(|file| script::defect(&file)) {
            bail!("role `{name}` cannot start `{program}`: {defect}");
        }
    }
    Ok(())
}

/// Runs every check, and returns the warnings.
pub fn check(prepared: &Prepared) -> Result<Vec<Warning>> {
    check_scripts(prepared)?;
    let mut warnings = Vec::new();
    for (name, role) in local_roles(prepared) {
        let missing = missing_program(prepared, name, role)?.into_iter().chain(missing_files(prepared.folder(), role));
        warnings.extend(missing.map(|problem| Warning {
            roles: vec![name.to_owned()],
            message: format!("role `{name}` cannot start on this machine: {problem}"),
            hint: "the session waits for a host that has it; paths are relative to the deployment file".to_owned(),
        }));
    }
    Ok(warnings)
}

fn local_roles(prepared: &Prepared) -> impl Iterator<Item = (&str, &RoleSpec)> {
    prepared.roles().filter(|(_, role)| !role.is_external())
}

fn places(prepared: &Prepared, role: &RoleSpec) -> SearchPath {
    let path = role.environment.get("PATH").map(Into::into).or_else(|| std::env::var_os("PATH"));
    SearchPath::new(prepared.folder(), path.as_deref())
}

fn missing_program(prepared: &Prepared, name: &str, role: &RoleSpec) -> Result<Option<String>> {
    let Some(program) = role.command.first() else { return Ok(None) };
    let places = places(prepared, role);
    match places.find(program) {
        Ok(file) => {
            let missing = script::interpreter(&file).filter(|interpreter| places.find(interpreter).is_err());
            Ok(missing.map(|interpreter| format!("`{interpreter}`, the interpreter of `{program}`, is not found")))
        }
        Err(error) => {
            let file = prepared.folder().join(program).metadata();
            if file.is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 == 0) {
                bail!("role `{name}` cannot start: `{program}` is not executable\nhint: run `chmod +x {program}`");
            }
            Ok(Some(error.to_string()))
        }
    }
}

fn missing_files(directory: &Path, role: &RoleSpec) -> Vec<String> {
    let is_script =
        |word: &&String| SCRIPT_EXTENSIONS.iter().any(|extension| has_extension(Path::new(word), extension));
    let script = role.command.get(1).filter(is_script).filter(|word| !word.starts_with('-'));
    let secrets = role.process.secrets.values().filter_map(|secret| match secret {
        Secret::File(file) => Some(("secret file", file)),
        Secret::Variable(_) => None,
    });
    let versions = role.process.version.iter().map(|file| ("`version` file", file));
    let needed = script.map(|file| ("script", file)).into_iter().chain(secrets).chain(versions);
    let problem = |(kind, file): (&str, &String)| {
        let error = rekindle_files::open(&directory.join(file), Links::Followed).err()?;
        Some(format!("its {kind} `{file}` cannot be read: {error}"))
    };
    needed.filter_map(problem).collect()
}
