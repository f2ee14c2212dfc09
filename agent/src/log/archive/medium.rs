//! Where the parts of logs are: files in a folder, or memory.
//!
//! Invariant: no name that somebody else chose is a part of a path as it is.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::PathBuf;

use rekindle_files::Links;
use rekindle_files::volume;
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::ids::{Generation, Incarnation, SessionId};

use super::line::millis;
use crate::channel::carrier::Named;

/// Letters of a role's name that are in the names of its files, for people.
const LABEL: usize = 64;
/// With less than this free, or less than a sixteenth of a small disk, nothing is written: others need it more.
const KEEP_FREE: u64 = 128 << 20;

#[derive(Debug)]
pub(super) enum Medium {
    Folder(PathBuf),
    Memory(HashMap<Part, Vec<u8>>),
}

/// A part of the log of one process.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Part {
    /// Which session, as a folder.
    pub(super) folder: String,
    /// Which role, incarnation, and first line.
    pub(super) file: String,
}

/// What the name of a part says.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) session: Named,
    pub(super) role: RoleId,
    pub(super) label: String,
    pub(super) incarnation: Incarnation,
    /// Number of its first line.
    pub(super) first: u64,
}

/// A part that was found.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) content: Content,
    pub(super) bytes: u64,
    pub(super) written_ms: u64,
}

impl Medium {
    /// Adds to a part, which begins with this if it is not there.
    pub(super) fn append(&mut self, part: &Part, bytes: &[u8]) -> io::Result<()> {
        match self {
            Medium::Memory(parts) => parts.entry(part.clone()).or_default().extend_from_slice(bytes),
            Medium::Folder(root) => {
                let folder = root.join(&part.folder);
                let open = || rekindle_files::open_own(&folder.join(&part.file), File::options().append(true));
                let opened = match open() {
                    Err(error) if error.kind() == ErrorKind::NotFound => {
                        rekindle_files::own_folder(&folder, &[], Links::Refused)?;
                        open()
                    }
                    opened => opened,
                };
                opened?.write_all(bytes)?;
            }
        }
        Ok(())
    }

    /// A part of at most `longest` bytes.
    pub(super) fn read(&self, part: &Part, longest: u64) -> io::Result<Vec<u8>> {
        match self {
            Medium::Memory(parts) => Ok(parts.get(part).cloned().unwrap_or_default()),
            Medium::Folder(root) => {
                rekindle_files::read(&root.join(&part.folder).join(&part.file), longest, Links::Refused)
            }
        }
    }

    /// Removes a part, and its folder with the last one.
    pub(super) fn remove(&mut self, part: &Part) -> io::Result<()> {
        match self {
            Medium::Memory(parts) => drop(parts.remove(part)),
            Medium::Folder(root) => {
                let folder = root.join(&part.folder);
                match fs::remove_file(folder.join(&part.file)) {
                    Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                    Ok(()) | Err(_) => {}
                }
                // Fails as long as there are others in it.
                let _ = fs::remove_dir(folder);
            }
        }
        Ok(())
    }

    /// Whether there is room for more, beside what others need.
    pub(super) fn has_room(&self) -> bool {
        let Medium::Folder(root) = self else { return true };
        // A disk that does not say so is tried.
        volume(root).map_or(true, |disk| disk.free >= KEEP_FREE.min(disk.total / 16))
    }

    /// What an earlier agent left here.
    pub(super) fn found(&self) -> io::Result<Vec<Found>> {
        let Medium::Folder(root) = self else { return Ok(Vec::new()) };
        let mut found = Vec::new();
        for folder in fs::read_dir(root)? {
            let folder = folder?;
            let Some(session) = folder.file_name().to_str().and_then(session_of) else { continue };
            for file in fs::read_dir(folder.path())? {
                let file = file?;
                let Some(content) = file.file_name().to_str().and_then(|name| content(&session, name)) else {
                    continue;
                };
                let about = file.metadata()?;
                let written_ms = about.modified().map_or(0, millis);
                found.push(Found { content, bytes: about.len(), written_ms });
            }
        }
        Ok(found)
    }
}

impl Content {
    /// The name of the part.
    pub(super) fn part(&self) -> Part {
        let Content { session: (session, generation), role, label, incarnation, first } = self;
        let folder = format!("{generation}.{}", escaped(&session.0));
        Part { folder, file: format!("{label}.{}.{incarnation}.{first}", role.0) }
    }
}

/// What of a role's name stands in file names. The role's number is what counts.
pub(super) fn label(role: &str) -> String {
    let fits = |char: char| if char.is_ascii_alphanumeric() { char } else { '_' };
    role.chars().take(LABEL).map(fits).collect()
}

fn content(session: &Named, file: &str) -> Option<Content> {
    let mut parts = file.rsplitn(4, '.');
    let (first, incarnation, role) = (parts.next()?, parts.next()?, parts.next()?);
    let (first, incarnation, role) = (first.parse().ok()?, incarnation.parse().ok()?, role.parse().ok()?);
    let (session, label) = (session.clone(), parts.next()?.to_owned());
    Some(Content { session, role: RoleId(role), label, incarnation: Incarnation(incarnation), first })
}

/// Every byte but letters, digits and `-` as `%` and two digits.
fn escaped(name: &str) -> String {
    let escape = |byte: u8| match byte {
        b'-' | b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' => char::from(byte).to_string(),
        other => format!("%{other:02x}"),
    };
    name.bytes().map(escape).collect()
}

fn session_of(folder: &str) -> Option<Named> {
    let (generation, escaped) = folder.split_once('.')?;
    let mut pieces = escaped.split('%');
    let mut name = pieces.next()?.as_bytes().to_vec();
    for piece in pieces {
        let (digits, rest) = piece.split_at_checked(2)?;
        name.push(u8::from_str_radix(digits, 16).ok()?);
        name.extend_from_slice(rest.as_bytes());
    }
    Some((SessionId(String::from_utf8(name).ok()?), Generation(generation.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_leave_the_folder_and_are_found_again() {
        for (session, role) in [("s-1", "Buyer"), ("../../etc", "../B"), ("a%2fb.7", ""), ("é\n", &"x".repeat(256))] {
            let session = (SessionId(session.to_owned()), Generation(57));
            let content = Content {
                session: session.clone(),
                role: RoleId(3),
                label: label(role),
                incarnation: Incarnation(12),
                first: 4_001,
            };
            let part = content.part();
            for name in [&part.folder, &part.file] {
                assert!(!name.contains('/') && !name.starts_with("..") && name.len() < 255, "{name}");
            }
            assert_eq!(session_of(&part.folder).as_ref(), Some(&session));
            assert_eq!(super::content(&session, &part.file), Some(content));
        }
    }
}
