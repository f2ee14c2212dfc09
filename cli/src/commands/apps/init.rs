//! `rekindle init`: a new project from a template.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use rekindle_console::terminal::output::{Output, shell_word, shown};
use rekindle_statemachine::apps::limits::NAME_BYTES;
use serde_json::json;

use crate::args::starter::Init;
use crate::embedded::TEMPLATES;

/// The app's name in the templates.
const PLACEHOLDER: &str = "my-app";

pub(crate) fn run(Init { directory, template }: &Init, output: &Output) -> Result<ExitCode> {
    let (_, files) = TEMPLATES.iter().find(|(name, _)| name == template).context("there is no such template")?;
    let exists = |name: &str| directory.join(name).symlink_metadata().is_ok();
    // An existing repository keeps its own settings.
    let files: Vec<_> = files.iter().filter(|(name, _)| !(name.starts_with('.') && exists(name))).collect();
    if let Some((name, _)) = files.iter().find(|(name, _)| exists(name)) {
        bail!("{} already exists, so nothing was written\nhint: name a new directory", directory.join(name).display());
    }
    fs::create_dir_all(directory).with_context(|| format!("cannot create the directory {}", directory.display()))?;
    let app = app_name(&directory.canonicalize()?);
    // A template that is also an example uses its own name in place of the placeholder.
    let has_placeholder = files.iter().any(|(_, content)| String::from_utf8_lossy(content).contains(PLACEHOLDER));
    let placeholder = if has_placeholder { PLACEHOLDER } else { template };
    let mut written: Vec<PathBuf> = Vec::new();
    for (name, content) in files {
        let (path, text) = (directory.join(name), String::from_utf8_lossy(content).replace(placeholder, &app));
        fs::create_dir_all(path.parent().unwrap_or(directory))
            .and_then(|()| File::create_new(&path)?.write_all(text.as_bytes()))
            .with_context(|| format!("cannot write {}", path.display()))?;
        written.push(path);
    }
    let entry = written.iter().find(|path| path.file_stem().is_some_and(|stem| stem == "app"));
    let entry = entry.context("the template has no app file")?;
    let names: Vec<_> = written.iter().map(|path| path.to_string_lossy()).collect();
    output.value(&json!({"app": app, "file": entry.to_string_lossy(), "files": names}), |_| {
        let is_script = fs::read_to_string(entry).is_ok_and(|source| source.contains("__main__"));
        let entry = shown(&shell_word(entry));
        let script = is_script.then(|| format!("  python {entry}          # runs one session in its own process\n"));
        let script = script.unwrap_or_default();
        format!(
            "created the app {app}:\n{}\nnext:\n{script}  rekindle run {entry}    # runs one session on a temporary cluster\n  \
             rekindle dev {entry}    # keeps a cluster and the web UI running, and redeploys on save",
            names.iter().map(|name| format!("  {}\n", shown(name))).collect::<String>(),
        )
    })?;
    Ok(ExitCode::SUCCESS)
}

/// The directory's name, reduced to the characters that are valid in app and package names.
fn app_name(directory: &Path) -> String {
    let name = directory.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let words = name.split(|it: char| !it.is_ascii_alphanumeric() && it != '_').filter(|word| !word.is_empty());
    let mut name = words.collect::<Vec<_>>().join("-");
    name.truncate(NAME_BYTES);
    if name.is_empty() { PLACEHOLDER.to_owned() } else { name }
}
