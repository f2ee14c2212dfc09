//! Expands `~` and `$HOME` in paths that no shell has expanded: those in files, in environment variables and after `--flag=`.

use std::path::{Path, PathBuf};

use crate::text::quoted;

/// Resolves a path as a user wrote it: a leading `~` or `$HOME` is the home directory, and `base` precedes a relative path.
///
/// Other shell syntax at the start is rejected, so that no directory of that name is created. A path that exists exactly as
/// written is used if its expansion does not exist, because it may hold data.
pub fn parse_path(base: &Path, written: &Path) -> Result<PathBuf, String> {
    resolve(base, written, std::env::home_dir())
}

fn resolve(base: &Path, written: &Path, home: Option<PathBuf>) -> Result<PathBuf, String> {
    let literal = base.join(written);
    let mut components = written.components();
    let Some(first) = components.next() else { return Err("the path is empty".to_owned()) };
    let (first, rest) = (first.as_os_str().to_string_lossy(), components.as_path());
    let rejected = |cause: &str| Err(format!("the path {} {cause}", quoted(&written.to_string_lossy())));
    let expanded = match &*first {
        "~" | "$HOME" | "${HOME}" => match home {
            Some(home) if rest.as_os_str().is_empty() => Ok(home),
            Some(home) => Ok(home.join(rest)),
            None => rejected("is in the home directory, but HOME is not set"),
        },
        name if name.starts_with('$') || (name.starts_with('%') && name[1..].contains('%')) => {
            rejected("starts with a variable, and only `~` and `$HOME` are expanded; write the full path")
        }
        name if name.starts_with('~') && !rest.as_os_str().is_empty() => {
            rejected("is in another user's home directory, which is not looked up; write the full path")
        }
        name if matches!(name.as_bytes(), [b'A'..=b'Z' | b'a'..=b'z', b':', b'\\', ..]) => {
            rejected("is a Windows path; write a path of this system")
        }
        _ => return Ok(literal),
    };
    if literal.exists() && !expanded.as_ref().is_ok_and(|path| path.exists()) { Ok(literal) } else { expanded }
}

/// Whether a file name has this extension, in any letter case.
pub fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|found| found.eq_ignore_ascii_case(extension))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_home_directory_is_expanded_and_other_shell_syntax_is_rejected() {
        let parsed = |text: &str| resolve(Path::new("/no/base"), Path::new(text), Some("/no/home".into()));
        for (text, path) in [
            ("~", "/no/home"),
            ("~/a/b", "/no/home/a/b"),
            ("${HOME}/a", "/no/home/a"),
            ("a/~", "/no/base/a/~"),
            ("~draft.toml", "/no/base/~draft.toml"),
            ("/a", "/a"),
        ] {
            assert_eq!(parsed(text), Ok(path.into()));
        }
        for text in ["", "$DATA/a", "%APPDATA%\\a", "~bob/a", "C:\\data"] {
            assert!(parsed(text).is_err(), "{text}");
        }
    }

    #[test]
    fn existing_data_under_a_literal_tilde_is_still_found() {
        let base = tempfile::tempdir().expect("a directory");
        std::fs::create_dir_all(base.path().join("~/data")).expect("writable");
        assert_eq!(resolve(base.path(), Path::new("~/data"), Some("/no/home".into())), Ok(base.path().join("~/data")));
    }
}
