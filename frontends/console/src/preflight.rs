//! Checks a deployment file before it runs: whether its history stays bounded, and whether its workers can start.
//!
//! A file that exists and cannot work is an error. A missing file is a warning, because the agents' hosts may have it.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Result, bail};
use rekindle_files::{Links, has_extension};
use rekindle_keeper::script;
use rekindle_launch::json_lines::Spec;
use rekindle_os::lookup::SearchPath;
use rekindle_protocol::image::Image;
use rekindle_protocol::network::folded;
use rekindle_protocol::recovery::endless::{GcBlockReason, gc_blockers};
use rekindle_protocol::recovery::policy::Mode;
use serde::Serialize;
use serde_json::Value;

use crate::apps::app_file::AppFile;
use crate::deployment::DeploymentFile;
use crate::terminal::output::{Output, Tone};

/// An argument with one of these extensions, directly after the program, is the script that the program runs.
const SCRIPT_EXTENSIONS: [&str; 7] = ["py", "js", "mjs", "ts", "rb", "pl", "sh"];
const CHECKPOINT_HINT: &str = "Let roles save their state at borders, with `mode = \"checkpoint\"`, or give those that have none \
                          there `fresh_at_borders = true`";
const BORDER_HINT: &str = "Move the loop out of the `par` and end it the same way in all branches, or give roles that keep no \
                 state between rounds `mode = \"stateless\"`";

/// A warning about a deployment file, shown before it runs.
#[derive(Clone, Debug, Serialize)]
pub struct Warning {
    /// The roles that it concerns.
    pub roles: Vec<String>,
    pub message: String,
    /// What to do about it.
    pub hint: String,
}

impl Warning {
    /// Formats the warning for standard error.
    pub fn text(&self, output: &Output) -> String {
        format!("{} {}\nhint: {}", output.paint_error(Tone::Change, "warning:"), self.message, self.hint)
    }
}

/// Warns of the roles of a deployment file that hold the stable line at the start. A protocol without an image is not analysed.
pub fn history(app: &AppFile, path: &Path, sizes: &BTreeMap<String, u16>) -> Result<Vec<Warning>> {
    let file = DeploymentFile::read(path)?;
    let Ok(image) = file.program(app.directory(), sizes)?.compile(file.name.as_deref()) else { return Ok(Vec::new()) };
    Ok(unbounded_history(&image, &file.policy(&image)?))
}

/// The same for a protocol. `policy` gives the mode of each role, and whether it is fresh at borders.
pub fn unbounded_history(image: &Image, policy: &[(Mode, bool)]) -> Vec<Warning> {
    let blockers = gc_blockers(image, policy);
    let warning = |hold: GcBlockReason| {
        let own = blockers.iter().filter(|blocker| blocker.hold == hold);
        let roles: Vec<String> = own.map(|blocker| image.role_name(blocker.role).to_owned()).collect();
        let (can, cure) = match hold {
            GcBlockReason::StartsOver => ("can only start over", CHECKPOINT_HINT),
            GcBlockReason::RunsAgain => {
                ("can only run again from the start, unless checkpoints are saved", CHECKPOINT_HINT)
            }
            GcBlockReason::NoBorder => (
                "can loop inside a `par`, or without learning where a round ends, and so pass no border at which \
                 the other roles checkpoint",
                BORDER_HINT,
            ),
        };
        let message = format!("everything since the start of this session is kept, because {} {can}", named(&roles));
        let hint = format!("the protocol has a loop, so a long session reaches a limit and pauses. {cure}");
        (!roles.is_empty()).then_some(Warning { roles, message, hint })
    };
    GcBlockReason::ALL.into_iter().filter_map(warning).collect()
}

fn named(roles: &[String]) -> String {
    let names = folded(roles).replace(", ", "`, `");
    format!("{} `{names}`", if roles.len() == 1 { "role" } else { "roles" })
}

/// Fails if a role's program cannot start on any host, and warns of the files that this machine lacks.
pub fn programs(app: &AppFile) -> Result<Vec<Warning>> {
    let roles = app.roles();
    let mut warnings = Vec::new();
    for (name, spec) in app.json_lines_workers() {
        let files = missing_files(app.directory(), &spec, &roles[&name]["secrets"]);
        warnings.extend(missing_program(app, &name, &spec)?.into_iter().chain(files).map(|problem| Warning {
            roles: vec![name.clone()],
            message: format!("role `{name}` cannot start on this machine: {problem}"),
            hint: "the agents' hosts need it; paths are relative to the deployment file".to_owned(),
        }));
    }
    Ok(warnings)
}

fn missing_program(app: &AppFile, name: &str, spec: &Spec) -> Result<Option<String>> {
    let Some(program) = spec.command.first() else { return Ok(None) };
    let shared: BTreeMap<String, String> = app.get("environment").unwrap_or_default();
    let path = spec.environment.get("PATH").or(shared.get("PATH")).map(Into::into).or_else(|| std::env::var_os("PATH"));
    let places = SearchPath::new(app.directory(), path.as_deref());
    match places.find(program) {
        Ok(file) => {
            if let Some(defect) = script::defect(&file) {
                bail!("role `{name}` cannot start `{program}`: {defect}");
            }
            let missing = script::interpreter(&file).filter(|interpreter| places.find(interpreter).is_err());
            Ok(missing.map(|interpreter| format!("`{interpreter}`, the interpreter of `{program}`, is not found")))
        }
        Err(error) => {
            let file = app.directory().join(program).metadata();
            if file.is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 == 0) {
                bail!("role `{name}` cannot start: `{program}` is not executable\nhint: run `chmod +x {program}`");
            }
            Ok(Some(error.to_string()))
        }
    }
}

fn missing_files(directory: &Path, spec: &Spec, secrets: &Value) -> Vec<String> {
    let is_script =
        |word: &&String| SCRIPT_EXTENSIONS.iter().any(|extension| has_extension(Path::new(word), extension));
    let script = spec.command.get(1).filter(is_script).filter(|word| !word.starts_with('-'));
    let sources = secrets.as_object().into_iter().flat_map(|secrets| secrets.values());
    let secrets = sources.filter_map(|source| Some(("secret file", source["file"].as_str()?)));
    let problem = |(kind, file): (&str, &str)| {
        let error = rekindle_files::open(&directory.join(file), Links::Followed).err()?;
        Some(format!("its {kind} `{file}` cannot be read: {error}"))
    };
    script.map(|file| ("script", file.as_str())).into_iter().chain(secrets).filter_map(problem).collect()
}
