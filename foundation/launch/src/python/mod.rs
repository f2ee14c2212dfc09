//! Prepares a Python interpreter for an app, on agents and in the CLI. Every function may block.
//!
//! An interpreter's installed `rekindle` package takes precedence. Without one, it gets the copy that is embedded in the binary.

mod dependencies;
mod installer;
mod pip_config;
mod poetry;
mod poetry_lock;
mod project;
mod sdk;
mod uv_lock;

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::{fs, io};

pub use self::dependencies::{Dependencies, INSTALL_VARIABLE};
pub use self::project::{Project, enclosing};
use crate::cache::{Cache, Entry};

/// Relative paths with their content.
pub type Files = &'static [(&'static str, &'static [u8])];
/// Environment variables that child processes get in addition to this process's own.
pub type Variables = BTreeMap<String, String>;

static PACKAGE: OnceLock<Files> = OnceLock::new();

/// Tells installers that `rekindle` is present, so that they do not fetch a package of that name.
const METADATA: (&str, &str) = (
    concat!("rekindle-", env!("CARGO_PKG_VERSION"), ".dist-info/METADATA"),
    concat!("Metadata-Version: 2.1\nName: rekindle\nVersion: ", env!("CARGO_PKG_VERSION"), "\n"),
);
/// The script that inspects an interpreter. It imports nothing that the app's directory could shadow.
const PROBE_SCRIPT: &str = "\
import sys
sys.path = [entry for entry in sys.path if entry]
import importlib.machinery, importlib.util
spec = importlib.util.find_spec('rekindle')
base = getattr(sys, '_base_executable', sys.executable)
has_package = bool(spec and spec.origin)
has_schemas = not has_package or importlib.machinery.PathFinder.find_spec('interface', spec.submodule_search_locations or [])
workers = [path + '/worker' for path in (has_package and spec.submodule_search_locations or [])]
has_templates = not has_package or importlib.machinery.PathFinder.find_spec('template', workers)
print('', base, *sys.version_info[:2], *(int(bool(it)) for it in (has_package, has_schemas, has_templates)), sep='\\n')";
/// Compiles the directory in its argument. It too imports nothing from the current directory.
const COMPILE_SCRIPT: &str = "\
import sys
sys.path = [entry for entry in sys.path if entry]
import compileall
compileall.compile_dir(sys.argv[1], quiet=2)";
const MIN_PYTHON_VERSION: (u32, u32) = (3, 10);

/// Registers the files and the `pyproject.toml` of the `rekindle` package.
///
/// The binary embeds them, so that an edit of the package recompiles no library.
pub fn register_package(package: Files, project: &'static str) {
    sdk::PROJECT.get_or_init(|| project);
    PACKAGE.get_or_init(|| package);
}

/// A Python that is recent enough for apps.
#[derive(Debug)]
pub struct Interpreter {
    program: PathBuf,
    /// The interpreter outside any virtual environment.
    base: PathBuf,
    version: (u32, u32),
    /// The embedded `rekindle` package, if the interpreter has none installed.
    package: Option<Entry>,
    describes_schemas: bool,
    has_templates: bool,
    /// The virtual environment, if it is in the cache.
    environment: Option<Entry>,
    /// The directories from which the project's own packages are imported.
    sources: Vec<PathBuf>,
    /// Keeps the last entry of `sources` from being evicted: the cache directory in which `importlib.metadata` finds the project.
    _metadata: Option<Entry>,
}

impl Interpreter {
    /// Runs `program` once to detect its version and whether it has the `rekindle` package.
    pub fn probe(program: &Path, variables: &Variables, cache: &Cache) -> io::Result<Self> {
        let name = program.display();
        let output = Command::new(program).args(["-c", PROBE_SCRIPT]).envs(variables).stdin(Stdio::null()).output();
        let output = output.map_err(|error| io::Error::new(error.kind(), format!("cannot run {name}: {error}")))?;
        let printed = String::from_utf8_lossy(&output.stdout);
        // `sitecustomize` may print before the probe does.
        let lines: Vec<&str> = printed.lines().rev().take(6).collect();
        let (true, &[has_templates, has_schemas, has_package, minor, major, base]) =
            (output.status.success(), lines.as_slice())
        else {
            let stderr = String::from_utf8_lossy(&output.stderr);
            return Err(io::Error::other(format!("{name} is not a working Python 3: {}", stderr.trim())));
        };
        let version = (major.parse().unwrap_or_default(), minor.parse().unwrap_or_default());
        if version < MIN_PYTHON_VERSION {
            return Err(io::Error::other(format!("{name} is Python {major}.{minor}, and apps need 3.10 or later")));
        }
        let package = (has_package != "1").then(|| package(cache)).transpose()?;
        if let Some(package) = &package {
            compile(package.path(), (program, version), variables);
        }
        Ok(Interpreter {
            program: program.to_owned(),
            base: base.into(),
            version,
            package,
            describes_schemas: has_schemas == "1",
            has_templates: has_templates == "1" && !is_script(program),
            environment: None,
            sources: Vec::new(),
            _metadata: None,
        })
    }

