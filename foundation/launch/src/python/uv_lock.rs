//! Detects an outdated `uv.lock` by finding a requirement of `pyproject.toml` that it lacks. `uv lock --check` would need the indexes, and
//! every path that the project names.

use toml::Value;

use super::project::{Settings, package_name};

/// The first of a project's requirements that the lock file does not record.
pub(super) fn first_unlocked<'a>(lock: &Settings, project: &str, requirements: &'a [String]) -> Option<&'a str> {
    let is_named = |entry: &Value, name: &str| text(entry, "name").map(package_name) == Some(package_name(name));
    let own = lock.all(&["package", "*"]).into_iter().find(|package| is_named(package, project));
    let recorded = own.and_then(|package| package.get("metadata")?.get("requires-dist")?.as_array());
    let is_locked = |line: &str| {
        let (extras, specifier) = split(line);
        recorded.into_iter().flatten().filter(|entry| is_named(entry, line)).any(|entry| {
            let locked = entry.get("extras").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str);
            let locked: Vec<String> = locked.map(package_name).collect();
            // A package from a path or git is recorded without its specifier.
            let is_from_index =
                ["editable", "directory", "path", "git", "url", "virtual"].iter().all(|it| entry.get(it).is_none());
            let specifiers = clauses(specifier).zip(clauses(text(entry, "specifier").unwrap_or_default()));
            extras.iter().all(|extra| locked.contains(extra))
                && (!is_from_index || specifiers.is_none_or(|(declared, locked)| declared == locked))
        })
    };
    requirements.iter().map(String::as_str).find(|line| !is_locked(line))
}

fn text<'a>(table: &'a Value, key: &str) -> Option<&'a str> {
    table.get(key)?.as_str()
}

/// The extras and the version specifier of a requirement.
fn split(line: &str) -> (Vec<String>, &str) {
    let rest = line.split(';').next().unwrap_or_default().trim_start();
    let rest = rest.trim_start_matches(|it: char| it.is_ascii_alphanumeric() || "-_. ".contains(it));
    let (extras, specifier) = rest.strip_prefix('[').and_then(|rest| rest.split_once(']')).unwrap_or(("", rest));
    (extras.split(',').map(package_name).filter(|extra| !extra.is_empty()).collect(), specifier)
}

/// Sorted operators with the numbers of their versions. `None` if a version has another form, which uv may have respelled.
fn clauses(specifier: &str) -> Option<Vec<(String, Vec<u64>)>> {
    let specifier = specifier.replace([' ', '(', ')'], "");
    let clause = |clause: &str| {
        let (operator, version) = clause.split_at(clause.find(|it| !"<>=!~".contains(it))?);
        let mut numbers: Vec<u64> = version.split('.').map(|it| it.parse().ok()).collect::<Option<_>>()?;
        while numbers.pop_if(|last| *last == 0).is_some() {}
        Some((operator.to_owned(), numbers))
    };
    let mut clauses: Vec<_> = specifier.split(',').filter(|it| !it.is_empty()).map(clause).collect::<Option<_>>()?;
    clauses.sort();
    clauses.dedup();
    Some(clauses)
}

#[cfg(test)]
mod tests {
    use super::super::project::tests::tree;
    use super::*;

    #[test]
    fn only_a_real_difference_makes_a_lock_file_stale() {
        let lock = "[[package]]\nname = 'my-shop'\n[package.metadata]\nrequires-dist = [
                    {name = 'a-b', specifier = '>=1,<2', extras = ['x']}, {name = 'c', editable = 'c'}, {name = 'd', specifier = '==1rc1'}]";
        let lock = Settings::read(tree(&[("uv.lock", lock)]).path(), "uv.lock").expect("valid");
        let is_stale = |line: &str| first_unlocked(&lock, "My_Shop", &[line.to_owned()]).is_some();
        for same in ["A.b [X] (<2.0, >=1) ; os_name == 'posix'", "c>=3", "d==1-RC1"] {
            assert!(!is_stale(same), "{same}");
        }
        for changed in ["a-b[x]>=1.1,<2", "a-b[y]>=1,<2", "a-b", "e"] {
            assert!(is_stale(changed), "{changed}");
        }
    }
}
