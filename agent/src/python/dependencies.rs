//! What an app's directory declares in `uv.lock`, `requirements.txt` or `pyproject.toml`.

use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};

use rekindle_files::Links;

use super::{Variables, variable};

/// With the value `0`, in the environment of an app or an agent, nothing is installed.
pub const INSTALL_VARIABLE: &str = "REKINDLE_INSTALL_DEPENDENCIES";
const MAX_FILE_BYTES: u64 = 32 << 20;
const ARCHIVE_SUFFIXES: [&str; 3] = [".whl", ".tar.gz", ".zip"];
/// Options of a requirements file whose argument may be a path.
const PATH_OPTIONS: [&str; 8] = ["--requirement", "--constraint", "--editable", "--find-links", "-r", "-c", "-e", "-f"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Lock,
    Requirements,
    Project,
}

#[derive(Debug)]
pub struct Dependencies {
    pub(super) directory: PathBuf,
    pub(super) source: Source,
    /// In the format of `requirements.txt`, without `rekindle`.
    pub(super) lines: Vec<String>,
    /// Whether `rekindle` was among them.
    pub(super) names_rekindle: bool,
    /// Files and directories that they refer to, as written.
    paths: Vec<String>,
    /// Of the declaring files.
    digest: blake3::Hash,
}

impl Dependencies {
    /// `None` if the directory declares nothing but `rekindle`, or if installation is turned off.
    pub fn read(directory: &Path, variables: &Variables) -> io::Result<Option<Self>> {
        if variable(INSTALL_VARIABLE, variables).is_some_and(|value| value == "0") {
            return Ok(None);
        }
        let read = |name: &str| match rekindle_files::read_text(&directory.join(name), MAX_FILE_BYTES, Links::Followed)
        {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            text => text.map(Some).map_err(|error| io::Error::other(format!("cannot read {name}: {error}"))),
        };
        let (lock, requirements, project) = (read("uv.lock")?, read("requirements.txt")?, read("pyproject.toml")?);
        let table: toml::Table = project.as_deref().unwrap_or_default().parse().map_err(|error: toml::de::Error| {
            let offset = error.span().unwrap_or_default().start;
            let problem = rekindle_files::syntax_error(project.as_deref().unwrap_or_default(), offset, error.message());
            io::Error::other(format!("pyproject.toml is not valid: {problem}"))
        })?;
        let table = toml::Value::Table(table);
        let lookup = |keys: &[&str]| keys.iter().try_fold(&table, |value, key| value.get(*key));
        let declared = lookup(&["project", "dependencies"]).and_then(toml::Value::as_array);
        let declared: Vec<String> = declared.into_iter().flatten().filter_map(|it| Some(it.as_str()?.into())).collect();
        let (source, mut lines) = match &requirements {
            _ if lock.is_some() && !declared.is_empty() => (Source::Lock, declared),
            Some(text) => (Source::Requirements, logical_lines(text)),
            None => (Source::Project, declared),
        };
        let names_rekindle = lines.extract_if(.., |line| is_rekindle(line)).count() > 0;
        let mut paths: Vec<String> = lines.iter().filter_map(|line| local_path(line)).map(str::to_owned).collect();
        if source != Source::Requirements {
            let sources = lookup(&["tool", "uv", "sources"]).and_then(toml::Value::as_table).into_iter().flatten();
            let others = sources.filter(|(name, _)| *name != "rekindle");
            paths.extend(others.filter_map(|(_, source)| Some(source.get("path")?.as_str()?.to_owned())));
        }
        // A project's version and tool settings change more often than its dependencies.
        let uv = lookup(&["tool", "uv"]).map(ToString::to_string);
        let digest = blake3::hash(format!("{:?}", (source, &lines, names_rekindle, lock, uv)).as_bytes());
        let dependencies = Dependencies { directory: directory.into(), source, lines, names_rekindle, paths, digest };
        Ok(Some(dependencies).filter(|it| !it.lines.is_empty()))
    }

    /// The file that declares them.
    pub fn file(&self) -> &'static str {
        match self.source {
            Source::Lock => "uv.lock",
            Source::Requirements => "requirements.txt",
            Source::Project => "pyproject.toml",
        }
    }

    /// The relative paths that they refer to, as written and normalised. The latter is `None` outside the directory.
    pub fn relative_paths(&self) -> impl Iterator<Item = (&str, Option<PathBuf>)> {
        let normalise = |path: &str| {
            Path::new(path).components().try_fold(PathBuf::new(), |mut inside, component| match component {
                Component::ParentDir => inside.pop().then_some(inside),
                Component::Normal(name) => Some(inside.join(name)),
                _ => Some(inside),
            })
        };
        self.paths.iter().filter(|path| !path.starts_with('/')).map(move |path| (path.as_str(), normalise(path)))
    }

    /// Identifies what would be installed. `code` identifies the directory's content, which matters if they refer to files.
    pub(super) fn identity(&self, code: &str) -> String {
        format!("{} {}", self.digest, if self.paths.is_empty() { "" } else { code })
    }
}

/// Joins continued lines, and drops comments and empty lines.
fn logical_lines(text: &str) -> Vec<String> {
    let joined = text.replace("\r\n", "\n").replace("\\\n", " ");
    let lines = joined.lines().map(|line| line.split(" #").next().unwrap_or_default().trim());
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned).collect()
}

/// Also recognises what `pip freeze` prints for a wheel, a git URL or a checkout.
fn is_rekindle(line: &str) -> bool {
    let line = line.to_ascii_lowercase();
    let name = |text: &str| {
        text.split(|it: char| !it.is_ascii_alphanumeric() && !"-_.".contains(it)).next() == Some("rekindle")
    };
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
    use super::*;

    fn read(files: &[(&str, &str)]) -> io::Result<Option<Dependencies>> {
        let directory = tempfile::tempdir().expect("a directory");
        for (name, text) in files {
            std::fs::write(directory.path().join(name), text).expect("writable");
        }
        Dependencies::read(directory.path(), &Variables::new())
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
