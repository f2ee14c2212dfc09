//! Translates Poetry's dependencies, sources and lock file to the format of `requirements.txt`, so that agents need no Poetry.

use std::io;

use toml::Value;

use super::project::{Settings, extras, marker, package_name};

/// The requirements of a project, of which `declared` are its `project.dependencies`.
pub(super) fn requirements(project: &Settings, declared: &[String], lock: &Settings) -> Vec<String> {
    let own = main_dependencies(project);
    if declared.is_empty() {
        return own.into_iter().map(|(name, value)| requirement(name, value, lock)).collect();
    }
    // If `project.dependencies` exists, Poetry's table only specifies where each package comes from.
    let with_origin = |line: &String| {
        let name = package_name(line);
        let details = own.iter().find(|(other, _)| package_name(other) == name).map(|(_, details)| *details);
        let located = located(&name, &extras(line).join(","), details, locked_source(&name, lock));
        located.map_or_else(|| line.clone(), |located| with_marker(located, marker(line)))
    };
    declared.iter().map(with_origin).collect()
}

/// The same requirements, with names in place of paths and URLs.
pub(super) fn named_requirements(project: &Settings, declared: &[String], lock: &Settings) -> Vec<String> {
    let mut names: Vec<String> = declared.iter().map(|line| package_name(line)).collect();
    if declared.is_empty() {
        names.extend(main_dependencies(project).into_iter().map(|(name, _)| package_name(name)));
    }
    let by_name = |(name, line): (String, String)| {
        if line.contains(['/', '@']) {
            with_marker(name + &bracketed(&extras(&line).join(",")), marker(&line))
        } else {
            line
        }
    };
    names.into_iter().zip(requirements(project, declared, lock)).map(by_name).collect()
}

fn main_dependencies(project: &Settings) -> Vec<(&str, &Value)> {
    let mut own = project.entries(&["tool", "poetry", "dependencies"]);
    own.extend(project.entries(&["tool", "poetry", "group", "main", "dependencies"]));
    own.retain(|(name, value)| *name != "python" && value.get("optional").and_then(Value::as_bool) != Some(true));
    own
}

/// The packages that the project binds to a source, each with the source's name.
pub(super) fn assignments(project: &Settings) -> Vec<(String, &str)> {
    let own = main_dependencies(project).into_iter();
    let bound = own.filter_map(|(name, value)| Some((package_name(name), text(value, "source")?)));
    bound.filter(|(name, _)| name != "rekindle").collect()
}

/// The index of a project without a lock file; `None` for the public one. It fails if there are several, among which an installer would not choose
/// as Poetry does.
pub(super) fn only_index(project: &Settings) -> io::Result<Option<String>> {
    let sources = project.all(&["tool", "poetry", "source", "*"]);
    let is_primary = |source: &&Value| {
        let is_secondary = source.get("secondary").and_then(Value::as_bool) == Some(true);
        matches!(text(source, "priority"), None | Some("primary" | "default")) && !is_secondary
    };
    // A primary source disables PyPI, unless PyPI is listed too.
    let main = sources.iter().copied().find(is_primary);
    let main_name = main.and_then(|source| text(source, "name")).unwrap_or("PyPI");
    let searched = sources.iter().filter(|source| text(source, "priority") != Some("explicit"));
    let bound = assignments(project).into_iter().map(|(_, source)| source);
    let mut used = searched.filter_map(|source| text(source, "name")).chain(bound);
    match used.find(|name| !name.eq_ignore_ascii_case(main_name)) {
        None => Ok(main.and_then(|source| text(source, "url")).map(str::to_owned)),
        Some(other) => Err(io::Error::other(format!(
            "pyproject.toml uses the sources `{main_name}` and `{other}`, and without poetry.lock a package could come from the \
             wrong one\nhint: run `poetry lock`, and do not ignore poetry.lock"
        ))),
    }
}

/// The locked versions of the packages that come from an index, as constraints.
pub(super) fn pins(lock: &Settings) -> Vec<String> {
    let packages = lock.all(&["package", "*"]);
    let pin = |package: &&Value| {
        let (name, version) = (text(package, "name")?, text(package, "version")?);
        let origin = package.get("source").and_then(|source| text(source, "type"));
        // A package that is locked at several versions can be pinned only if markers tell them apart.
        let is_only = packages.iter().filter(|other| text(other, "name") == Some(name)).count() == 1;
        let marker = if is_only { "" } else { main_marker(package)? };
        let is_pinned = matches!(origin, None | Some("legacy")) && name != "rekindle";
        is_pinned.then(|| with_marker(format!("{name}=={version}"), marker))
    };
    packages.iter().filter_map(pin).collect()
}

/// The marker under which the main dependencies need a locked package.
pub(super) fn main_marker(package: &Value) -> Option<&str> {
    package.get("markers").and_then(|markers| markers.as_str().or(text(markers, "main")))
}

