//! Reads the dependencies to install for a Python project from its `uv.lock`, `requirements.txt`, `pyproject.toml` or Poetry files.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Component, Path, PathBuf};

use toml::Value;

use super::pip_config::UV_INDEX_KEYS;
use super::poetry_lock::{self, Origin};
use super::project::{Project, Settings, package_name, read_optional};
use super::{Variables, poetry, sdk, uv_lock, variable};

/// Setting this variable to `0`, in the environment of an app or an agent, disables dependency installation.
pub const INSTALL_VARIABLE: &str = "REKINDLE_INSTALL_DEPENDENCIES";
const ARCHIVE_SUFFIXES: [&str; 3] = [".whl", ".tar.gz", ".zip"];
/// Options of a requirements file whose argument may be a path.
const PATH_OPTIONS: [&str; 8] = ["--requirement", "--constraint", "--editable", "--find-links", "-r", "-c", "-e", "-f"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Lock,
    Requirements,
    Project,
    Poetry,
}

/// Where an installer takes the packages from.
pub(super) enum Plan {
    /// It resolves the requirements: only against this index, or else as it is configured.
    Resolve(Option<String>),
    /// It installs the packages of `poetry.lock`, which must then meet the `roots` within the `pins`.
    Locked { batches: BTreeMap<Origin, Vec<String>>, roots: Vec<String>, pins: Vec<String> },
}

#[derive(Debug)]
pub struct Dependencies {
    pub(super) project: Project,
    pub(super) source: Source,
    /// The requirements, in the format of `requirements.txt`, without `rekindle`.
    pub(super) lines: Vec<String>,
    /// The requirements of `rekindle` and its extras, unless the project has locked them.
    pub(super) implied: Vec<String>,
    /// The declared requirements that name `rekindle` with extras.
    sdk_lines: Vec<String>,
    /// The local files and directories that the requirements refer to, as seen from the project's directory.
    paths: Vec<String>,
    /// The digest of the declaring files.
    digest: blake3::Hash,
}

impl Dependencies {
    /// `None` if the project declares nothing but `rekindle` without extras, or if installation is turned off.
    pub fn read(project: &Project, variables: &Variables) -> io::Result<Option<Self>> {
        if variable(INSTALL_VARIABLE, variables).is_some_and(|value| value == "0") {
            return Ok(None);
        }
        let Project { root, directory } = project;
        let (lock, requirements) = (read_optional(root, "uv.lock")?, read_optional(directory, "requirements.txt")?);
        let (settings, workspace) =
            (Settings::read(directory, "pyproject.toml")?, Settings::read(root, "pyproject.toml")?);
        let declared = declared(&settings);
        let is_poetry = settings.get(&["tool", "poetry"]).is_some() || directory.join("poetry.lock").is_file();
        let mut poetry_lock = Settings::default();
        let (source, mut lines) = match &requirements {
            _ if lock.is_some() && !declared.is_empty() => (Source::Lock, declared),
            Some(text) => (Source::Requirements, logical_lines(text)),
            None if is_poetry && settings.get(&["tool", "uv", "sources"]).is_none() => {
                poetry_lock = Settings::read(directory, "poetry.lock")?;
                (Source::Poetry, poetry::requirements(&settings, &declared, &poetry_lock))
            }
            None => (Source::Project, declared),
        };
        let (mut sdk_lines, others): (Vec<_>, Vec<_>) =
            with_included(directory, &lines).into_iter().partition(|line| is_rekindle(line));
        lines.retain(|line| !is_rekindle(line));
        let mut implied: Vec<String> = sdk_lines.iter().flat_map(|line| sdk::extra_requirements(line)).collect();
        if lines.is_empty() && implied.is_empty() {
            return Ok(None);
        }
        if !sdk_lines.is_empty() && !others.iter().any(|line| line.starts_with("grpcio")) {
            implied.extend(sdk::CLIENT_REQUIREMENTS.map(str::to_owned));
        }
        // A file with hashes is complete, and pip would reject a further requirement.
        let is_complete = others.iter().any(|line| line.contains("--hash"));
        implied.retain(|line| !is_complete && !is_rekindle(line));
        sdk_lines.retain(|line| line.contains('['));
        let mut paths: Vec<String> = lines.iter().filter_map(|line| local_path(line)).map(str::to_owned).collect();
        match source {
            Source::Lock | Source::Project => paths.extend(uv_paths(project, &settings, &workspace)),
            Source::Requirements | Source::Poetry => {}
        }
        // A project's version and tool settings change more often than its dependencies.
        let uv = [&settings, &workspace].map(|it| it.get(&["tool", "uv"]).map(ToString::to_string));
        let poetry = (poetry_lock, settings.get(&["tool", "poetry", "source"]), poetry::assignments(&settings));
        let digest = blake3::hash(format!("{:?}", (source, &lines, &implied, lock, uv, poetry)).as_bytes());
        Ok(Some(Dependencies { project: project.clone(), source, lines, implied, sdk_lines, paths, digest }))
    }

