//! The dependencies that a project declares in `uv.lock`, `requirements.txt` or `pyproject.toml`.

use std::io;
use std::path::{Component, Path, PathBuf};

use toml::Value;

use super::project::{Project, Settings, package_name, read_optional};
use super::{Variables, poetry, uv_lock, variable};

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

#[derive(Debug)]
pub struct Dependencies {
    pub(super) project: Project,
    pub(super) source: Source,
    /// The requirements, in the format of `requirements.txt`, without `rekindle`.
    pub(super) lines: Vec<String>,
    /// The versions that `poetry.lock` allows, in the same format.
    pub(super) pins: Vec<String>,
    /// Whether the declared requirements included `rekindle`.
    pub(super) names_rekindle: bool,
    /// The local files and directories that the requirements refer to, as seen from the project's directory.
    paths: Vec<String>,
    /// The digest of the declaring files.
    digest: blake3::Hash,
}

impl Dependencies {
    /// `None` if the project declares nothing but `rekindle`, or if installation is turned off.
    pub fn read(project: &Project, variables: &Variables) -> io::Result<Option<Self>> {
        if variable(INSTALL_VARIABLE, variables).is_some_and(|value| value == "0") {
            return Ok(None);
        }
        let Project { root, directory } = project;
        let (lock, requirements) = (read_optional(root, "uv.lock")?, read_optional(directory, "requirements.txt")?);
        let (settings, workspace) =
            (Settings::read(directory, "pyproject.toml")?, Settings::read(root, "pyproject.toml")?);
        let declared = settings.all(&["project", "dependencies", "*"]);
        let declared: Vec<String> = declared.into_iter().filter_map(|it| Some(it.as_str()?.into())).collect();
        let is_poetry = settings.get(&["tool", "poetry"]).is_some() || directory.join("poetry.lock").is_file();
        let mut pins = Vec::new();
        let (source, mut lines) = match &requirements {
            _ if lock.is_some() && !declared.is_empty() => (Source::Lock, declared),
            Some(text) => (Source::Requirements, logical_lines(text)),
            None if is_poetry && settings.get(&["tool", "uv", "sources"]).is_none() => {
                let lock = Settings::read(directory, "poetry.lock")?;
                pins = poetry::pins(&lock);
                (Source::Poetry, poetry::requirements(&settings, &declared, &lock))
            }
            None => (Source::Project, declared),
        };
        let names_rekindle = lines.extract_if(.., |line| is_rekindle(line)).count() > 0;
        if lines.is_empty() {
            return Ok(None);
        }
        let mut paths: Vec<String> = lines.iter().filter_map(|line| local_path(line)).map(str::to_owned).collect();
        match source {
            Source::Poetry => lines.extend(poetry::indexes(&settings)),
            Source::Lock | Source::Project => paths.extend(uv_paths(project, &settings, &workspace)),
            Source::Requirements => {}
        }
        // A project's version and tool settings change more often than its dependencies.
        let uv = [&settings, &workspace].map(|it| it.get(&["tool", "uv"]).map(ToString::to_string));
        let digest = blake3::hash(format!("{:?}", (source, &lines, &pins, names_rekindle, lock, uv)).as_bytes());
        Ok(Some(Dependencies { project: project.clone(), source, lines, pins, names_rekindle, paths, digest }))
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

    /// Fails if `uv.lock` is out of date with respect to `pyproject.toml`.
    pub fn check_lock(&self) -> io::Result<()> {
        if self.source != Source::Lock {
            return Ok(());
        }
        let lock = Settings::read(&self.project.root, "uv.lock")?;
        let settings = Settings::read(&self.project.directory, "pyproject.toml")?;
        let Some(line) = uv_lock::first_unlocked(&lock, settings.name().unwrap_or_default(), &self.lines) else {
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