pub(super) fn text<'a>(table: &'a Value, key: &str) -> Option<&'a str> {
    table.get(key)?.as_str()
}

fn requirement(name: &str, value: &Value, lock: &Settings) -> String {
    let extras = value.get("extras").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str);
    let extras = extras.collect::<Vec<_>>().join(",");
    let line = located(name, &extras, Some(value), locked_source(name, lock)).unwrap_or_else(|| {
        // A requirement cannot express alternatives. The lock file pins one, and otherwise the last is the newest.
        let mut alternatives = alternatives(value.as_str().or(text(value, "version")).unwrap_or("*"));
        let is_pinned = alternatives.len() > 1 && locked(name, lock).is_some();
        let clauses = alternatives.pop().filter(|_| !is_pinned).unwrap_or_default();
        let clauses: Vec<String> = clauses.iter().map(|(operator, version)| format!("{operator}{version}")).collect();
        format!("{name}{}{}", bracketed(&extras), clauses.join(","))
    });
    let platform = text(value, "platform").map(|platform| format!("sys_platform == '{platform}'"));
    let markers = [text(value, "markers").map(str::to_owned), text(value, "python").map(python_marker), platform];
    let markers: Vec<String> =
        markers.iter().flatten().filter(|it| !it.is_empty()).map(|it| format!("({it})")).collect();
    with_marker(line, &markers.join(" and "))
}

fn locked_source<'a>(name: &str, lock: &'a Settings) -> Option<&'a Value> {
    locked(name, lock)?.get("source")
}

pub(super) fn locked<'a>(name: &str, lock: &'a Settings) -> Option<&'a Value> {
    let is_it = |package: &&Value| text(package, "name").map(package_name) == Some(package_name(name));
    lock.all(&["package", "*"]).into_iter().find(is_it)
}

/// The requirement for a package that comes from a path, a URL or git.
pub(super) fn located(name: &str, extras: &str, details: Option<&Value>, source: Option<&Value>) -> Option<String> {
    let extras = bracketed(extras);
    let (detail, recorded) = (|key| text(details?, key), |key| text(source?, key));
    if package_name(name) == "rekindle" {
        return None;
    }
    // `project.dependencies` has absolute paths, and the lock file relative ones.
    let locked_path = recorded("url").filter(|_| matches!(recorded("type"), Some("directory" | "file")));
    if let Some(path) = detail("path").or(detail("file")).or(locked_path) {
        return Some(format!("{}{path}{extras}", if path.starts_with(['.', '/']) { "" } else { "./" }));
    }
    if let Some(url) = detail("git").or(recorded("url").filter(|_| recorded("type") == Some("git"))) {
        let url = if url.contains("://") { url.to_owned() } else { format!("ssh://{}", url.replacen(':', "/", 1)) };
        let revision = recorded("resolved_reference").or(detail("rev")).or(detail("tag")).or(detail("branch"));
        let revision = revision.map_or_default(|revision| format!("@{revision}"));
        let inside = detail("subdirectory").or(recorded("subdirectory")).map(|path| format!("#subdirectory={path}"));
        let url = url.trim_start_matches("git+");
        return Some(format!("{name}{extras} @ git+{url}{revision}{}", inside.unwrap_or_default()));
    }
    let locked_url = recorded("url").filter(|_| recorded("type") == Some("url"));
    detail("url").or(locked_url).map(|url| format!("{name}{extras} @ {url}"))
}

fn bracketed(extras: &str) -> String {
    if extras.is_empty() { String::new() } else { format!("[{extras}]") }
}

pub(super) fn with_marker(line: String, marker: &str) -> String {
    if marker.trim().is_empty() { line } else { format!("{line} ; {}", marker.trim()) }
}

fn python_marker(constraint: &str) -> String {
    let clause = |(operator, version): &(&str, String)| {
        let variable = if version.matches('.').count() > 1 { "python_full_version" } else { "python_version" };
        format!("{variable} {operator} '{version}'")
    };
    let all = |clauses: &Vec<_>| clauses.iter().map(clause).collect::<Vec<_>>().join(" and ");
    alternatives(constraint).iter().map(all).collect::<Vec<_>>().join(" or ")
}

/// Whether the release numbers of a version are within the bounds of a constraint.
pub(super) fn allows(constraint: &str, version: &str) -> bool {
    let holds = |(operator, bound): &(&str, String)| {
        let (mut own, mut other) = (release(version), release(bound));
        let length = if bound.ends_with('*') { other.len() } else { own.len().max(other.len()) };
        own.resize(length, 0);
        other.resize(length, 0);
        match *operator {
            "<" => own < other,
            "<=" => own <= other,
            ">" => own > other,
            ">=" | "~=" => own >= other,
            "!=" => own != other,
            _ => own == other,
        }
    };
    constraint.is_empty() || alternatives(constraint).iter().any(|clauses| clauses.iter().all(holds))
}