    /// The name of the file that declares the dependencies.
    pub fn file(&self) -> &'static str {
        match self.source {
            Source::Lock => "uv.lock",
            Source::Requirements => "requirements.txt",
            Source::Project | Source::Poetry => "pyproject.toml",
        }
    }

    /// The path of [`Dependencies::file`], relative to the project's root.
    pub fn path(&self) -> PathBuf {
        if self.source == Source::Lock { self.file().into() } else { self.member().join(self.file()) }
    }

    fn member(&self) -> &Path {
        self.project.directory.strip_prefix(&self.project.root).unwrap_or(Path::new(""))
    }

    /// Fails if a package could come from another index than the project declares.
    pub(super) fn plan(&self) -> io::Result<Plan> {
        let settings = Settings::read(&self.project.directory, "pyproject.toml")?;
        if self.source != Source::Poetry {
            return self.check_unread_sources(&settings).map(|()| Plan::Resolve(None));
        }
        let lock = Settings::read(&self.project.directory, "poetry.lock")?;
        if lock.get(&[]).is_none() {
            return poetry::only_index(&settings).map(Plan::Resolve);
        }
        let mut roots = poetry::named_requirements(&settings, &declared(&settings), &lock);
        let batches = poetry_lock::select(&settings, &lock, &roots)?;
        roots.retain(|line| !is_rekindle(line));
        Ok(Plan::Locked { batches, roots, pins: poetry::pins(&lock) })
    }

    /// Fails if the source of a requirement is in a table that no installer reads for this kind of project.
    fn check_unread_sources(&self, settings: &Settings) -> io::Result<()> {
        let lines = with_included(&self.project.directory, &self.lines);
        let options = ["-i", "--index-url", "--extra-index-url", "--no-index", "-f", "--find-links"];
        if self.source == Source::Lock || lines.iter().any(|line| options.iter().any(|it| line.starts_with(it))) {
            return Ok(());
        }
        let (uv, poetry) = (self.uv_sources()?, poetry::assignments(settings));
        let has_pdm_sources = self.source == Source::Project && settings.get(&["tool", "pdm", "source"]).is_some();
        let by_name =
            lines.iter().filter(|line| !line.starts_with('-') && !line.contains('/') && !line.contains("--hash"));
        for name in by_name.map(|line| package_name(line)) {
            let is_private = |(bound, source): &(String, &str)| *bound == name && !source.eq_ignore_ascii_case("PyPI");
            let table = match uv.contains(&name) {
                true if self.source == Source::Requirements => "tool.uv.sources",
                false if poetry.iter().any(is_private) => "tool.poetry.source",
                false if has_pdm_sources => "tool.pdm.source",
                _ => continue,
            };
            return Err(io::Error::other(format!(
                "`{table}` does not apply to an installation from {}, so `{name}` could come from the wrong index\n\
                 hint: deploy with uv.lock, or with a requirements.txt that has the index and hashes",
                self.file()
            )));
        }
        Ok(())
    }

    /// The packages in `tool.uv.sources` of the project and its workspace.
    fn uv_sources(&self) -> io::Result<BTreeSet<String>> {
        let mut names = BTreeSet::new();
        for directory in [&self.project.directory, &self.project.root] {
            let settings = Settings::read(directory, "pyproject.toml")?;
            names.extend(settings.entries(&["tool", "uv", "sources"]).iter().map(|(name, _)| package_name(name)));
        }
        Ok(names)
    }

    /// A setting that decides where packages come from, and that only uv reads.
    pub(super) fn uv_only_setting(&self) -> io::Result<Option<String>> {
        let sources = self.uv_sources()?;
        if self.source == Source::Project && self.lines.iter().any(|line| sources.contains(&package_name(line))) {
            return Ok(Some("`tool.uv.sources`".to_owned()));
        }
        if self.source == Source::Poetry || self.lines.iter().any(|line| line.contains("--hash")) {
            return Ok(None);
        }
        let is_explicit = |index: &Value| index.get("explicit").and_then(Value::as_bool) == Some(true);
        let is_searched = |value: &Value| !value.as_array().is_some_and(|all| all.iter().all(is_explicit));
        for directory in [&self.project.directory, &self.project.root] {
            for (file, keys) in [("pyproject.toml", &["tool", "uv"][..]), ("uv.toml", &[])] {
                let settings = Settings::read(directory, file)?;
                let tables = [settings.get(keys), settings.get(keys).and_then(|table| table.get("pip"))];
                let is_set = |key: &&str| tables.iter().flatten().filter_map(|table| table.get(*key)).any(is_searched);
                if let Some(key) = UV_INDEX_KEYS.into_iter().find(is_set) {
                    return Ok(Some(format!("uv's `{key}` in {file}")));
                }
            }
        }
        Ok(None)
    }

    /// Fails if the lock file is out of date with respect to `pyproject.toml`, or if the project's sources need one.
    pub fn check_lock(&self) -> io::Result<()> {
        if self.source != Source::Lock {
            return self.plan().map(drop);
        }
        let lock = Settings::read(&self.project.root, "uv.lock")?;
        let settings = Settings::read(&self.project.directory, "pyproject.toml")?;
        let lines = [&self.lines[..], &self.sdk_lines].concat();
        let Some(line) = uv_lock::first_unlocked(&lock, settings.name().unwrap_or_default(), &lines) else {
            return Ok(());
        };
        Err(io::Error::other(format!(
            "uv.lock is out of date: it was made before pyproject.toml required `{line}`\nhint: run `uv lock`"
        )))
    }

    /// Each relative path in the requirements, both as written and relative to the project's root. The latter is `None` outside the root.
    pub fn relative_paths(&self) -> impl Iterator<Item = (&str, Option<PathBuf>)> {
        let normalise = |path: &str| {
            Path::new(path).components().try_fold(self.member().to_owned(), |mut inside, component| match component {
                Component::ParentDir => inside.pop().then_some(inside),
                Component::Normal(name) => Some(inside.join(name)),
                _ => Some(inside),
            })
        };
        self.paths.iter().filter(|path| !path.starts_with('/')).map(move |path| (path.as_str(), normalise(path)))
    }

    /// A cache key for the installed packages. `code` identifies the project's content, and is included only if there are local paths.
    pub(super) fn identity(&self, code: &str) -> String {
        format!("{} {}", self.digest, if self.paths.is_empty() { "" } else { code })
    }
}

