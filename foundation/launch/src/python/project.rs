//! Finds the Python project to which a directory belongs, and the directories from which its packages are imported.

use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};

use globset::GlobBuilder;
use rekindle_files::Links;
use toml::Value;

const MAX_FILE_BYTES: u64 = 32 << 20;
/// The `pyproject.toml` keys with which build backends configure the package directory. `*` stands for each element of an array.
const SOURCE_SETTINGS: [&[&str]; 6] = [
    &["tool", "uv", "build-backend", "module-root"],
    &["tool", "poetry", "packages", "*", "from"],
    &["tool", "setuptools", "package-dir", ""],
    &["tool", "setuptools", "packages", "find", "where", "*"],
    &["tool", "pdm", "build", "package-dir"],
    &["tool", "maturin", "python-source"],
];

/// The location of a project. Both paths are absolute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Project {
    /// The directory that a deployment uploads: the root of the uv workspace, or else `directory`.
    pub root: PathBuf,
    /// Where the project declares its dependencies.
    pub directory: PathBuf,
}

impl Project {
    /// Treats `directory` as a project that is its own root.
    pub fn at(directory: &Path) -> Self {
        Project { root: directory.to_owned(), directory: directory.to_owned() }
    }

    /// The nearest project at or above `start`, and not above `limit`. If there is none, `start` is treated as the project.
    pub fn find(start: &Path, limit: Option<&Path>) -> Self {
        let is_package = start.join("__init__.py").is_file();
        for directory in enclosing(start, limit) {
            let settings = Settings::read(directory, "pyproject.toml").unwrap_or_default();
            // The examples and tests in Rekindle's own checkout are not part of its package.
            if settings.name() == Some("rekindle") {
                break;
            }
            let has = |name: &&str| directory.join(name).is_file();
            let has_requirements = ["pyproject.toml", "requirements.txt"].iter().any(has);
            if settings.is_project() || (has_requirements && (is_package || directory == start)) {
                let root = enclosing(directory, limit).skip(1).find(|root| is_member(directory, root));
                return Project { root: root.unwrap_or(directory).to_owned(), directory: directory.to_owned() };
            }
        }
        Project::at(start)
    }

    /// The directories besides its own that an installation of the project would make importable, such as `src`.
    pub fn source_directories(&self) -> Vec<PathBuf> {
        let settings = self.settings();
        let configured = SOURCE_SETTINGS.iter().flat_map(|keys| settings.all(keys)).filter_map(Value::as_str);
        let is_inside = |path: &&str| {
            Path::new(path).components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
        };
        // With an `__init__.py`, `src` is a package itself.
        let has_src = settings.is_project() && !self.directory.join("src/__init__.py").exists();
        let mut found: Vec<PathBuf> = Vec::new();
        for path in configured.filter(is_inside).chain(has_src.then_some("src")) {
            let path = self.directory.join(path);
            if path.is_dir() && path != self.directory && !found.contains(&path) {
                found.push(path);
            }
        }
        found
    }

    /// The members of the uv workspace that has its root here.
    pub fn members(&self) -> Vec<Project> {
        let settings = self.settings();
        let patterns = settings.all(&["tool", "uv", "workspace", "members", "*"]);
        let mut members = Vec::new();
        for pattern in patterns.into_iter().filter_map(Value::as_str) {
            let expand = |parents: Vec<PathBuf>, segment: &str| {
                let children = parents.iter().flat_map(std::fs::read_dir).flatten().flatten();
                children.filter(|it| matches(segment, it.file_name().as_ref())).map(|it| it.path()).collect()
            };
            let segments = pattern.split('/').filter(|segment| !matches!(*segment, "" | "."));
            members.extend(segments.fold(vec![self.directory.clone()], expand));
        }
        members.sort();
        members.retain(|member| member.is_dir() && is_member(member, &self.directory));
        members.into_iter().map(|directory| Project { root: self.root.clone(), directory }).collect()
    }

