//! Loads and parses a protocol's main source and everything that it imports, each once.

use std::collections::HashMap;

use crate::code::Code;
use crate::diagnostics::{Diagnostic, SourceFile, Span};
use crate::syntax::ast::{Module, QName};
use crate::syntax::names::Names;
use crate::syntax::parser;

/// Maximum number of modules in a program. Symbolic links between directories can give one file infinitely many paths.
const MAX_MODULES: usize = 1_000;

/// Reads imported sources until nothing new is imported.
pub(super) struct Loader<'a> {
    include: &'a [String],
    read: &'a mut dyn FnMut(&str) -> Option<String>,
    loaded: Loaded,
    by_path: HashMap<String, usize>,
}

/// The result of loading.
#[derive(Default)]
pub(super) struct Loaded {
    pub(super) names: Names,
    pub(super) sources: Vec<SourceFile>,
    pub(super) modules: Vec<Module>,
    /// For each module and each of its imports: the module imported, if it was found.
    pub(super) links: Vec<Vec<Option<usize>>>,
    pub(super) syntax: Vec<Diagnostic>,
    pub(super) imports: Vec<Diagnostic>,
}

impl<'a> Loader<'a> {
    pub(super) fn new(include: &'a [String], read: &'a mut dyn FnMut(&str) -> Option<String>) -> Self {
        Loader { include, read, loaded: Loaded::default(), by_path: HashMap::new() }
    }

    pub(super) fn main(&mut self, path: &str) {
        if let Some(text) = (self.read)(path) {
            self.add(path, text);
        } else {
            self.loaded.sources.push(SourceFile { path: path.to_owned(), text: String::new() });
            let message = format!("cannot read `{path}`");
            self.loaded.syntax.push(Diagnostic::new(Code::ImportNotFound, Span::default(), message));
        }
        let mut next = 0;
        while next < self.loaded.modules.len() {
            self.follow(next);
            next += 1;
        }
    }

    pub(super) fn finish(self) -> Loaded {
        self.loaded
    }

    fn add(&mut self, path: &str, text: String) -> usize {
        let file = self.loaded.sources.len();
        let number = u32::try_from(file).unwrap_or(u32::MAX);
        // Some editors begin a file with a byte order mark; it is not part of the text.
        let text = text.strip_prefix('\u{feff}').map(str::to_owned).unwrap_or(text);
        let module = parser::parse(number, &text, &mut self.loaded.names, &mut self.loaded.syntax);
        self.loaded.sources.push(SourceFile { path: path.to_owned(), text });
        self.loaded.modules.push(module);
        self.by_path.insert(path.to_owned(), file);
        file
    }

    fn follow(&mut self, module: usize) {
        let imports: Vec<QName> =
            self.loaded.modules[module].imports.iter().map(|import| import.module.clone()).collect();
        let bases = self.bases(module);
        self.name_by_import(module, &bases[0]);
        let links = imports.iter().map(|import| self.import(module, import, &bases)).collect();
        self.loaded.links.push(links);
    }

    /// Registers a module under the path by which other modules would import it.
    fn name_by_import(&mut self, module: usize, base: &str) {
        let Some(name) = &self.loaded.modules[module].name else { return };
        let parts: Vec<&str> = name.parts.iter().map(|part| self.loaded.names.text(part.name)).collect();
        let path = self.loaded.sources[module].path.as_str();
        let (file, wanted) =
            (normalized_components(path), format!("{}.scr", parts.last().copied().unwrap_or_default()));
        if file.last().is_some_and(|file| *file == wanted) {
            let known_as = if base.is_empty() {
                parts.join("/")
            } else {
                format!("{}/{}", base.trim_end_matches('/'), parts.join("/"))
            };
            self.by_path.entry(format!("{known_as}.scr")).or_insert(module);
        }
    }

    fn import(&mut self, importer: usize, import: &QName, bases: &[String]) -> Option<usize> {
        // A self-import is reported during name resolution; there is nothing to load.
        if self.loaded.modules[importer].name.as_ref().is_some_and(|name| same(name, import)) {
            return Some(importer);
        }
        let parts: Vec<&str> = import.parts.iter().map(|part| self.loaded.names.text(part.name)).collect();
        let relative = format!("{}.scr", parts.join("/"));
        for base in bases {
            let path = if base.is_empty() { relative.clone() } else { format!("{base}/{relative}") };
            if let Some(&known) = self.by_path.get(&path) {
                return Some(known);
            }
            if self.loaded.modules.len() >= MAX_MODULES {
                self.too_many(import);
                return None;
            }
            if let Some(text) = (self.read)(&path) {
                return Some(self.add(&path, text));
            }
        }
        let message = format!("module `{}` is not found", parts.join("."));
        let hint = format!("looked for `{relative}` in: {}", shown(bases));
        self.loaded.imports.push(Diagnostic::new(Code::ImportNotFound, import.span, message).hint(hint));
        None
    }

    /// Reports the first import beyond the module limit.
    fn too_many(&mut self, import: &QName) {
        if self.loaded.imports.iter().all(|finding| finding.code != Code::TooLarge) {
            let message = format!("more than {MAX_MODULES} modules are imported");
            let finding = Diagnostic::new(Code::TooLarge, import.span, message).label("one too many");
            self.loaded.imports.push(finding.hint("put protocols that belong together into one module"));
        }
    }

    /// Where imports of a module are looked up: the directory above its own path, then the include directories.
    fn bases(&self, module: usize) -> Vec<String> {
        let path = self.loaded.sources[module].path.as_str();
        let above = self.loaded.modules[module].name.as_ref().map_or(1, |name| name.parts.len());
        let mut places = normalized_components(path);
        for _ in 0..above {
            match places.last() {
                Some(&place) if place != ".." => drop(places.pop()),
                _ if path.starts_with('/') => {}
                _ => places.push(".."),
            }
        }
        let root = if path.starts_with('/') { "/" } else { "" };
        let base = format!("{root}{}", places.join("/"));
        std::iter::once(base).chain(self.include.iter().map(|dir| dir.trim_end_matches('/').to_owned())).collect()
    }
}

/// The directories and file name of a normalized path.
fn normalized_components(path: &str) -> Vec<&str> {
    let mut places: Vec<&str> = Vec::new();
    for place in path.split('/').filter(|place| !matches!(*place, "" | ".")) {
        if place == ".." && places.last().is_some_and(|last| *last != "..") {
            places.pop();
        } else {
            places.push(place);
        }
    }
    places
}

fn same(left: &QName, right: &QName) -> bool {
    left.parts.len() == right.parts.len() && left.parts.iter().zip(&right.parts).all(|(l, r)| l.name == r.name)
}

fn shown(bases: &[String]) -> String {
    let bases: Vec<String> =
        bases.iter().map(|base| if base.is_empty() { "`.`".to_owned() } else { format!("`{base}`") }).collect();
    bases.join(", ")
}