fn declared(settings: &Settings) -> Vec<String> {
    settings.all(&["project", "dependencies", "*"]).into_iter().filter_map(|it| Some(it.as_str()?.into())).collect()
}

/// The lines, with those of the files that they include. The installer reports a file that cannot be read.
fn with_included(directory: &Path, lines: &[String]) -> Vec<String> {
    let (mut all, mut seen) = (Vec::new(), BTreeSet::new());
    let mut pending = vec![(directory.to_owned(), lines.to_vec())];
    while let Some((directory, lines)) = pending.pop() {
        let includes = lines.iter().filter(|line| line.starts_with("-r") || line.starts_with("--requirement"));
        for name in includes.filter_map(|line| local_path(line)) {
            if let Ok(file) = directory.join(name).canonicalize()
                && seen.insert(file.clone())
                && let (Some(parent), Ok(Some(text))) = (file.parent(), read_optional(&directory, name))
            {
                pending.push((parent.to_owned(), logical_lines(&text)));
            }
        }
        all.extend(lines);
    }
    all
}

/// The local package sources, relative to the project's directory. A workspace member inherits the sources of its workspace.
fn uv_paths(project: &Project, own: &Settings, workspace: &Settings) -> Vec<String> {
    let to_root = "../".repeat(project.directory.components().count() - project.root.components().count());
    let mut paths = Vec::new();
    for (settings, base) in [(own, ""), (workspace, &to_root)].into_iter().take(if to_root.is_empty() { 1 } else { 2 })
    {
        for (_, source) in settings.entries(&["tool", "uv", "sources"]).iter().filter(|(name, _)| *name != "rekindle") {
            paths.extend(
                source.get("path").and_then(Value::as_str).map(|it| Path::new(base).join(it).display().to_string()),
            );
            // Members depend on each other, so any file of the workspace may be installed.
            paths.extend(source.get("workspace").map(|_| format!("{to_root}.")));
        }
    }
    paths
}