fn release(version: &str) -> Vec<u64> {
    let numbers = version.trim_start_matches('v').split(|it: char| !it.is_ascii_digit() && it != '.').next();
    numbers.unwrap_or_default().split('.').map_while(|it| it.parse().ok()).collect()
}

/// A constraint such as `^1.2 || >=3, <4`, as alternatives of standard operators and versions.
fn alternatives(constraint: &str) -> Vec<Vec<(&str, String)>> {
    constraint.split('|').filter(|part| !part.trim().is_empty()).map(clauses).collect()
}

fn clauses(constraint: &str) -> Vec<(&str, String)> {
    let (mut clauses, mut operator) = (Vec::new(), "");
    for word in constraint.split([',', ' ']).filter(|word| !word.is_empty()) {
        let version = word.trim_start_matches(['^', '~', '<', '>', '=', '!']);
        if version.len() < word.len() {
            operator = &word[..word.len() - version.len()];
        }
        if version.is_empty() {
            continue;
        }
        match std::mem::take(&mut operator) {
            _ if version == "*" => {}
            "" | "=" => clauses.push(("==", version.to_owned())),
            range @ ("^" | "~") => clauses.extend([(">=", version.to_owned()), ("<", upper_bound(range, version))]),
            standard => clauses.push((standard, version.to_owned())),
        }
    }
    clauses
}

/// The exclusive upper bound of a range: `^` fixes the version up to its first non-zero component, and `~` its first two components.
fn upper_bound(operator: &str, version: &str) -> String {
    let mut numbers = release(version);
    let last_kept = if operator == "^" { numbers.iter().position(|number| *number > 0).unwrap_or(2) } else { 1 };
    numbers.truncate(last_kept + 1);
    if let Some(last) = numbers.last_mut() {
        *last = last.saturating_add(1);
    }
    numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(".")
}

#[cfg(test)]
mod tests {
    use super::super::project::tests::tree;
    use super::*;

    fn settings(text: &str) -> Settings {
        Settings::read(tree(&[("file", text)]).path(), "file").expect("valid")
    }

    #[test]
    fn constraints_mean_what_they_mean_to_poetry() {
        for (constraint, standard) in [
            ("^1.2.3", ">=1.2.3,<2"),
            ("^0.2.3", ">=0.2.3,<0.3"),
            ("^0.0.3", ">=0.0.3,<0.0.4"),
            ("^0.0", ">=0.0,<0.1"),
            ("^2.0b1", ">=2.0b1,<3"),
            ("~1.2.3", ">=1.2.3,<1.3"),
            ("~1", ">=1,<2"),
            ("~=1.2", "~=1.2"),
            ("1.2.*", "==1.2.*"),
            (">= 1.2, != 1.3 <1.5", ">=1.2,!=1.3,<1.5"),
            ("^1 || ^3", ">=3,<4"),
            ("*", ""),
        ] {
            assert_eq!(requirement("a", &constraint.into(), &Settings::default()), format!("a{standard}"));
        }
    }

    #[test]
    fn tables_sources_and_the_lock_file_are_translated() {
        let project = settings(
            "[tool.poetry]\nsource = [{name = 'own', url = 'https://own/'}, {name = 'x', url = 'https://x/', priority = 'explicit'}]
             [tool.poetry.dependencies]
             python = '^3.10'
             a = {version = '1', extras = ['x'], python = '<3.12'}
             b = [{version = '1', platform = 'linux'}, {version = '2', markers = 'os_name == \"nt\"'}]
             c = {path = 'libs/c'}
             d = {git = 'git@host:team/d.git', branch = 'main'}
             e = {version = '1', optional = true}",
        );
        let lock = settings(
            "package = [{name = 'a', version = '1.0'}, {name = 'b', version = '1'}, {name = 'b', version = '2'},
             {name = 'd', version = '1', source = {type = 'git', resolved_reference = 'f00'}},
             {name = 'f', version = '1', source = {type = 'directory', url = 'libs/f'}}]",
        );
        let expected = [
            "a[x]==1 ; (python_version < '3.12')",
            "b==1 ; (sys_platform == 'linux')",
            "b==2 ; (os_name == \"nt\")",
            "./libs/c",
            "d @ git+ssh://git@host/team/d.git@f00",
        ];
        assert_eq!(requirements(&project, &[], &lock), expected);
        let declared = ["a (>=1,<2)", "f[y] @ file:///home/ada/shop/libs/f"].map(str::to_owned);
        assert_eq!(requirements(&project, &declared, &lock), ["a (>=1,<2)", "./libs/f[y]"]);
        assert_eq!(only_index(&project).expect("one").as_deref(), Some("https://own/"));
        assert_eq!(pins(&lock), ["a==1.0"]);
    }
}
