//! Selects the packages of `poetry.lock` that a project needs, so that no installer has to choose a version or an index.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;

use toml::Value;

use super::poetry::{self, text, with_marker};
use super::project::{Settings, extras, marker, package_name};

pub(super) const HINT: &str = "hint: `poetry lock`, of Poetry 2 or later, updates poetry.lock";
const TRUE_MARKER: &str = "python_version >= '3'";
const FALSE_MARKER: &str = "python_version < '3'";

/// Packages that one command installs, without their dependencies.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Origin {
    /// `None` stands for the host's default index, and for paths and URLs.
    pub(super) index: Option<String>,
    pub(super) has_hashes: bool,
}

/// Environment markers that must all hold.
type Condition = BTreeSet<String>;

struct Need {
    name: String,
    constraint: String,
    extras: Vec<String>,
    condition: Condition,
}

/// The requirement lines for `roots` and all that they need.
pub(super) fn select(
    project: &Settings,
    lock: &Settings,
    roots: &[String],
) -> io::Result<BTreeMap<Origin, Vec<String>>> {
    check(project, lock, roots)?;
    let packages = lock.all(&["package", "*"]);
    let mut batches: BTreeMap<Origin, Vec<String>> = BTreeMap::new();
    for (at, conditions) in walk(&packages, roots) {
        if text(packages[at], "name") != Some("rekindle") {
            let (origin, line) = requirement(packages[at], &conditions, lock)?;
            batches.entry(origin).or_default().push(line);
        }
    }
    Ok(batches)
}

fn check(project: &Settings, lock: &Settings, roots: &[String]) -> io::Result<()> {
    let stale = |change: String| {
        Err(io::Error::other(format!("poetry.lock is out of date: it was made before pyproject.toml {change}\n{HINT}")))
    };
    // Poetry omits a package whose marker holds for none of the project's Python versions.
    let mut unconditional = roots.iter().filter(|line| marker(line).is_empty() && package_name(line) != "rekindle");
    if let Some(line) = unconditional.find(|line| poetry::locked(line, lock).is_none()) {
        return stale(format!("required `{line}`"));
    }
    for (name, source) in poetry::assignments(project) {
        let mut versions = lock.all(&["package", "*"]);
        versions.retain(|package| is_named(package, &name));
        let is_from_source = |package: &&Value| {
            let reference = package.get("source").and_then(|it| text(it, "reference"));
            reference.unwrap_or("PyPI").eq_ignore_ascii_case(source)
        };
        if !versions.is_empty() && !versions.iter().any(is_from_source) {
            return stale(format!("took `{name}` from the source `{source}`"));
        }
    }
    Ok(())
}

fn is_named(package: &Value, name: &str) -> bool {
    text(package, "name").is_some_and(|own| package_name(own) == name)
}

/// For each needed package, by its position, the alternative conditions under which it is needed.
fn walk(packages: &[&Value], roots: &[String]) -> BTreeMap<usize, BTreeSet<Condition>> {
    let root = |line: &String| {
        let head = line.split(';').next().unwrap_or_default();
        let constraint = head.find(['<', '>', '=', '!', '~']).map_or("", |at| &head[at..]).replace(')', "");
        let condition = and(&Condition::new(), marker(line), &[]);
        Need { name: package_name(line), constraint, extras: extras(line), condition }
    };
    let mut pending: VecDeque<Need> = roots.iter().map(root).collect();
    let mut visited: BTreeMap<(usize, Vec<String>), Vec<Condition>> = BTreeMap::new();
    let mut needed: BTreeMap<usize, BTreeSet<Condition>> = BTreeMap::new();
    while let Some(need) = pending.pop_front() {
        for (at, own_marker) in candidates(packages, &need) {
            let condition = and(&need.condition, own_marker, &[]);
            let known = visited.entry((at, need.extras.clone())).or_default();
            if !known.iter().any(|weaker| weaker.is_subset(&condition)) {
                pending.extend(dependencies(packages[at], &need.extras, &condition));
                known.push(condition.clone());
                needed.entry(at).or_default().insert(condition);
            }
        }
    }
    needed
}

