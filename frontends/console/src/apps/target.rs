//! Resolves an app argument (`FILE`, `FILE.py:VARIABLE` or `MODULE:VARIABLE`) to its file and the enclosing project.

use std::path::{Path, PathBuf, absolute};

use anyhow::{Context, Result, bail, ensure};
use rekindle_launch::python::{Project, enclosing};

/// A resolved app argument. All paths are absolute.
#[derive(Clone, Debug)]
pub struct Target {
    /// The app file, with symlinks in its directory path resolved.
    pub file: PathBuf,
    pub project: Project,
    /// The name by which a Python file inside a package is imported.
    module: Option<String>,
    variable: Option<String>,
}

impl Target {
    pub fn resolve(argument: &Path) -> Result<Self> {
        let Some((source, variable)) = split_variable(argument) else { return Target::of_file(argument) };
        let is_file = rekindle_files::has_extension(Path::new(source), "py");
        let target = if is_file { Target::of_file(Path::new(source)) } else { Target::of_module(source) }?;
        Ok(Target { variable: Some(variable.to_owned()), ..target })
    }

    pub(super) fn of_file(file: &Path) -> Result<Self> {
        ensure!(file.is_file(), "the app file {} does not exist", file.display());
        let path = absolute(file)?;
        let directory = path.parent().unwrap_or(&path).canonicalize()?;
        let file = directory.join(path.file_name().unwrap_or_default());
        let has_any = |extensions: &[&str]| extensions.iter().any(|it| rekindle_files::has_extension(&file, it));
        let (project, module) = if has_any(&["py"]) {
            let project = Project::find(&directory, None);
            let module = module_name(&file, &project);
            (project, module)
        } else if has_any(&NODE_EXTENSIONS) {
            (Project::at(node_root(&directory)), None)
        } else {
            (Project::at(&directory), None)
        };
        Ok(Target { file, project, module, variable: None })
    }

    /// Looks in the project of the current directory, and in the members of its workspace.
    fn of_module(module: &str) -> Result<Self> {
        let here = std::env::current_dir().context("cannot read the current directory")?;
        let (nearest, path) = (Project::find(&here, None), module.replace('.', "/"));
        for project in [nearest.clone()].into_iter().chain(Project::at(&nearest.root).members()) {
            let mut bases = import_roots(&project);
            bases.extend(
                [project.directory.clone(), here.clone()].into_iter().filter(|it| it.starts_with(&project.directory)),
            );
            let names = [format!("{path}/__init__.py"), format!("{path}.py")];
            if let Some(file) =
                bases.iter().flat_map(|base| names.iter().map(|it| base.join(it))).find(|it| it.is_file())
            {
                let is_in_package = module.contains('.') || file.ends_with("__init__.py");
                return Ok(Target { file, project, module: is_in_package.then(|| module.to_owned()), variable: None });
            }
        }
        bail!(
            "there is no module `{module}` in {}\nhint: run this in the project's directory, or name the app's file",
            nearest.directory.display()
        )
    }

    pub fn directory(&self) -> &Path {
        self.file.parent().unwrap_or(&self.file)
    }

    /// The workers' working directory. Python searches it first for imports, so it must not be inside a package, where a file such as
    /// `types.py` would shadow the standard library.
    pub fn working_directory(&self) -> &Path {
        if self.module.is_some() { &self.project.directory } else { self.directory() }
    }

    /// The flags to pass to the Python package's commands along with the file.
    pub fn flags(&self) -> Vec<String> {
        let flags = [("module", &self.module), ("variable", &self.variable)];
        flags.iter().filter_map(|(flag, value)| Some(format!("--{flag}={}", value.as_ref()?))).collect()
    }

    /// The `.env` files that apply, outermost first.
    pub fn env_files(&self) -> Vec<PathBuf> {
        let mut files = vec![self.project.root.join(".env"), self.project.directory.join(".env")];
        files.push(self.directory().join(".env"));
        files.dedup();
        files.retain(|file| file.is_file() || rekindle_files::is_pipe(file));
        files
    }
}

pub(super) const NODE_EXTENSIONS: [&str; 6] = ["ts", "mts", "cts", "js", "mjs", "cjs"];

/// Splits `SOURCE:VARIABLE`; `None` for a plain file name.
pub(super) fn split_variable(argument: &Path) -> Option<(&str, &str)> {
    let (source, variable) = argument.to_str().filter(|_| !argument.exists())?.rsplit_once(':')?;
    let is_python = rekindle_files::has_extension(Path::new(source), "py") || source.split('.').all(is_identifier);
    (is_python && is_identifier(variable)).then_some((source, variable))
}

fn is_identifier(word: &str) -> bool {
    word.starts_with(|it: char| !it.is_numeric()) && word.chars().all(|it| it.is_alphanumeric() || it == '_')
}

/// The project's source directories. `src` counts even if nothing declares it.
fn import_roots(project: &Project) -> Vec<PathBuf> {
    let src = Some(project.directory.join("src")).filter(|src| !src.join("__init__.py").exists());
    project.source_directories().into_iter().chain(src).collect()
}

/// `None` for a file that is in no package of the project.
fn module_name(file: &Path, project: &Project) -> Option<String> {
    let (directory, roots) = (file.parent()?, import_roots(project));
    let above_packages =
        || directory.ancestors().find(|it| *it == project.directory || !it.join("__init__.py").is_file());
    let base = roots.iter().map(PathBuf::as_path).find(|root| directory.starts_with(root)).or_else(above_packages)?;
    let mut parts: Vec<&str> =
        directory.strip_prefix(base).ok()?.iter().map(|it| it.to_str()).collect::<Option<_>>()?;
    if parts.is_empty() {
        return None;
    }
    parts.extend(Some(file.file_stem()?.to_str()?).filter(|stem| *stem != "__init__"));
    parts.iter().all(|part| is_identifier(part)).then(|| parts.join("."))
}

/// The directory of the nearest `package.json`, unless that is the SDK's own.
fn node_root(directory: &Path) -> &Path {
    let is_sdk = |root: &Path| {
        let package = std::fs::read(root.join("package.json")).unwrap_or_default();
        serde_json::from_slice::<serde_json::Value>(&package).is_ok_and(|package| package["name"] == "rekindle")
    };
    let nearest = enclosing(directory, None).find(|root| root.join("package.json").is_file());
    nearest.filter(|root| !is_sdk(root)).unwrap_or(directory)
}