/// Joins continued lines, and drops comments and empty lines.
fn logical_lines(text: &str) -> Vec<String> {
    let joined = text.replace("\r\n", "\n").replace("\\\n", " ");
    let lines = joined.lines().map(|line| line.split(" #").next().unwrap_or_default().trim());
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned).collect()
}

/// Whether a requirement names `rekindle`, including the forms that `pip freeze` prints for a wheel, a git URL or a checkout.
fn is_rekindle(line: &str) -> bool {
    let line = line.to_ascii_lowercase();
    let name = |text: &str| !text.starts_with(['.', '-']) && package_name(text) == "rekindle";
    let file = line.split_whitespace().next().and_then(|word| word.rsplit('/').next()).unwrap_or_default();
    let is_wheel = file.strip_prefix("rekindle-").is_some_and(|rest| rest.starts_with(|it: char| it.is_ascii_digit()));
    let is_url = line.starts_with("git+") && file.split(['@', '#', '.']).next() == Some("rekindle");
    name(&line) || is_wheel || is_url || line.split_once("#egg=").is_some_and(|(_, egg)| name(egg))
}

/// The file or directory that a line names, if any.
fn local_path(line: &str) -> Option<&str> {
    let argument = PATH_OPTIONS.iter().find_map(|option| line.strip_prefix(option));
    let after_name = line.split_once('@').filter(|(name, _)| !name.contains('/')).map(|(_, location)| location);
    let location = argument.or(after_name).unwrap_or(line).trim_start_matches(['=', ' ']);
    let location = location.split([';', '[', '#']).next()?.split(" --").next()?.trim();
    if let Some(path) = location.strip_prefix("file://").or_else(|| location.strip_prefix("file:")) {
        // uv expands this variable to the directory.
        return Some(path.strip_prefix("/${PROJECT_ROOT}/").or(path.strip_prefix("${PROJECT_ROOT}/")).unwrap_or(path));
    }
    let is_path = location.starts_with('.')
        || location.contains('/')
        || ARCHIVE_SUFFIXES.iter().any(|suffix| location.ends_with(suffix));
    let is_remote = location.contains("://") || location.starts_with(['-', '$']);
    (!is_remote && (argument.is_some() || is_path)).then_some(location)
}

#[cfg(test)]
mod tests {
    use super::super::project::tests::tree;
    use super::*;

    fn read(files: &[(&str, &str)]) -> io::Result<Option<Dependencies>> {
        Dependencies::read(&Project::at(tree(files).path()), &Variables::new())
    }

    #[test]
    fn rekindle_itself_is_never_installed() {
        let own = "Rekindle>=0.2\r\nrekindle[test] @ file:///gone\n-e git+https://host/x@1#egg=rekindle&subdirectory=y\n\
                   ../dist/rekindle-0.2.0-py3-none-any.whl\ngit+https://host/rekindle.git@v1\nrekindle==1 \\\n --hash=x\n# six\n";
        assert!(read(&[("requirements.txt", own)]).expect("valid").is_none());
        let others = read(&[("requirements.txt", &format!("{own}rekindle-extras # why"))]).expect("valid");
        assert_eq!(others.expect("one").lines, ["rekindle-extras"]);
    }

    #[test]
    fn paths_are_found_and_decide_whether_the_code_matters() {
        let text = "six==1\n--index-url https://host/\na @ https://host/a.whl\n-r base.txt\n-e ../lib[x]\nb @ ./w/../b\nc.whl\n/opt/d";
        let local = read(&[("requirements.txt", text)]).expect("valid").expect("some");
        let inside: Vec<_> = local.relative_paths().map(|(_, inside)| inside).collect();
        assert_eq!(inside, [Some("base.txt".into()), None, Some("b".into()), Some("c.whl".into())]);
        assert_ne!(local.identity("a"), local.identity("b"));

        let project = |version: u8| {
            let text = format!("[project]\nversion = '{version}'\ndependencies = ['six']");
            read(&[("pyproject.toml", &text)]).expect("valid").expect("some")
        };
        assert_eq!(project(1).identity("a"), project(2).identity("b"));
        let error = read(&[("pyproject.toml", "[project")]).expect_err("invalid");
        assert!(error.to_string().starts_with("pyproject.toml is not valid"), "{error}");
    }
}
