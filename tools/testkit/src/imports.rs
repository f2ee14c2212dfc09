//! The import graph of a crate's files. An import of a re-exported name points to the file that defines it.

mod syntax;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use syntax::{Path, Source};

/// A longer chain of re-exports is a name that refers to itself, as in `use anyhow::anyhow`.
const MAX_RE_EXPORTS: usize = 12;

/// The text of each file, by its path below `src`.
pub type Files = BTreeMap<String, String>;

/// Reads the Rust files below a directory.
pub fn read(directory: &std::path::Path) -> Files {
    let mut files = Files::new();
    for entry in fs::read_dir(directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display())) {
        let path = entry.expect("a directory entry").path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if path.is_dir() {
            files.extend(read(&path).into_iter().map(|(below, text)| (format!("{name}/{below}"), text)));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.insert(name.into_owned(), fs::read_to_string(&path).expect("a source file"));
        }
    }
    files
}

/// Whether `module` is `parent` or inside it.
pub fn is_within(module: &str, parent: &str) -> bool {
    module.strip_prefix(parent).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// For each module, such as `session::flow`, the modules that it imports. The crate's root has the empty name.
#[derive(Debug, Default)]
pub struct Graph(BTreeMap<String, BTreeSet<String>>);

impl Graph {
    /// The graph of these files, without test modules.
    pub fn of(files: &Files) -> Self {
        let parsed = files.iter().map(|(file, text)| (module_of(file), Source::parse(text)));
        let modules = Modules(parsed.filter(|(module, _)| !module.iter().any(|name| name == "tests")).collect());
        let mut graph = Graph::default();
        for (module, source) in &modules.0 {
            let targets = source.paths.iter().filter_map(|path| modules.resolve(module, path, 0));
            let others = targets.filter(|target| target.module != *module);
            graph.0.insert(module.join("::"), others.map(|target| target.module.join("::")).collect());
        }
        graph
    }

    /// Each import, as the importing and the imported module.
    pub fn imports(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().flat_map(|(from, targets)| targets.iter().map(move |to| (from.as_str(), to.as_str())))
    }

    /// The imports between the top-level modules.
    #[must_use]
    pub fn top_level(&self) -> Self {
        let top = |module: &str| module.split("::").next().unwrap_or_default().to_owned();
        let mut graph = Graph::default();
        for (from, to) in self.imports().filter(|(from, _)| !from.is_empty()) {
            graph.0.entry(top(from)).or_default().insert(top(to));
        }
        graph
    }

    /// The imports that point from one of `layers` to a later one. A module is in the innermost layer that contains it, and `+`
    /// joins the modules of one layer.
    pub fn upward_imports(&self, layers: &[&str]) -> Vec<String> {
        for layer in layers.iter().flat_map(|layer| layer.split('+')) {
            assert!(self.0.keys().any(|module| is_within(module, layer)), "the layer `{layer}` has no module");
        }
        let is_upward = |from, to| height(layers, from).zip(height(layers, to)).is_some_and(|(from, to)| from < to);
        self.imports().filter(|(from, to)| is_upward(from, to)).map(|(from, to)| format!("{from} -> {to}")).collect()
    }

    /// The modules that are in none of `layers`, although a module in one imports them. They could hide an upward import.
    pub fn unlayered(&self, layers: &[&str]) -> BTreeSet<&str> {
        let leaves = |from, to| height(layers, from).is_some() && height(layers, to).is_none();
        self.imports().filter(|(from, to)| leaves(from, to)).map(|(_, to)| to).collect()
    }

    /// Each group of two or more modules that all reach each other.
    pub fn cycles(&self) -> Vec<Vec<&str>> {
        let reach: BTreeMap<_, _> = self.0.keys().map(|module| (module.as_str(), self.reachable(module))).collect();
        let mut groups = BTreeSet::new();
        for (module, reached) in &reach {
            let mutual = reached.iter().filter(|other| reach.get(**other).is_some_and(|back| back.contains(module)));
            groups.insert(mutual.copied().collect::<Vec<_>>());
        }
        groups.into_iter().filter(|group| group.len() > 1).collect()
    }

    fn reachable<'a>(&'a self, from: &'a str) -> BTreeSet<&'a str> {
        let mut seen = BTreeSet::new();
        let mut open = vec![from];
        while let Some(module) = open.pop() {
            open.extend(self.0.get(module).into_iter().flatten().map(String::as_str).filter(|next| seen.insert(*next)));
        }
        seen
    }
}

fn height(layers: &[&str], module: &str) -> Option<usize> {
    let parts = layers.iter().enumerate().flat_map(|(at, layer)| layer.split('+').map(move |part| (at, part)));
    parts.filter(|(_, part)| is_within(module, part)).max_by_key(|(_, part)| part.len()).map(|(at, _)| at)
}

fn module_of(file: &str) -> Path {
    match file.trim_end_matches(".rs").trim_end_matches("/mod") {
        "lib" | "main" => Path::new(),
        name => name.split('/').map(str::to_owned).collect(),
    }
}

struct Modules(BTreeMap<Path, Source>);

/// A module, or an item that it defines.
struct Target {
    module: Path,
    is_item: bool,
}

impl Modules {
    /// What `path` names inside the module `from`. `None` if that is not in this crate.
    fn resolve(&self, from: &Path, path: &[String], depth: usize) -> Option<Target> {
        let mut module = from.clone();
        for (at, name) in path.iter().enumerate() {
            match name.as_str() {
                "crate" => module.clear(),
                "super" => drop(module.pop()),
                "self" => {}
                _ => match self.look_up(&module, name, depth) {
                    Some(target) if target.is_item => return Some(target),
                    Some(target) => module = target.module,
                    None => return (at > 0).then_some(Target { module, is_item: true }),
                },
            }
        }
        Some(Target { module, is_item: false })
    }

    fn look_up(&self, module: &Path, name: &str, depth: usize) -> Option<Target> {
        let child = [&module[..], &[name.to_owned()]].concat();
        if self.0.range(child.clone()..).next().is_some_and(|(known, _)| known.starts_with(&child)) {
            return Some(Target { module: child, is_item: false });
        }
        let source = self.0.get(module).filter(|_| depth < MAX_RE_EXPORTS)?;
        if let Some(path) = source.bindings.get(name) {
            return self.resolve(module, path, depth + 1);
        }
        if source.items.contains(name) {
            return Some(Target { module: module.clone(), is_item: true });
        }
        // Globs branch, so they use up the depth sooner.
        let depth = depth + MAX_RE_EXPORTS / 3;
        let globbed = source.globs.iter().filter_map(|glob| self.resolve(module, glob, depth));
        globbed.filter(|target| !target.is_item).find_map(|target| self.look_up(&target.module, name, depth))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn graph(files: &[(&str, &str)]) -> Graph {
        Graph::of(&files.iter().map(|(file, text)| ((*file).to_owned(), (*text).to_owned())).collect())
    }

    #[test]
    fn cycles_are_found_through_every_form_of_path() {
        let files = [
            ("lib.rs", "pub use c::{Other, Inner as Thing};"),
            ("a.rs", "use crate::{b::{self, X}, leaf};"),
            ("b.rs", "pub use inner::*;"),
            ("b/inner.rs", "pub struct X;\nfn f() -> super::super::Thing {}"),
            ("c/mod.rs", "use super::a::Y;"),
            ("leaf.rs", "// crate::a\nuse std::a;\n#[cfg(test)]\nmod tests {\n    use crate::a;\n}"),
            ("leaf/tests.rs", "use crate::a;"),
        ];
        assert_eq!(graph(&files).cycles(), [["a", "b", "b::inner", "c"]]);
        assert_eq!(graph(&files).top_level().cycles(), [["a", "b", "c"]]);
        assert_eq!(graph(&files).upward_imports(&["a", "b"]), ["a -> b", "a -> b::inner"]);
        assert_eq!(graph(&files).upward_imports(&["a+b"]), [""; 0]);
        assert_eq!(graph(&files).unlayered(&["a", "b"]), ["c", "leaf"].into());
        assert!(graph(&files[1..]).cycles().is_empty(), "without the re-export, `b` does not import `c`");
    }
}
