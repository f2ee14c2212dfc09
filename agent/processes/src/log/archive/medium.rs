//! The storage of log segments: files in a directory, or memory.
//!
//! Invariant: session and role names are always escaped or sanitized before they become part of a path.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::PathBuf;

use rekindle_files::{Links, volume};
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::ids::{Generation, Incarnation, SessionId, SessionKey};

use super::line::millis;

/// Characters of a role's name that appear in its file names, for readability.
const MAX_LABEL_CHARS: usize = 64;
/// No logs are written with less free space than this, or than a sixteenth of a small disk: other data has priority.
const MIN_FREE_BYTES: u64 = 128 << 20;

#[derive(Debug)]
pub(super) enum Medium {
    Directory(PathBuf),
    Memory(HashMap<SegmentPath, Vec<u8>>),
}

/// The location of one segment of a process's log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct SegmentPath {
    /// The session's directory.
    pub(super) folder: String,
    /// The file name: role, incarnation and first line.
    pub(super) file: String,
}

/// The fields that a segment's path encodes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SegmentKey {
    pub(super) session: SessionKey,
    pub(super) role: RoleId,
    pub(super) label: String,
    pub(super) incarnation: Incarnation,
    /// Number of its first line.
    pub(super) first: u64,
}

/// A segment that an earlier agent left on disk.
#[derive(Debug)]
pub(super) struct FoundSegment {
    pub(super) content: SegmentKey,
    pub(super) bytes: u64,
    pub(super) written_ms: u64,
}

impl Medium {
    /// Appends to a segment, creating it if necessary.
    pub(super) fn append(&mut self, segment: &SegmentPath, bytes: &[u8]) -> io::Result<()> {
        match self {
            Medium::Memory(segments) => segments.entry(segment.clone()).or_default().extend_from_slice(bytes),
            Medium::Directory(root) => {
                let folder = root.join(&segment.folder);
                let open = || rekindle_files::open_private(&folder.join(&segment.file), File::options().append(true));
                let opened = match open() {
                    Err(error) if error.kind() == ErrorKind::NotFound => {
                        rekindle_files::ensure_private_dir(&folder, &[], Links::Refused)?;
                        open()
                    }
                    opened => opened,
                };
                opened?.write_all(bytes)?;
            }
        }
        Ok(())
    }

    /// Reads a segment of at most `longest` bytes.
    pub(super) fn read(&self, segment: &SegmentPath, longest: u64) -> io::Result<Vec<u8>> {
        match self {
            Medium::Memory(segments) => Ok(segments.get(segment).cloned().unwrap_or_default()),
            Medium::Directory(root) => {
                rekindle_files::read(&root.join(&segment.folder).join(&segment.file), longest, Links::Refused)
            }
        }
    }

    /// Removes a segment, and its directory if that becomes empty.
    pub(super) fn remove(&mut self, segment: &SegmentPath) -> io::Result<()> {
        match self {
            Medium::Memory(segments) => drop(segments.remove(segment)),
            Medium::Directory(root) => {
                let folder = root.join(&segment.folder);
                match fs::remove_file(folder.join(&segment.file)) {
                    Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                    Ok(()) | Err(_) => {}
                }
                // Fails while the directory has other segments.
                let _ = fs::remove_dir(folder);
            }
        }
        Ok(())
    }

    /// Whether the disk has free space beyond the reserve for other data.
    pub(super) fn has_free_space(&self) -> bool {
        let Medium::Directory(root) = self else { return true };
        // If the free space is unknown, try the write anyway.
        volume(root).map_or(true, |disk| disk.free >= MIN_FREE_BYTES.min(disk.total / 16))
    }

    /// Lists the segments that an earlier agent left.
    pub(super) fn found(&self) -> io::Result<Vec<FoundSegment>> {
        let Medium::Directory(root) = self else { return Ok(Vec::new()) };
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
                found.push(FoundSegment { content, bytes: about.len(), written_ms });
            }
        }
        Ok(found)
    }
}

impl SegmentKey {
    /// The segment's path.
    pub(super) fn segment(&self) -> SegmentPath {
        let SegmentKey { session: (session, generation), role, label, incarnation, first } = self;
        let folder = format!("{generation}.{}", escaped(&session.0));
        SegmentPath { folder, file: format!("{label}.{}.{incarnation}.{first}", role.0) }
    }
}

/// A role's name, sanitized for file names. It is only informative: the role's number identifies it.
pub(super) fn label(role: &str) -> String {
    let fits = |char: char| if char.is_ascii_alphanumeric() { char } else { '_' };
    role.chars().take(MAX_LABEL_CHARS).map(fits).collect()
}

fn content(session: &SessionKey, file: &str) -> Option<SegmentKey> {
    let mut parts = file.rsplitn(4, '.');
    let (first, incarnation, role) = (parts.next()?, parts.next()?, parts.next()?);
    let (first, incarnation, role) = (first.parse().ok()?, incarnation.parse().ok()?, role.parse().ok()?);
    let (session, label) = (session.clone(), parts.next()?.to_owned());
    Some(SegmentKey { session, role: RoleId(role), label, incarnation: Incarnation(incarnation), first })
}

/// Percent-encodes every byte except letters, digits and `-`.
fn escaped(name: &str) -> String {
    let escape = |byte: u8| match byte {
        b'-' | b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' => char::from(byte).to_string(),
        other => format!("%{other:02x}"),
    };
    name.bytes().map(escape).collect()
}

fn session_of(folder: &str) -> Option<SessionKey> {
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
    fn names_cannot_escape_the_directory_and_round_trip() {
        for (session, role) in [("s-1", "Buyer"), ("../../etc", "../B"), ("a%2fb.7", ""), ("é\n", &"x".repeat(256))] {
            let session = (SessionId(session.to_owned()), Generation(57));
            let content = SegmentKey {
                session: session.clone(),
                role: RoleId(3),
                label: label(role),
                incarnation: Incarnation(12),
                first: 4_001,
            };
            let segment = content.segment();
            for name in [&segment.folder, &segment.file] {
                assert!(!name.contains('/') && !name.starts_with("..") && name.len() < 255, "{name}");
            }
            assert_eq!(session_of(&segment.folder).as_ref(), Some(&session));
            assert_eq!(super::content(&session, &segment.file), Some(content));
        }
    }
}
