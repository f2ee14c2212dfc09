//! Decides which files a deployment does not upload: those in `.gitignore` or `.rekindleignore`, and by default hidden files, build output
//! and credentials.

use std::path::Path;

use anyhow::{Context, Result};
use ignore::gitignore::{Gitignore, GitignoreBuilder};

const DEFAULT_RULES: &str = ".*\n__pycache__/\nnode_modules/\ntarget/\n*.pyc\n*.env\n*.pem\n*.key\n*.token\n*.p12\n*.pfx\n\
                             id_rsa\nid_ecdsa\nid_ed25519\ncredentials.json\nsecrets.json\nsecrets.toml\nsecrets.yaml\nsecrets.yml";
/// In ascending priority.
const IGNORE_FILES: [(&str, Author); 2] = [(".gitignore", Author::Git), (".rekindleignore", Author::Rekindle)];
const MAX_IGNORE_FILE_BYTES: u64 = 1 << 20;

/// The program for which an ignore file was written.
#[derive(Clone, Copy)]
enum Author {
    Git,
    Rekindle,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Ignored,
    /// A `!` rule explicitly includes this file.
    Included,
}

/// The rules that apply in one directory of a walk.
pub(super) struct Rules {
    defaults: Gitignore,
    /// The ignore files of each directory, from the root down.
    levels: Vec<Vec<(Gitignore, Author)>>,
}

impl Rules {
    pub(super) fn new(root: &Path) -> Result<Self> {
        Ok(Rules { defaults: compile(root, DEFAULT_RULES)?, levels: Vec::new() })
    }

    /// Adds the ignore files of a directory, until [`Rules::leave`].
    pub(super) fn enter(&mut self, directory: &Path) -> Result<()> {
        let files = IGNORE_FILES.iter().map(|(name, author)| (directory.join(name), *author));
        let level = files.filter(|(file, _)| file.is_file()).map(|(file, author)| {
            let unreadable = || format!("cannot read {}", file.display());
            let text = rekindle_files::read_document(&file, MAX_IGNORE_FILE_BYTES).with_context(unreadable)?;
            Ok((compile(directory, &text).with_context(unreadable)?, author))
        });
        self.levels.push(level.collect::<Result<_>>()?);
        Ok(())
    }

    pub(super) fn leave(&mut self) {
        self.levels.pop();
    }

    /// `None` for an ordinary file, which is bundled.
    pub(super) fn verdict(&self, path: &Path, is_directory: bool) -> Option<Verdict> {
        let mut files = self.levels.iter().flatten().rev();
        let last = files.find_map(|(rules, author)| Some((*rules.matched(path, is_directory).inner()?, *author)));
        match last {
            Some((rule, _)) if !rule.is_whitelist() => Some(Verdict::Ignored),
            Some((rule, author)) if is_deliberate(rule.original(), author) => Some(Verdict::Included),
            _ => self.defaults.matched(path, is_directory).is_ignore().then_some(Verdict::Ignored),
        }
    }
}

/// Whether a `!` rule overrides the defaults. One like `!*.*` only undoes an earlier line of its file, and was not written with
/// credentials in mind.
fn is_deliberate(rule: &str, author: Author) -> bool {
    match author {
        Author::Git => !rule.trim_end_matches('/').rsplit('/').next().unwrap_or(rule).contains(['*', '?', '[']),
        Author::Rekindle => rule.contains(char::is_alphanumeric),
    }
}

fn compile(directory: &Path, text: &str) -> Result<Gitignore> {
    let mut builder = GitignoreBuilder::new(directory);
    for line in text.lines() {
        // As in git, an invalid pattern matches nothing.
        drop(builder.add_line(None, line));
    }
    Ok(builder.build()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(git: &str, rekindle: &str) -> impl Fn(&str) -> bool + use<> {
        let root = tempfile::tempdir().expect("a directory");
        std::fs::write(root.path().join(".gitignore"), git).expect("writable");
        std::fs::write(root.path().join(".rekindleignore"), rekindle).expect("writable");
        let mut rules = Rules::new(root.path()).expect("valid");
        rules.enter(root.path()).expect("readable");
        move |path| {
            rules.verdict(&root.path().join(path.trim_end_matches('/')), path.ends_with('/')) == Some(Verdict::Ignored)
        }
    }

    #[test]
    fn patterns_mean_what_they_mean_to_git() {
        let ignored = rules("\u{feff}*.l[ox]g\r\n# x\n/top\nbuild/\ndocs/**/a?\nout/**\n!keep.log\n[z-a]\n", "");
        for path in ["a.lxg", "top", "docs/ab", "docs/x/y/ab", "out/a", "x/y.log", "x/build/"] {
            assert!(ignored(path), "{path}");
        }
        for path in ["a.py", "x/top", "build", "docs/abc", "x/docs/ab", "out", "x/keep.log", "# x"] {
            assert!(!ignored(path), "{path}");
        }
    }

    #[test]
    fn a_wildcard_does_not_include_credentials() {
        for (git, rekindle) in [("*\n!*.*\n!*/\n!config/*.json", ""), ("", "*\n!*.*\n!*/")] {
            let ignored = rules(git, rekindle);
            for path in [".env", "prod.env", "tls/key.pem", "config/secrets.json", ".git/", ".ssh/", "binary"] {
                assert!(ignored(path), "{path}");
            }
            assert!(!ignored("app.py") && !ignored("tls/"));
        }
        let ignored = rules("!.env.example\n!*.key", "!*.pem");
        assert!(!ignored(".env.example") && !ignored("tls/ca.pem") && ignored("a.key"));
    }
}
