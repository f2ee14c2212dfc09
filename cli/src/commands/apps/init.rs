//! `rekindle init`: a new project from a template.

mod npm;

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use rekindle_console::terminal::output::{Output, shell_word, shown};
use rekindle_statemachine::apps::limits::NAME_BYTES;
use serde_json::json;

use crate::args::starter::Init;
use crate::embedded::{PYTHON_RULES, TEMPLATES, TYPESCRIPT_RULES};

/// The app's name in the templates.
const PLACEHOLDER: &str = "my-app";
const RULES_FILE: &str = "AGENTS.md";

pub(crate) fn run(Init { directory, template }: &Init, output: &Output) -> Result<ExitCode> {
    let (_, files) = TEMPLATES.iter().find(|(name, _)| name == template).context("there is no such template")?;
    let exists = |name: &str| directory.join(name).symlink_metadata().is_ok();
    // An existing repository keeps its own settings.
    let files: Vec<_> = files.iter().filter(|(name, _)| !(name.starts_with('.') && exists(name))).collect();
    let is_typescript = files.iter().any(|(name, _)| *name == "package.json");
    let archive = is_typescript.then_some(npm::ARCHIVE);
    if let Some(name) = files.iter().map(|(name, _)| *name).chain(archive).find(|name| exists(name)) {
        bail!("{} already exists, so nothing was written\nhint: name a new directory", directory.join(name).display());
    }
    fs::create_dir_all(directory).with_context(|| format!("cannot create the directory {}", directory.display()))?;
    let app = app_name(&directory.canonicalize()?);
    // A template that is also an example uses its own name in place of the placeholder.
    let has_placeholder = files.iter().any(|(_, content)| String::from_utf8_lossy(content).contains(PLACEHOLDER));
    let placeholder = if has_placeholder { PLACEHOLDER } else { template };
    let mut written: Vec<PathBuf> = Vec::new();
    for (name, content) in files {
        let text = String::from_utf8_lossy(content).replace(placeholder, &app);
        written.push(create(directory, name, text.as_bytes())?);
    }
    if !exists(RULES_FILE) {
        let rules = if is_typescript { TYPESCRIPT_RULES } else { PYTHON_RULES };
        written.push(create(directory, RULES_FILE, rules.as_bytes())?);
    }
    if let Some(name) = archive {
        let content = npm::install_and_pack(directory).context("cannot pack the TypeScript SDK")?;
        written.push(create(directory, name, &content)?);
    }
    let entry = written.iter().find(|path| path.file_stem().is_some_and(|stem| stem == "app"));
    let entry = entry.context("the template has no app file")?;
    let names: Vec<_> = written.iter().map(|path| path.to_string_lossy()).collect();
    output.value(&json!({"app": app, "file": entry.to_string_lossy(), "files": names}), |_| {
        let entry = shown(&shell_word(entry));
        let program = if is_typescript {
            format!("(cd {} && npm install && npm start)", shown(&shell_word(directory)))
        } else {
            format!("python {entry}      ")
        };
        let script = format!("  {program}    # runs one session in its own process\n");
        format!(
            "created the app {app}:\n{}\nnext:\n{script}  rekindle run {entry}    # runs one session on a temporary cluster\n  \
             rekindle dev {entry}    # keeps a cluster and the web UI running, and redeploys on save",
            names.iter().map(|name| format!("  {}\n", shown(name))).collect::<String>(),
        )
    })?;
    Ok(ExitCode::SUCCESS)
}

fn create(directory: &Path, name: &str, content: &[u8]) -> Result<PathBuf> {
    let path = directory.join(name);
    fs::create_dir_all(path.parent().unwrap_or(directory))
        .and_then(|()| File::create_new(&path)?.write_all(content))
        .with_context(|| format!("cannot write {}", path.display()))?;
    Ok(path)
}

/// The directory's name, reduced to the characters that are valid in app and package names.
fn app_name(directory: &Path) -> String {
    let name = directory.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let words = name.split(|it: char| !it.is_ascii_alphanumeric() && it != '_').filter(|word| !word.is_empty());
    let mut name = words.collect::<Vec<_>>().join("-");
    name.truncate(NAME_BYTES);
    if name.is_empty() { PLACEHOLDER.to_owned() } else { name }
}