    /// Makes the project importable, as an editable installation would. That needs no build backend, and revisions that differ
    /// only in their code still share an environment.
    pub fn in_project(self, project: &Project, cache: &Cache) -> io::Result<Self> {
        let mut sources = project.source_directories();
        let Some((name, version)) = project.distribution().filter(|(name, _)| name != "rekindle") else {
            return Ok(Interpreter { sources, ..self });
        };
        sources.push(project.directory.clone());
        // On a read-only system, only a project that is installed has metadata.
        if !cache.is_available() {
            return Ok(Interpreter { sources, ..self });
        }
        let info = format!("{}-{version}.dist-info", project::package_name(&name).replace('-', "_"));
        let file = |root: &Path| root.join(&info).join("METADATA");
        let metadata = cache.entry(
            ("projects", &info),
            |root| file(root).is_file(),
            |root, _| {
                fs::create_dir(root.join(&info))?;
                fs::write(file(root), format!("Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"))
            },
        )?;
        sources.push(metadata.path().to_owned());
        Ok(Interpreter { sources, _metadata: Some(metadata), ..self })
    }

    pub fn program(&self) -> &Path {
        &self.program
    }

    /// False if its installed `rekindle` package is of a release that cannot describe an app's schemas.
    pub fn describes_schemas(&self) -> bool {
        self.describes_schemas
    }

    /// False if its installed `rekindle` package is of a release that cannot fork workers from a template, or if the program is a
    /// wrapper script, which has to run for each worker.
    pub fn has_templates(&self) -> bool {
        self.has_templates
    }

    /// The environment variables that its processes need in addition to `variables`.
    pub fn variables(&self, variables: &Variables) -> Variables {
        let scripts: Vec<PathBuf> = self.environment.iter().map(|environment| environment.path().join("bin")).collect();
        let lists = [("PYTHONPATH", &self.sources, self.package.as_ref().map(Entry::path)), ("PATH", &scripts, None)];
        let extend = |(name, first, last): (&str, &Vec<PathBuf>, Option<&Path>)| {
            let text = |path: &Path| path.to_string_lossy().into_owned();
            let parts = first.iter().map(|path| text(path)).chain(variable(name, variables)).chain(last.map(text));
            (name.to_owned(), parts.collect::<Vec<_>>().join(":"))
        };
        lists.into_iter().filter(|(_, first, last)| !first.is_empty() || last.is_some()).map(extend).collect()
    }
}

/// Unpacks the embedded package into the cache, and returns the directory from which it can be imported.
pub fn package(cache: &Cache) -> io::Result<Entry> {
    let files = PACKAGE.get().ok_or_else(|| io::Error::other("the `rekindle` Python package is not installed"))?;
    let files = || files.iter().copied().chain([(METADATA.0, METADATA.1.as_bytes())]);
    let mut key = blake3::Hasher::new();
    files().for_each(|(path, content)| _ = key.update(path.as_bytes()).update(content));
    let is_intact =
        |root: &Path| files().all(|(path, content)| fs::read(root.join(path)).is_ok_and(|it| it == content));
    let entry = cache.entry(("python", &key.finalize().to_hex()[..32]), is_intact, |root, _| {
        files().try_for_each(|(path, content)| {
            let path = root.join(path);
            fs::create_dir_all(path.parent().unwrap_or(root)).and_then(|()| fs::write(path, content))
        })
    });
    entry.map_err(|error| io::Error::other(format!("cannot unpack the `rekindle` Python package: {error}")))
}

fn is_script(program: &Path) -> bool {
    let mut start = [0; 2];
    fs::File::open(program).and_then(|mut file| file.read_exact(&mut start)).is_ok() && start == *b"#!"
}

/// Writes the bytecode of an unpacked package, once for each version of Python. Under `PYTHONDONTWRITEBYTECODE`, every process would
/// otherwise compile it again. A failure costs only that time.
fn compile(package: &Path, (program, (major, minor)): (&Path, (u32, u32)), variables: &Variables) {
    let marker = package.join(format!(".compiled-{major}.{minor}"));
    if marker.exists() {
        return;
    }
    let mut command = Command::new(program);
    command.args(["-c", COMPILE_SCRIPT]).arg(package).envs(variables).stdin(Stdio::null());
    if command.output().is_ok_and(|output| output.status.success()) {
        drop(fs::File::create(marker));
    }
}

/// A variable as a child process sees it, unless it is empty.
pub fn variable(name: &str, variables: &Variables) -> Option<String> {
    variables.get(name).cloned().or_else(|| std::env::var(name).ok()).filter(|value| !value.is_empty())
}
