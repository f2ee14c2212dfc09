//! Builds an app's manifest, which describes the app to a cluster.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value, json};

use super::{App, OnOrphan, sources};
use crate::error::Error;

type Keys = Map<String, Value>;

/// An app without its code. It is the same wherever the executable is installed.
pub(crate) struct Revision {
    pub(crate) manifest: String,
    pub(crate) sources: BTreeMap<String, String>,
}

impl App {
    /// The manifest with which the CLI uploads this executable.
    pub(crate) fn manifest(&self) -> Result<Value, Error> {
        let mut keys = self.describe(|part, protocol, _| Ok(part.locate(protocol)?.to_string_lossy().into_owned()))?;
        let program = Path::new(".").join(self.executable()?.file_name().unwrap_or_default());
        keys.insert("command".to_owned(), json!([program.to_string_lossy(), "worker"]));
        keys.insert("environment".to_owned(), self.environment.clone().into());
        Ok(keys.into())
    }

    /// What a process registers that serves these roles. No roles stand for all.
    pub(crate) fn revision(&self, roles: &[String]) -> Result<Revision, Error> {
        let parts = || self.workflows.iter().chain([self]);
        if let Some(role) = roles.iter().find(|role| !parts().any(|part| part.roles.contains_key(*role))) {
            let mut known: Vec<_> = parts().flat_map(|part| part.roles.keys().cloned()).collect();
            known.sort();
            return Err(
                self.invalid(format!("it has no code for the role `{role}`; its roles are {}", known.join(", ")))
            );
        }
        let mut all = BTreeMap::new();
        let keys = self.describe(|part, protocol, keys| {
            let files = match &part.sources[..] {
                [] => sources::read(&part.locate(protocol)?).map_err(|error| part.invalid(error))?,
                files => files.to_vec(),
            };
            for (path, text) in &files {
                if all.insert(path.clone(), text.clone()).is_some_and(|other| other != *text) {
                    return Err(self.invalid(format!("two different protocols are called {path}\nhint: rename one")));
                }
            }
            let (path, text) = &files[0];
            let has_other_services = sources::roles(text).iter().any(|role| !part.role_settings.contains_key(role));
            if has_other_services && part.roles.keys().all(|role| roles.contains(role)) {
                // Services must agree on the role that returns the result, so it is the protocol's first.
                keys.remove("result_role");
            }
            Ok(path.clone())
        })?;
        Ok(Revision { manifest: Value::from(keys).to_string(), sources: all })
    }

    /// Only an agent can set the variables of a process.
    pub(crate) fn check_environment(&self) -> Result<(), Error> {
        let Some(name) = self.environment.keys().find(|name| std::env::var_os(name).is_none()) else { return Ok(()) };
        Err(self.invalid(format!(
            "`environment` applies only to the workers of an agent\nhint: set {name} in this process"
        )))
    }

    /// `resolve` returns the manifest's path for the protocol of the app or of a workflow.
    fn describe(
        &self,
        mut resolve: impl FnMut(&App, &Path, &mut Keys) -> Result<String, Error>,
    ) -> Result<Keys, Error> {
        self.check()?;
        let mut keys_of = |part: &App| {
            let mut keys = part.settings.clone();
            if part.role_settings.is_empty() && part.protocol.is_none() && !part.workflows.is_empty() {
                return Ok(keys);
            }
            if part.roles.is_empty() {
                return Err(part.invalid("it has no role\nhint: declare one with `App::role` or `App::workflow`"));
            }
            keys.insert("roles".to_owned(), part.role_settings.clone().into());
            if let Some(protocol) = &part.protocol {
                let path = resolve(part, protocol, &mut keys)?;
                keys.insert("protocol".to_owned(), path.into());
            }
            Ok(keys)
        };
        let mut keys = keys_of(self)?;
        // The workflows inherit these.
        keys.entry("on_orphan").or_insert_with(|| json!(OnOrphan::default()));
        keys.entry("commit").or_insert_with(|| json!("pipelined"));
        for workflow in &self.workflows {
            keys.entry("workflows").or_insert(Value::Null)[&workflow.name] = keys_of(workflow)?.into();
        }
        keys.insert("name".to_owned(), json!(self.name));
        keys.insert("schedules".to_owned(), json!(self.schedules));
        Ok(keys)
    }

    fn locate(&self, protocol: &Path) -> Result<PathBuf, Error> {
        let executable = self.executable()?;
        // Cargo names the package when it runs a program, whose target directory may be anywhere.
        let package = std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from);
        let mut directories = executable.ancestors().skip(1).chain(package.as_deref());
        directories.find_map(|directory| directory.join(protocol).canonicalize().ok()).ok_or_else(|| {
            let hint = r#"pass `concat!(env!("CARGO_MANIFEST_DIR"), "/NAME.scr")`"#;
            self.invalid(format!(
                "{} is not beside or above {}\nhint: {hint}",
                protocol.display(),
                executable.display()
            ))
        })
    }

    fn executable(&self) -> Result<PathBuf, Error> {
        std::env::current_exe().map_err(|error| self.invalid(format!("cannot find its executable: {error}")))
    }
}
