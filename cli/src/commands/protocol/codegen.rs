//! Implements `rekindle protocol codegen`, which generates a typed API for a role, so that a type checker finds protocol violations.

use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result, bail};
use rekindle_console::deployment::DeploymentFile;
use rekindle_console::exit;
use rekindle_console::protocols;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_files::UserFile;
use rekindle_protocol::codegen::{self, Language, Request, Types};
use rekindle_protocol::image::Image;
use rekindle_protocol::network::folded;
use rekindle_protocol::recovery::policy::Mode;
use serde::Serialize;

use crate::args::{CodeLanguage, ProtocolCodegen};
use crate::commands::project::{python, typescript};

/// The input of the code generator.
struct Source {
    image: Image,
    types: Types,
    /// The recovery mode of each role.
    modes: Vec<Mode>,
}

pub(super) fn run(args: &ProtocolCodegen, output: &Output) -> Result<()> {
    #[derive(Serialize)]
    struct Written {
        file: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        code: Option<String>,
    }
    let ((file, code), kind) = match args.lang {
        CodeLanguage::Python => (of_role(args, Language::Python)?, UserFile::ChangedSource),
        CodeLanguage::Rust => (of_role(args, Language::Rust)?, UserFile::ChangedSource),
        CodeLanguage::PythonApp => (python::codegen(args)?, UserFile::Source),
        CodeLanguage::Typescript => (typescript::codegen(args)?, UserFile::Source),
    };
    let Some(folder) = &args.directory else {
        return output.value(&Written { file, code: Some(code) }, |written| written.code.clone().unwrap_or_default());
    };
    let file = folder.join(file);
    rekindle_files::rewrite(&file, &code, kind).with_context(|| format!("cannot write {}", file.display()))?;
    output.value(&Written { file: file.display().to_string(), code: None }, |written| written.file.clone())
}

fn of_role(args: &ProtocolCodegen, language: Language) -> Result<(String, String)> {
    let name = args.role.as_deref().unwrap_or_default();
    let is_deployment = rekindle_files::has_extension(&args.file, "toml");
    let Source { image, types, modes } = if is_deployment { from_deployment(args)? } else { from_module(args)? };
    let Some(role) = image.role(name) else {
        let roles = folded(&image.roles);
        bail!("--role: protocol `{}` has no role `{name}`\nhint: its roles are {roles}", image.name);
    };
    let request = Request { role, language, mode: modes[role.index()], command: &command(args)? };
    let code = codegen::generate(&image, &types, &request).context("a role has a machine")?;
    Ok((format!("{}.{}", codegen::module_name(&image, role), language.extension()), code))
}

fn from_deployment(args: &ProtocolCodegen) -> Result<Source> {
    if args.protocol.is_some() || !args.include.is_empty() || args.mode.is_some() {
        let flags = "--protocol, --include and --mode apply only to a Scribble module";
        return Err(exit::usage(format!("{flags}; a deployment file sets them itself")));
    }
    let file = DeploymentFile::read(&args.file)?;
    let program = file.program(args.file.parent().unwrap_or(Path::new("")), &args.sizes.by_family())?;
    let image = program.compile(file.name.as_deref()).map_err(protocols::invalid)?;
    let policy = file.policy(&image).with_context(|| format!("in {}", args.file.display()))?;
    Ok(Source { image, types: program.payload_types(), modes: policy.into_iter().map(|(mode, _)| mode).collect() })
}

fn from_module(args: &ProtocolCodegen) -> Result<Source> {
    let program = super::read(&args.file, &args.include, args.protocol.as_deref(), &args.sizes)?;
    let image = program.compile(args.protocol.as_deref()).map_err(protocols::invalid)?;
    let modes = vec![args.mode.unwrap_or(Mode::Checkpoint); image.roles.len()];
    Ok(Source { image, types: program.payload_types(), modes })
}

/// The command that regenerates the code. When writing files, its paths are relative to their directory.
fn command(args: &ProtocolCodegen) -> Result<String> {
    let from = |path: &Path| match &args.directory {
        Some(folder) => relative(path, folder),
        None => Ok(path.to_owned()),
    };
    let mut words =
        vec!["rekindle".to_owned(), "protocol".to_owned(), "codegen".to_owned(), quoted(&from(&args.file)?)];
    words.extend(["--role".to_owned(), quoted(Path::new(args.role.as_deref().unwrap_or_default()))]);
    let language = match args.lang {
        CodeLanguage::Python => "python",
        CodeLanguage::Rust => "rust",
        CodeLanguage::PythonApp => "python-app",
        CodeLanguage::Typescript => "typescript",
    };
    words.extend(["--lang".to_owned(), language.to_owned()]);
    if let Some(mode) = args.mode {
        words.extend(["--mode".to_owned(), serde_json::to_string(&mode)?.trim_matches('"').to_owned()]);
    }
    if let Some(protocol) = &args.protocol {
        words.extend(["--protocol".to_owned(), quoted(Path::new(protocol))]);
    }
    for folder in &args.include {
        words.extend(["-I".to_owned(), quoted(&from(folder)?)]);
    }
    words.extend(args.sizes.flags().map(|flag| quoted(Path::new(&flag))));
    if args.directory.is_some() {
        words.extend(["-d".to_owned(), ".".to_owned()]);
    }
    Ok(words.join(" "))
}

/// Makes a path relative to a directory.
fn relative(path: &Path, folder: &Path) -> Result<PathBuf> {
    let whole = |path: &Path| path.canonicalize().with_context(|| format!("cannot find {}", path.display()));
    let (path, folder) = (whole(path)?, whole(folder)?);
    let shared = path.components().zip(folder.components()).take_while(|(one, other)| one == other).count();
    let up = folder.components().skip(shared).map(|_| Component::ParentDir);
    let seen: PathBuf = up.chain(path.components().skip(shared)).collect();
    Ok(if seen.as_os_str().is_empty() { PathBuf::from(".") } else { seen })
}

/// Quotes a word for a shell, on one line whatever it contains.
fn quoted(word: &Path) -> String {
    let word = word.display().to_string();
    let is_plain = |letter: char| letter.is_alphanumeric() || "/._-+=:@%,".contains(letter);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word;
    }
    let word = shown(&word);
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn words_are_quoted_for_a_shell() {
        for (word, expected) in [
            ("a/b.scr", "a/b.scr"),
            ("my file.scr", "'my file.scr'"),
            ("A'", r"'A'\'''"),
            ("a\nimport os", r"'a\nimport os'"),
            ("", "''"),
        ] {
            assert_eq!(quoted(Path::new(word)), expected);
        }
    }

    #[test]
    fn paths_are_made_relative_to_a_directory() {
        let root = tempfile::tempdir().expect("a folder");
        let at = |path: &str| root.path().join(path);
        fs::create_dir_all(at("a/b")).expect("writable");
        fs::write(at("a/x.scr"), "").expect("writable");
        for (folder, expected) in [("a", "x.scr"), ("a/b", "../x.scr"), ("", "a/x.scr")] {
            assert_eq!(relative(&at("a/x.scr"), &at(folder)).expect("there"), Path::new(expected));
        }
        assert_eq!(relative(&at("a"), &at("a")).expect("there"), Path::new("."));
    }
}