    /// The name and version that `importlib.metadata` would report for the installed project.
    pub(super) fn distribution(&self) -> Option<(String, String)> {
        let settings = self.settings();
        let version = settings.text(&["project", "version"]).or(settings.text(&["tool", "poetry", "version"]));
        let is_plain = |text: &&str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-+!".contains(&byte));
        Some((settings.name().filter(is_plain)?.to_owned(), version.filter(is_plain).unwrap_or("0").to_owned()))
    }

    /// An invalid file is reported when the dependencies are read.
    fn settings(&self) -> Settings {
        Settings::read(&self.directory, "pyproject.toml").unwrap_or_default()
    }
}

/// `start` and the directories above it that may be the root of its project, nearest first.
///
/// The search ends at `limit` or at a repository's root. It never ascends into the home, temporary or root directory, where a stray file
/// would turn the whole directory into a project.
pub fn enclosing<'a>(start: &'a Path, limit: Option<&'a Path>) -> impl Iterator<Item = &'a Path> {
    let shared = [std::env::home_dir(), Some(std::env::temp_dir()), Some("/".into())];
    let shared: Vec<PathBuf> = shared.into_iter().flatten().filter_map(|path| path.canonicalize().ok()).collect();
    std::iter::successors(Some(start), move |directory| {
        let is_last = Some(*directory) == limit || directory.join(".git").exists();
        directory.parent().filter(|parent| !is_last && !shared.iter().any(|shared| shared == parent))
    })
}

fn is_member(directory: &Path, root: &Path) -> bool {
    let (settings, path) = (Settings::read(root, "pyproject.toml").unwrap_or_default(), directory.strip_prefix(root));
    let is_listed = |list| {
        let patterns = settings.all(&["tool", "uv", "workspace", list, "*"]);
        patterns.into_iter().filter_map(Value::as_str).any(|it| path.as_ref().is_ok_and(|path| matches(it, path)))
    };
    is_listed("members") && !is_listed("exclude")
}

fn matches(pattern: &str, path: &Path) -> bool {
    let glob = GlobBuilder::new(pattern.trim_start_matches("./").trim_end_matches('/')).literal_separator(true).build();
    glob.is_ok_and(|glob| glob.compile_matcher().is_match(path))
}

/// The text of a file, or `None` if it does not exist.
pub(super) fn read_optional(directory: &Path, name: &str) -> io::Result<Option<String>> {
    match rekindle_files::read_text(&directory.join(name), MAX_FILE_BYTES, Links::Followed) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => text.map(Some).map_err(|error| io::Error::other(format!("cannot read {name}: {error}"))),
    }
}

/// The content of a TOML file, such as `pyproject.toml` or a lock file. It is empty if the file does not exist.
#[derive(Debug, Default)]
pub(super) struct Settings(Option<Value>);

impl Settings {
    pub(super) fn read(directory: &Path, name: &str) -> io::Result<Self> {
        let Some(text) = read_optional(directory, name)? else { return Ok(Settings(None)) };
        let table = text.parse().map_err(|error: toml::de::Error| {
            let problem = rekindle_files::syntax_error(&text, error.span().unwrap_or_default().start, error.message());
            io::Error::other(format!("{name} is not valid: {problem}"))
        })?;
        Ok(Settings(Some(Value::Table(table))))
    }

    /// The values under these keys, of which `*` stands for each element of an array.
    pub(super) fn all(&self, keys: &[&str]) -> Vec<&Value> {
        keys.iter().fold(self.0.iter().collect(), |values: Vec<&Value>, key| match *key {
            "*" => values.into_iter().filter_map(Value::as_array).flatten().collect(),
            key => values.into_iter().filter_map(|value| value.get(key)).collect(),
        })
    }

    pub(super) fn get(&self, keys: &[&str]) -> Option<&Value> {
        self.all(keys).into_iter().next()
    }

