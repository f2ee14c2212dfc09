//! Implements `rekindle init`, which creates a Python, TypeScript or Rust project from a template.

mod cargo;
mod npm;

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use rekindle_console::terminal::output::{Output, shell_word, shown};
use rekindle_model::limits::NAME_BYTES;
use serde_json::json;

use crate::args::starter::Init;
use crate::embedded::{PYTHON_RULES, RUST_RULES, TEMPLATES, TYPESCRIPT_RULES};

/// The app's name in the templates.
const PLACEHOLDER: &str = "my-app";
const RULES_FILE: &str = "AGENTS.md";

pub(crate) fn run(Init { directory, template }: &Init, output: &Output) -> Result<ExitCode> {
    let (_, files) = TEMPLATES.iter().find(|(name, _)| name == template).context("there is no such template")?;
    let exists = |name: &str| directory.join(name).symlink_metadata().is_ok();
    // An existing repository keeps its own settings.
    let files: Vec<_> = files.iter().filter(|(name, _)| !(name.starts_with('.') && exists(name))).collect();
    let language = Language::of(files.iter().map(|(name, _)| *name));
    if let Some(name) = files.iter().map(|(name, _)| *name).chain(language.sdk()).find(|name| exists(name)) {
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
        let text = if *name == cargo::MANIFEST { cargo::project_manifest(&text, &app) } else { text };
        written.push(create(directory, name, text.as_bytes())?);
    }
    if !exists(RULES_FILE) {
        written.push(create(directory, RULES_FILE, language.rules().as_bytes())?);
    }
    for (name, content) in language.sdk_files(directory)? {
        create(directory, &name, &content)?;
    }
    written.extend(language.sdk().map(|name| directory.join(name)));
    let entry = directory.join(language.entry());
    let names: Vec<_> = written.iter().map(|path| path.to_string_lossy()).collect();
    output.value(&json!({"app": app, "file": entry.to_string_lossy(), "files": names}), |_| {
        let listed: String = names.iter().map(|name| format!("  {}\n", shown(name))).collect();
        format!("created the app {app}:\n{listed}\nnext:\n{}", language.next_steps(directory))
    })?;
    Ok(ExitCode::SUCCESS)
}

#[derive(Clone, Copy)]
enum Language {
    Python,
    TypeScript,
    Rust,
}

impl Language {
    fn of<'a>(mut files: impl Iterator<Item = &'a str>) -> Self {
        let found = files.find_map(|name| match name {
            "package.json" => Some(Language::TypeScript),
            cargo::MANIFEST => Some(Language::Rust),
            _ => None,
        });
        found.unwrap_or(Language::Python)
    }

    fn entry(self) -> &'static str {
        match self {
            Language::Python => "app.py",
            Language::TypeScript => "app.ts",
            Language::Rust => "src/main.rs",
        }
    }

    fn rules(self) -> &'static str {
        match self {
            Language::Python => PYTHON_RULES,
            Language::TypeScript => TYPESCRIPT_RULES,
            Language::Rust => RUST_RULES,
        }
    }

    /// The file or directory with the project's copy of the SDK.
    fn sdk(self) -> Option<&'static str> {
        match self {
            Language::Python => None,
            Language::TypeScript => Some(npm::ARCHIVE),
            Language::Rust => Some(cargo::VENDOR),
        }
    }

    fn sdk_files(self, project: &Path) -> Result<Vec<(String, Vec<u8>)>> {
        match self {
            Language::Python => Ok(Vec::new()),
            Language::TypeScript => {
                let archive = npm::install_and_pack(project).context("cannot pack the TypeScript SDK")?;
                Ok(vec![(npm::ARCHIVE.to_owned(), archive)])
            }
            Language::Rust => cargo::vendored().context("cannot unpack the Rust SDK"),
        }
    }

    fn next_steps(self, project: &Path) -> String {
        let entry = shown(&shell_word(&project.join(self.entry())));
        let directory = shown(&shell_word(project));
        let program = match self {
            Language::Python => format!("python {entry}      "),
            Language::TypeScript => format!("(cd {directory} && npm install && npm start)"),
            Language::Rust => {
                return format!(
                    "  cd {directory}\n  cargo run     # runs one session in its own process\n  \
                     cargo test    # crashes each role at each event"
                );
            }
        };
        format!(
            "  {program}    # runs one session in its own process\n  \
             rekindle run {entry}    # runs one session on a temporary cluster\n  \
             rekindle dev {entry}    # keeps a cluster and the web UI running, and redeploys on save"
        )
    }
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
