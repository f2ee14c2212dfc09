//! Reading protocol files for the front end, which itself does no I/O.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rekindle_protocol::diagnostics::{Colour, Located, Report};
use rekindle_protocol::program::{Dialect, Program, load_as};

/// Size limit for a module file. The cluster would refuse to register a larger one anyway.
const MAX_MODULE_BYTES: u64 = 16 << 20;

/// Reads a module and all that it imports.
///
/// The outer error is about the file itself, the inner one about its content.
pub fn read(file: &Path, include: &[PathBuf]) -> Result<Result<Program, Report>> {
    read_as(Dialect::Lenient, file, include)
}

/// Like [`read`], in a dialect.
pub fn read_as(dialect: Dialect, file: &Path, include: &[PathBuf]) -> Result<Result<Program, Report>> {
    let main = utf8(file)?;
    let include = include.iter().map(|folder| utf8(folder)).collect::<Result<Vec<_>>>()?;
    // The main file must exist and be text. Missing imports are reported by the front end.
    module(&main).with_context(|| format!("cannot read the protocol {}", file.display()))?;
    let mut unreadable = None;
    let loaded = load_as(dialect, &main, &include, &mut |path| match module(path) {
        Ok(text) => Some(text),
        Err(error) => {
            if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::PermissionDenied | ErrorKind::FileTooLarge) {
                unreadable = Some(anyhow::Error::new(error).context(format!("cannot read the imported module {path}")));
            }
            None
        }
    });
    // The front end would report such a module as not found.
    unreadable.filter(|_| loaded.is_err()).map_or(Ok(loaded), Err)
}

/// The text of a module.
pub fn module(path: &str) -> std::io::Result<String> {
    rekindle_files::read_document(Path::new(path), MAX_MODULE_BYTES)
}

/// The path as a string. Paths are sent over the wire, so they must be UTF-8.
fn utf8(path: &Path) -> Result<String> {
    path.to_str().map(str::to_owned).with_context(|| format!("the path {} is not UTF-8", path.display()))
}

/// The error for an invalid protocol. It displays every diagnostic.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.render(false))]
pub struct InvalidProtocol(Report);

impl InvalidProtocol {
    /// The findings with their locations, for JSON output.
    pub fn located(&self) -> Vec<Located> {
        self.0.located()
    }

    /// Renders the findings, with or without colour.
    pub fn render(&self, colour: bool) -> String {
        self.0.render(if colour { Colour::On } else { Colour::Off })
    }
}

/// A report as an error.
pub fn invalid(report: Report) -> anyhow::Error {
    anyhow::Error::new(InvalidProtocol(report))
}
