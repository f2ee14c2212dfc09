//! The storage of log segments: files in a directory, or memory.
//!
//! Invariant: session and role names are always escaped or sanitized before they become part of a path.
//!
//! An encrypted segment is a sequence of frames, each bound to the segment's path and its own offset.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::PathBuf;

use rekindle_files::{Links, ignore_missing, volume};
use rekindle_net::encryption::{Cipher, FRAME_BYTES, Frames};
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::ids::{Generation, Incarnation, SessionId, SessionKey};

use super::line::millis;

/// Characters of a role's name that appear in its file names, for readability.
const MAX_LABEL_CHARS: usize = 64;
/// No logs are written with less free space than this, or than a sixteenth of a small disk: other data has priority.
const MIN_FREE_BYTES: u64 = 128 << 20;

#[derive(Debug)]
pub(super) enum Medium {
    Directory(PathBuf, Option<Cipher>),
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
    /// Appends to a segment, creating it if necessary. Returns the number of bytes that it has grown by.
    pub(super) fn append(&mut self, segment: &SegmentPath, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Medium::Memory(segments) => segments.entry(segment.clone()).or_default().extend_from_slice(bytes),
            Medium::Directory(root, cipher) => {
                let folder = root.join(&segment.folder);
                let open = || rekindle_files::open_private(&folder.join(&segment.file), File::options().append(true));
                let opened = match open() {
                    Err(error) if error.kind() == ErrorKind::NotFound => {
                        rekindle_files::ensure_private_dir(&folder, &[], Links::Refused)?;
                        open()
                    }
                    opened => opened,
                };
                let mut file = opened?;
                if let Some(cipher) = cipher {
                    let (start, mut sealed) = (file.metadata()?.len(), Vec::new());
                    for chunk in bytes.chunks(FRAME_BYTES) {
                        sealed.extend(segment.frame(cipher, start + sealed.len() as u64).encrypt(chunk));
                    }
                    return file.write_all(&sealed).map(|()| sealed.len());
                }
                file.write_all(bytes)?;
            }
        }
        Ok(bytes.len())
    }

    /// Reads a segment of at most `longest` bytes. A torn last frame is skipped.
    pub(super) fn read(&self, segment: &SegmentPath, longest: u64) -> io::Result<Vec<u8>> {
        let (root, cipher) = match self {
            Medium::Memory(segments) => return Ok(segments.get(segment).cloned().unwrap_or_default()),
            Medium::Directory(root, cipher) => (root, cipher),
        };
        let stored = rekindle_files::read(&root.join(&segment.folder).join(&segment.file), longest, Links::Refused)?;
        let Some(cipher) = cipher else { return Ok(stored) };
        let (mut text, mut at) = (Vec::new(), 0);
        while let Some((prefix, rest)) = stored[at..].split_at_checked(4)
            && let Some(record) = rest.get(..usize::try_from(Frames::length(prefix)?).unwrap_or(usize::MAX))
        {
            text.extend(segment.frame(cipher, at as u64).decrypt(record)?);
            at += prefix.len() + record.len();
        }
        Ok(text)
    }

    /// Moves the segments of a directory without encryption here. After a crash, the next call completes that.
    pub(super) fn take_over(&mut self, mut plain: Medium) -> io::Result<()> {
        let segments: Vec<_> = plain.found()?.into_iter().map(|it| (it.content.segment(), it.bytes)).collect();
        for (segment, bytes) in &segments {
            self.remove(segment)?;
            self.append(segment, &plain.read(segment, *bytes)?)?;
        }
        if let Medium::Directory(root, _) = self
            && !segments.is_empty()
        {
            rekindle_os::extensions::sync_file_system(root)?;
        }
        segments.iter().try_for_each(|(segment, _)| plain.remove(segment))
    }

    /// Removes a segment, and its directory if that becomes empty.
    pub(super) fn remove(&mut self, segment: &SegmentPath) -> io::Result<()> {
        match self {
            Medium::Memory(segments) => drop(segments.remove(segment)),
            Medium::Directory(root, _) => {
                let folder = root.join(&segment.folder);
                ignore_missing(fs::remove_file(folder.join(&segment.file)))?;
                // Fails while the directory has other segments.
                let _ = fs::remove_dir(folder);
            }
        }
        Ok(())
    }

    /// Whether the disk has free space beyond the reserve for other data.
    pub(super) fn has_free_space(&self) -> bool {
        let Medium::Directory(root, _) = self else { return true };
        // If the free space is unknown, try the write anyway.
        volume(root).map_or(true, |disk| disk.free >= MIN_FREE_BYTES.min(disk.total / 16))
    }

    /// Lists the segments that an earlier agent left.
    pub(super) fn found(&self) -> io::Result<Vec<FoundSegment>> {
        let Medium::Directory(root, _) = self else { return Ok(Vec::new()) };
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

impl SegmentPath {
    fn frame(&self, cipher: &Cipher, offset: u64) -> Frames {
        Frames::new(cipher.clone(), &format!("{}/{}/{offset}", self.folder, self.file))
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
