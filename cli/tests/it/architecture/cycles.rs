//! The top-level modules of a product crate must not import each other in a cycle.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use crate::harness::support::root;

const CRATES: &[&str] = &[
    "agent",
    "agent/app-core",
    "agent/processes",
    "agent/deployment",
    "agent/deployment/core",
    "agent/keeper",
    "agent/wire",
    "cli",
    "clients/rust",
    "clients/rust-sdk",
    "foundation/blobs",
    "crates/console",
    "foundation/files",
    "foundation/launch",
    "crates/local",
    "foundation/net",
    "foundation/os",
    "crates/telemetry",
    "crates/web",
    "node",
    "proto",
    "foundation/rpc",
    "protocol",
    "statemachine",
    "tools/bench",
];

/// For each top-level module, the top-level modules that it imports.
type Graph = BTreeMap<String, BTreeSet<String>>;

#[test]
fn product_crates_have_no_import_cycles() {
    let mut found = Vec::new();
    for name in CRATES {
        let sources = sources(&root().join(name).join("src"), Path::new(""));
        assert!(!sources.is_empty(), "{name} has no sources");
        found.extend(cycles(&graph(&sources)).iter().map(|modules| format!("{name}: {modules}")));
    }
    assert!(
        found.is_empty(),
        "{found:?}\nhint: move the items that these modules share into a module that imports none of them"
    );
}

#[test]
fn cycles_are_found_through_every_form_of_path() {
    let sources = [
        ("lib.rs", "pub use c::{Other, Thing};"),
        ("a.rs", "use crate::{b::{self, X}, leaf};"),
        ("b/inner.rs", "fn f() -> super::super::Thing {}"),
        ("c/mod.rs", "use super::a::Y;"),
        ("leaf.rs", "// crate::a\nuse std::a;\n#[cfg(test)]\nmod tests {\n    use crate::a;\n}"),
        ("leaf/tests.rs", "use crate::a;"),
    ];
    let sources = sources.map(|(path, text)| (PathBuf::from(path), text.to_owned()));
    assert_eq!(cycles(&graph(&sources)), ["a, b, c"]);
    assert!(cycles(&graph(&sources[1..])).is_empty(), "without the re-export, `b` does not import `c`");
}

/// The Rust files in `below`, by their path relative to `source`.
fn sources(source: &Path, below: &Path) -> Vec<(PathBuf, String)> {
    let mut files = Vec::new();
    for entry in fs::read_dir(source.join(below)).expect("a source directory") {
        let path = below.join(entry.expect("a directory entry").file_name());
        if source.join(&path).is_dir() {
            files.extend(sources(source, &path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(source.join(&path)).expect("a source file");
            files.push((path, text));
        }
    }
    files
}

fn graph(sources: &[(PathBuf, String)]) -> Graph {
    let mut graph = Graph::new();
    let mut re_exports = BTreeMap::new();
    for (file, text) in sources {
        let file = file.with_extension("");
        let module: Vec<&str> = file.iter().filter_map(|part| part.to_str()).filter(|part| *part != "mod").collect();
        if module.contains(&"tests") {
            continue;
        }
        if module == ["lib"] || module == ["main"] {
            for path in paths(text, &["use"]) {
                let mut names = path.iter().filter(|name| !["use", "self", "crate"].contains(name));
                if let (Some(module), Some(item)) = (names.next(), names.next_back()) {
                    re_exports.insert((*item).to_owned(), (*module).to_owned());
                }
            }
            continue;
        }
        let imports = graph.entry(module[0].to_owned()).or_default();
        for path in paths(text, &["crate", "super"]) {
            let supers = path.iter().take_while(|name| **name == "super").count();
            if supers == 0 || supers == module.len() {
                imports.extend(path.get(supers.max(1)).map(|name| (*name).to_owned()));
            }
        }
    }
    for imports in graph.values_mut() {
        *imports = imports.iter().map(|name| re_exports.get(name).unwrap_or(name).clone()).collect();
    }
    graph
}

/// The paths that begin with one of `starts`, with `{…}` lists expanded. Comments and inline tests are skipped.
fn paths<'a>(text: &'a str, starts: &[&str]) -> Vec<Vec<&'a str>> {
    let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or(text);
    let is_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    let mut tokens = Vec::new();
    for line in product.lines().filter(|line| !line.trim_start().starts_with("//")) {
        let mut rest = line.trim_start();
        while let Some(first) = rest.chars().next() {
            let word = rest.find(|letter| !is_word(letter)).unwrap_or(rest.len());
            let length = if rest.starts_with("::") { 2 } else { word.max(first.len_utf8()) };
            tokens.push(&rest[..length]);
            rest = rest[length..].trim_start();
        }
    }
    let mut paths = Vec::new();
    let mut rest = &tokens[..];
    while let Some(at) = rest.iter().position(|token| starts.contains(token)) {
        rest = expand(&rest[at..], Vec::new(), &mut paths);
    }
    paths
}

/// Adds the path or list at the start of `tokens` to `paths`, and returns the tokens after it.
fn expand<'a, 'b>(tokens: &'b [&'a str], mut prefix: Vec<&'a str>, paths: &mut Vec<Vec<&'a str>>) -> &'b [&'a str] {
    match tokens {
        ["{", list @ ..] => {
            let mut rest = list;
            loop {
                rest = match rest {
                    [] => return rest,
                    ["}", after @ ..] => return after,
                    [",", after @ ..] | ["as", _, after @ ..] => after,
                    _ => expand(rest, prefix.clone(), paths),
                };
            }
        }
        [name, "::", rest @ ..] | [name @ "use", rest @ ..] => {
            prefix.push(name);
            expand(rest, prefix, paths)
        }
        [name, rest @ ..] => {
            prefix.push(name);
            paths.push(prefix);
            rest
        }
        [] => tokens,
    }
}

/// Each group of two or more modules that all reach each other.
fn cycles(graph: &Graph) -> Vec<String> {
    let reachable = |from: &String| {
        let (mut seen, mut open) = (BTreeSet::new(), vec![from.clone()]);
        while let Some(module) = open.pop() {
            open.extend(graph.get(&module).into_iter().flatten().filter(|next| seen.insert(*next)).cloned());
        }
        seen
    };
    let reach: BTreeMap<_, _> = graph.keys().map(|module| (module, reachable(module))).collect();
    let mut groups = BTreeSet::new();
    for (module, reached) in &reach {
        let mutual = reached.iter().filter(|other| reach.get(**other).is_some_and(|back| back.contains(*module)));
        let group: Vec<&str> = mutual.map(|other| other.as_str()).collect();
        if group.len() > 1 {
            groups.insert(group.join(", "));
        }
    }
    groups.into_iter().collect()
}