/// The locked versions that meet a need, each with the marker that tells it from the others.
fn candidates<'a>(packages: &[&'a Value], need: &Need) -> Vec<(usize, &'a str)> {
    let named: Vec<usize> = (0..packages.len()).filter(|at| is_named(packages[*at], &need.name)).collect();
    if let [only] = named[..] {
        return vec![(only, "")];
    }
    let marked: Vec<_> = named.iter().filter_map(|at| Some((*at, poetry::main_marker(packages[*at])?))).collect();
    if !marked.is_empty() {
        return marked;
    }
    // Poetry 1 records no markers, and lists the versions in ascending order.
    let is_allowed = |at: &usize| poetry::allows(&need.constraint, text(packages[*at], "version").unwrap_or_default());
    named.into_iter().rfind(is_allowed).map(|at| (at, "")).into_iter().collect()
}

fn dependencies(package: &Value, wanted: &[String], condition: &Condition) -> Vec<Need> {
    let table = |key| package.get(key).and_then(Value::as_table).into_iter().flatten();
    let names = |list: &Value| -> Vec<String> {
        list.as_array().into_iter().flatten().filter_map(Value::as_str).map(package_name).collect()
    };
    let chosen = table("extras").filter(|(extra, _)| wanted.contains(&package_name(extra)));
    let activated: Vec<String> = chosen.flat_map(|(_, members)| names(members)).collect();
    let mut needs = Vec::new();
    for (name, value) in table("dependencies") {
        for entry in value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice) {
            let (name, marker) = (package_name(name), text(entry, "markers").unwrap_or_default());
            let is_optional = entry.get("optional").and_then(Value::as_bool) == Some(true);
            if !is_optional || activated.contains(&name) || (marker.contains("extra") && !wanted.is_empty()) {
                needs.push(Need {
                    name,
                    constraint: entry.as_str().or(text(entry, "version")).unwrap_or("*").to_owned(),
                    extras: entry.get("extras").map_or_default(names),
                    condition: and(condition, marker, wanted),
                });
            }
        }
    }
    needs
}

/// Adds a marker to a condition. Its comparisons with `extra` are evaluated here, because they mean nothing outside their package.
fn and(condition: &Condition, marker: &str, extras: &[String]) -> Condition {
    let (mut evaluated, mut rest) = (String::new(), marker);
    while let Some((before, comparison)) = rest.split_once("extra ")
        && let [operator, extra, after] = comparison.splitn(3, ['"', '\'']).collect::<Vec<_>>()[..]
    {
        let holds = extras.contains(&package_name(extra)) == (operator.trim() == "==");
        evaluated.extend([before, if holds { TRUE_MARKER } else { FALSE_MARKER }]);
        rest = after;
    }
    evaluated.push_str(rest);
    let added = (!evaluated.is_empty() && evaluated != TRUE_MARKER).then(|| format!("({evaluated})"));
    condition.iter().cloned().chain(added).collect()
}

fn requirement(package: &Value, conditions: &BTreeSet<Condition>, lock: &Settings) -> io::Result<(Origin, String)> {
    let name = text(package, "name").unwrap_or_default();
    let source = |key| text(package.get("source")?, key);
    let pin = text(package, "version").map(|version| format!("{name}=={version}"));
    let (line, index) = match (source("type"), source("url")) {
        (None, None) => (pin, None),
        (Some("legacy"), Some(url)) => (pin, Some(url.to_owned())),
        _ => (poetry::located(name, "", None, package.get("source")), None),
    };
    let unknown = || io::Error::other(format!("poetry.lock has no version or usable source for `{name}`\n{HINT}"));
    let all = |condition: &Condition| condition.iter().cloned().collect::<Vec<_>>().join(" and ");
    let is_always_needed = conditions.contains(&Condition::new());
    let alternatives: Vec<String> = conditions.iter().filter(|_| !is_always_needed).map(all).collect();
    let mut line = with_marker(line.ok_or_else(unknown)?, &alternatives.join(" or "));

    let files = package.get("files").or_else(|| lock.get(&["metadata", "files", name])).and_then(Value::as_array);
    let hashes: Vec<&str> = files.into_iter().flatten().filter_map(|file| text(file, "hash")).collect();
    // Installers reject weak hashes, which some indexes publish. Such a package is still bound to its index.
    let is_strong = |hash: &&str| ["sha256:", "sha384:", "sha512:"].iter().any(|kind| hash.starts_with(kind));
    let has_hashes = hashes.iter().any(is_strong);
    line.extend(hashes.into_iter().filter(is_strong).flat_map(|hash| [" --hash=", hash]));
    Ok((Origin { index, has_hashes }, line))
}
