//! Finds the executable of a worker's command in the deployment's directory, beside this binary or in `PATH`, or explains why it cannot.

use std::ffi::OsStr;
use std::fmt;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The directories in which commands are looked up, in this order.
#[derive(Clone, Debug)]
pub struct SearchPath {
    /// The directory of the deployment file.
    pub deployment: PathBuf,
    /// The directory of the running binary, where known; only for commands without a slash.
    pub beside_binary: Option<PathBuf>,
    /// The directories of `PATH`; only for commands without a slash.
    pub path: Vec<PathBuf>,
}

/// No executable was found.
#[derive(Debug, PartialEq, Eq)]
pub struct NotFound {
    command: String,
    looked_at: Vec<PathBuf>,
    not_executable: Option<PathBuf>,
    folder: Option<PathBuf>,
    /// The first candidate in a directory that this user may not search.
    denied: Option<PathBuf>,
}

impl fmt::Display for NotFound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.not_executable, &self.folder, &self.denied) {
            (Some(file), ..) => write!(f, "`{}` is not executable", file.display())?,
            (None, Some(folder), _) => write!(f, "`{}` is a directory", folder.display())?,
            (None, None, Some(file)) if self.looked_at.len() == 1 => {
                return write!(f, "cannot access `{}`: permission denied on a directory in that path", file.display());
            }
            (None, None, Some(file)) => {
                write!(
                    f,
                    "`{}` is in no accessible directory: permission denied for `{}`",
                    self.command,
                    file.display()
                )?;
            }
            (None, None, None) => write!(f, "`{}` is not found", self.command)?,
        }
        let mut places: Vec<String> = Vec::new();
        for place in self.looked_at.iter().map(|place| place.display().to_string()) {
            if !places.contains(&place) {
                places.push(place);
            }
        }
        write!(f, " (looked at {})", places.join(", "))?;
        if let Some(file) = &self.not_executable {
            return write!(f, "; run `chmod +x {}`", file.display());
        }
        let words: Vec<String> = self.command.split_whitespace().map(|word| format!("{word:?}")).collect();
        if words.len() > 1 {
            write!(f, "; a program with arguments is a list: [{}]", words.join(", "))?;
        }
        Ok(())
    }
}

impl SearchPath {
    /// The search path for a deployment in `folder`; `path` is the value of `PATH`.
    pub fn new(folder: &Path, path: Option<&OsStr>) -> Self {
        let binary = std::env::current_exe().ok();
        SearchPath {
            deployment: folder.to_owned(),
            beside_binary: binary.as_deref().and_then(Path::parent).map(Path::to_owned),
            path: path.map_or_default(|path| std::env::split_paths(path).collect()),
        }
    }

    /// The file to run for `command`.
    ///
    /// # Errors
    /// No candidate is an executable file. The error lists where it has looked.
    pub fn find(&self, command: &str) -> Result<PathBuf, NotFound> {
        let (mut not_executable, mut folder, mut denied) = (None, None, None);
        let mut looked_at = Vec::new();
        for file in self.candidates(command) {
            match file.metadata() {
                Ok(found) if found.is_file() && found.permissions().mode() & 0o111 != 0 => return Ok(file),
                Ok(found) if found.is_file() && not_executable.is_none() => not_executable = Some(file.clone()),
                Ok(found) if found.is_dir() && folder.is_none() => folder = Some(file.clone()),
                Err(error) if error.kind() == ErrorKind::PermissionDenied && denied.is_none() => {
                    denied = Some(file.clone());
                }
                _ => {}
            }
            looked_at.push(file);
        }
        Err(NotFound { command: command.to_owned(), looked_at, not_executable, folder, denied })
    }

    fn candidates(&self, command: &str) -> Vec<PathBuf> {
        if Path::new(command).is_absolute() {
            return vec![PathBuf::from(command)];
        }
        if command.contains('/') {
            // As in a shell, a command with a slash is not searched for elsewhere.
            return vec![self.deployment.join(command.trim_start_matches("./"))];
        }
        std::iter::once(&self.deployment)
            .chain(&self.beside_binary)
            .chain(&self.path)
            .filter(|folder| !folder.as_os_str().is_empty())
            .map(|folder| folder.join(command))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn program(folder: &Path, name: &str, mode: u32) -> PathBuf {
        let file = folder.join(name);
        std::fs::create_dir_all(file.parent().expect("a folder")).expect("a folder");
        std::fs::write(&file, "#!/bin/sh\n").expect("a file");
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).expect("a mode");
        file
    }

    #[test]
    fn the_deployment_comes_before_the_binary_and_the_path() {
        let root = tempfile::tempdir().expect("a folder");
        let folder = |name: &str| root.path().join(name);
        let places = SearchPath {
            deployment: folder("d"),
            beside_binary: Some(folder("b")),
            path: vec![folder("p1"), folder("p2")],
        };

        let second = program(&folder("p2"), "work", 0o755);
        assert_eq!(places.find("work"), Ok(second));
        let beside = program(&folder("b"), "work", 0o755);
        assert_eq!(places.find("work"), Ok(beside));
        assert!(places.find("./work").is_err(), "a command with a slash is looked up beside the deployment only");
        // A file that cannot be run does not hide one that can.
        let plain = program(&folder("d"), "work", 0o644);
        assert_eq!(places.find("work"), Ok(folder("b").join("work")));
        program(&folder("d"), "work", 0o755);
        assert_eq!(places.find("work"), Ok(plain));

        program(&folder("p1"), "sub/tool", 0o755);
        assert!(places.find("sub/tool").is_err(), "nor is one in a folder");
        let absolute = program(&folder("p1"), "alone", 0o755);
        assert_eq!(places.find(absolute.to_str().expect("text")), Ok(absolute));
    }

    #[test]
    fn the_not_found_error_lists_every_candidate() {
        let root = tempfile::tempdir().expect("a folder");
        let places = SearchPath {
            deployment: root.path().join("d"),
            beside_binary: Some(root.path().join("b")),
            path: vec![root.path().join("p")],
        };
        let text = places.find("nothing").expect_err("it is missing").to_string();
        let at = |folder: &str| root.path().join(folder).join("nothing").display().to_string();
        assert_eq!(text, format!("`nothing` is not found (looked at {}, {}, {})", at("d"), at("b"), at("p")));

        let plain = program(&root.path().join("d"), "data", 0o644);
        let text = places.find("data").expect_err("it cannot be run").to_string();
        assert!(text.starts_with(&format!("`{}` is not executable (looked at ", plain.display())), "{text}");
        let text = places.find("./").expect_err("a folder").to_string();
        assert!(text.starts_with(&format!("`{}` is a directory ", root.path().join("d/").display())), "{text}");
    }
}
