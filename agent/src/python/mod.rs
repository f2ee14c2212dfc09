//! Prepares a Python interpreter for an app, on agents and in the CLI. Every function may block.
//!
//! An interpreter's own `rekindle` package has priority. One that lacks it gets the copy that the binary carries.

mod dependencies;
mod installer;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::{fs, io};

pub use self::dependencies::{Dependencies, INSTALL_VARIABLE};
use crate::cache::{Cache, Entry};

/// Relative paths with their content.
pub type Files = &'static [(&'static str, &'static [u8])];
/// Added to the environment of this process.
pub type Variables = BTreeMap<String, String>;

static PACKAGE: OnceLock<Files> = OnceLock::new();

/// Tells installers that `rekindle` is present, so that they do not fetch a package of that name.
const METADATA: (&str, &str) = (
    concat!("rekindle-", env!("CARGO_PKG_VERSION"), ".dist-info/METADATA"),
    concat!("Metadata-Version: 2.1\nName: rekindle\nVersion: ", env!("CARGO_PKG_VERSION"), "\n"),
);
/// Imports nothing that the app's directory could shadow.
const PROBE_SCRIPT: &str = "\
import sys
sys.path = [entry for entry in sys.path if entry]
import importlib.util
spec = importlib.util.find_spec('rekindle')
base = getattr(sys, '_base_executable', sys.executable)
print('', base, sys.version_info[0], sys.version_info[1], int(bool(spec and spec.origin)), sep='\\n')";
const MIN_PYTHON_VERSION: (u32, u32) = (3, 10);

/// Registers the files of the `rekindle` package. The binary embeds them, so that an edit of the package recompiles no library.
pub fn register_package(package: Files) {
    PACKAGE.get_or_init(|| package);
}

/// A Python that is recent enough for apps.
#[derive(Debug)]
pub struct Interpreter {
    program: PathBuf,
    /// The interpreter outside any virtual environment.
    base: PathBuf,
    version: (u32, u32),
    /// The carried package, if the interpreter has none.
    package: Option<Entry>,
    /// The virtual environment, if it is one of the cache.
    environment: Option<Entry>,
}

impl Interpreter {
    /// Runs `program` once to find out what it has.
    pub fn probe(program: &Path, variables: &Variables, cache: &Cache) -> io::Result<Self> {
        let name = program.display();
        let output = Command::new(program).args(["-c", PROBE_SCRIPT]).envs(variables).stdin(Stdio::null()).output();
        let output = output.map_err(|error| io::Error::new(error.kind(), format!("cannot run {name}: {error}")))?;
        let printed = String::from_utf8_lossy(&output.stdout);
        // `sitecustomize` may print before the probe does.
        let lines: Vec<&str> = printed.lines().rev().take(4).collect();
        let (true, &[has_package, minor, major, base]) = (output.status.success(), lines.as_slice()) else {
            let stderr = String::from_utf8_lossy(&output.stderr);
            return Err(io::Error::other(format!("{name} is not a working Python 3: {}", stderr.trim())));
        };
        let version = (major.parse().unwrap_or_default(), minor.parse().unwrap_or_default());
        if version < MIN_PYTHON_VERSION {
            return Err(io::Error::other(format!("{name} is Python {major}.{minor}, and apps need 3.10 or later")));
        }
        let package = (has_package != "1").then(|| package(cache)).transpose()?;
        Ok(Interpreter { program: program.to_owned(), base: base.into(), version, package, environment: None })
    }

    pub fn program(&self) -> &Path {
        &self.program
    }

    /// What its processes need besides `variables`.
    pub fn variables(&self, variables: &Variables) -> Variables {
        let package = self.package.iter().map(|package| ("PYTHONPATH", None, Some(package.path().to_owned())));
        let scripts = self.environment.iter().map(|environment| ("PATH", Some(environment.path().join("bin")), None));
        let extend = |(name, first, last): (&str, Option<PathBuf>, Option<PathBuf>)| {
            let text = |path: PathBuf| path.to_string_lossy().into_owned();
            let parts = first.map(text).into_iter().chain(variable(name, variables)).chain(last.map(text));
            (name.to_owned(), parts.collect::<Vec<_>>().join(":"))
        };
        package.chain(scripts).map(extend).collect()
    }
}

/// The directory from which the carried package can be imported.
pub(crate) fn package(cache: &Cache) -> io::Result<Entry> {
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

/// A variable as a child process sees it, unless it is empty.
pub(crate) fn variable(name: &str, variables: &Variables) -> Option<String> {
    variables.get(name).cloned().or_else(|| std::env::var(name).ok()).filter(|value| !value.is_empty())
}