    pub(super) fn text(&self, keys: &[&str]) -> Option<&str> {
        self.get(keys)?.as_str()
    }

    /// The entries of a table, in which an array counts as several entries with one name.
    pub(super) fn entries(&self, keys: &[&str]) -> Vec<(&str, &Value)> {
        let table = self.get(keys).and_then(Value::as_table).into_iter().flatten();
        let each = table.map(|(name, value)| (name, value.as_array().map_or(std::slice::from_ref(value), |it| it)));
        each.flat_map(|(name, values)| values.iter().map(move |value| (name.as_str(), value))).collect()
    }

    pub(super) fn name(&self) -> Option<&str> {
        self.text(&["project", "name"]).or(self.text(&["tool", "poetry", "name"]))
    }

    /// A `pyproject.toml` may also hold nothing but the settings of a linter.
    fn is_project(&self) -> bool {
        self.get(&["project"]).or(self.get(&["tool", "poetry"])).is_some()
    }
}

/// The normalised name with which a requirement begins.
pub(super) fn package_name(requirement: &str) -> String {
    let mut words = requirement.trim_start().split(|it: char| !it.is_ascii_alphanumeric() && !"-_.".contains(it));
    let parts = words.next().unwrap_or_default().split(['-', '_', '.']).filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join("-").to_ascii_lowercase()
}

/// The normalised extras of a requirement.
pub(super) fn extras(requirement: &str) -> Vec<String> {
    let listed = requirement.split_once('[').and_then(|(_, rest)| rest.split_once(']')).map_or("", |(list, _)| list);
    listed.split(',').map(package_name).filter(|extra| !extra.is_empty()).collect()
}

/// The environment marker of a requirement; empty if it has none.
pub(super) fn marker(requirement: &str) -> &str {
    requirement.split_once(';').and_then(|(_, rest)| rest.split(" --").next()).unwrap_or_default().trim()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::python) fn tree(files: &[(&str, &str)]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().expect("a directory");
        for (name, text) in files {
            let path = directory.path().join(name);
            std::fs::create_dir_all(path.parent().expect("a parent")).expect("writable");
            std::fs::write(path, text).expect("writable");
        }
        directory
    }

    #[test]
    fn the_nearest_project_or_its_workspace_is_the_root() {
        let tree = tree(&[
            ("mono/pyproject.toml", "[tool.uv.workspace]\nmembers = ['apps/*']\nexclude = ['apps/old']"),
            ("mono/apps/shop/pyproject.toml", "[project]\nname = 'shop'"),
            ("mono/apps/shop/src/shop/__init__.py", ""),
            ("mono/apps/shop/tool/requirements.txt", ""),
            ("mono/apps/shop/clone/.git/HEAD", ""),
            ("mono/apps/old/pyproject.toml", "[tool.poetry]\npackages = [{include = 'old', from = 'lib'}]"),
            ("mono/apps/old/lib/old/__init__.py", ""),
            ("mono/scripts/app.py", ""),
        ]);
        let at = |path: &str| tree.path().join("mono").join(path);
        let project = |root, directory| Project { root: at(root), directory: at(directory) };
        let find = |path| Project::find(&at(path), None);
        assert_eq!(find("apps/shop/src/shop"), project("", "apps/shop"));
        assert_eq!(find("apps/old/lib/old"), project("apps/old", "apps/old"));
        for alone in ["apps/shop/tool", "apps/shop/clone", "scripts"] {
            assert_eq!(find(alone), project(alone, alone));
        }
        assert_eq!(Project::find(&at("apps/shop"), Some(&at("apps/shop"))), project("apps/shop", "apps/shop"));
        assert_eq!(find("").members(), [project("", "apps/shop")]);
        assert_eq!(find("apps/shop").source_directories(), [at("apps/shop/src")]);
        assert_eq!(find("apps/old").source_directories(), [at("apps/old/lib")]);
    }
}
