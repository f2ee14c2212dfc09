//! Finds the paths in a formatted Rust file.

use std::collections::{BTreeMap, BTreeSet};

pub(super) type Path = Vec<String>;

/// The names that a file imports, mentions and defines. Comment lines and inline tests do not count.
#[derive(Default)]
pub(super) struct Source {
    /// The target of each `use`, by the name that it binds.
    pub(super) bindings: BTreeMap<String, Path>,
    pub(super) globs: Vec<Path>,
    /// Every qualified path, in a `use` or elsewhere.
    pub(super) paths: Vec<Path>,
    pub(super) items: BTreeSet<String>,
}

impl Source {
    pub(super) fn parse(text: &str) -> Self {
        let tokens = tokens(text);
        let mut source = Source::default();
        let mut rest = &tokens[..];
        loop {
            rest = match rest {
                [] => return source,
                ["use", tree @ ..] => source.expand(tree, Path::new(), true),
                // A visibility, such as `pub(in crate::a)`, imports nothing.
                ["pub", "(", after @ ..] => &after[after.iter().take_while(|token| **token != ")").count()..],
                [_, "::", ..] => source.expand(rest, Path::new(), false),
                ["struct" | "enum" | "trait" | "type" | "fn" | "const" | "static", name, ..] => {
                    source.items.insert((*name).to_owned());
                    &rest[1..]
                }
                [_, after @ ..] => after,
            };
        }
    }

    /// Records the path or list at the start of `tokens`, and returns the tokens after it.
    fn expand<'a>(&mut self, tokens: &'a [&'a str], mut prefix: Path, is_use: bool) -> &'a [&'a str] {
        match tokens {
            ["{", list @ ..] if is_use => {
                let mut rest = list;
                loop {
                    rest = match rest {
                        [] => return rest,
                        ["}", after @ ..] => return after,
                        [",", after @ ..] => after,
                        _ => self.expand(rest, prefix.clone(), is_use),
                    };
                }
            }
            [name, "::", rest @ ..] => {
                prefix.push((*name).to_owned());
                self.expand(rest, prefix, is_use)
            }
            ["*", rest @ ..] => {
                self.globs.push(prefix.clone());
                self.paths.push(prefix);
                rest
            }
            [name, rest @ ..] => {
                if *name != "self" {
                    prefix.push((*name).to_owned());
                }
                let (bound, rest) = match rest {
                    ["as", alias, after @ ..] if is_use => (Some((*alias).to_owned()), after),
                    _ => (prefix.last().filter(|_| is_use).cloned(), rest),
                };
                self.bindings.extend(bound.map(|name| (name, prefix.clone())));
                self.paths.push(prefix);
                rest
            }
            [] => tokens,
        }
    }
}

fn tokens(text: &str) -> Vec<&str> {
    let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or(text);
    let is_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    let mut tokens = Vec::new();
    for line in product.lines().filter(|line| !line.trim_start().starts_with("//")) {
        let mut rest = line.trim_start();
        while let Some(first) = rest.chars().next() {
            let word = rest.find(|letter| !is_word(letter)).unwrap_or(rest.len());
            let length = if rest.starts_with("::") { 2 } else { word.max(first.len_utf8()) };
            // The word "use" also occurs in messages.
            if &rest[..length] != "use" || !line.contains(['"', '`', '\\']) {
                tokens.push(&rest[..length]);
            }
            rest = rest[length..].trim_start();
        }
    }
    tokens
}
