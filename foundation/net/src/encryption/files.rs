//! Writes and reads files that are encrypted if this process has a root key. Such a file has [`MAGIC`], its own wrapped data key, and
//! frames.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use rekindle_files::Links;

use super::{DataKey, FRAME_BYTES, Frames};

const MAGIC: &[u8] = b"rekindle encrypted 1\n";

/// Buffers nothing, so a reader sees every write that has returned.
#[derive(Debug)]
pub struct FileWriter<W> {
    file: W,
    frames: Option<Frames>,
}

impl<W: Write> FileWriter<W> {
    pub fn new(mut file: W) -> io::Result<Self> {
        let key = DataKey::create()?;
        if let Some(key) = &key {
            file.write_all(&[MAGIC, key.wrapped.as_bytes()].concat())?;
        }
        Ok(FileWriter { file, frames: key.map(|key| Frames::new(key.cipher, "")) })
    }

    pub fn inner(&self) -> &W {
        &self.file
    }

    pub fn into_inner(self) -> W {
        self.file
    }
}

impl<W: Write> Write for FileWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(frames) = self.frames.as_mut().filter(|_| !bytes.is_empty()) else { return self.file.write(bytes) };
        let length = bytes.len().min(FRAME_BYTES);
        self.file.write_all(&frames.encrypt(&bytes[..length]))?;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Reads a file whether it is encrypted or not. A clone continues from the same place on its own.
#[derive(Clone, Debug)]
pub struct FileReader {
    file: Cursor,
    frames: Option<Frames>,
    unread: Bytes,
    /// The position in the plaintext.
    offset: u64,
}

#[derive(Clone, Debug)]
struct Cursor {
    file: Arc<File>,
    position: u64,
}

impl Cursor {
    fn at_most(&mut self, count: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.take(count).read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

impl Read for Cursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.position)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl FileReader {
    pub fn open(path: &Path) -> io::Result<Self> {
        let mut file = Cursor { file: Arc::new(rekindle_files::open(path, Links::Followed)?), position: 0 };
        let frames = if file.at_most(MAGIC.len() as u64)? == MAGIC {
            Some(Frames::new(DataKey::open(&file.at_most(DataKey::WRAPPED_BYTES as u64)?)?.cipher, ""))
        } else {
            file.position = 0;
            None
        };
        Ok(FileReader { file, frames, unread: Bytes::new(), offset: 0 })
    }

    /// Moves forward to this position in the plaintext.
    pub fn skip_to(&mut self, offset: u64) -> io::Result<()> {
        if self.frames.is_none() {
            (self.file.position, self.offset) = (offset, offset);
            return Ok(());
        }
        let count = offset.saturating_sub(self.offset);
        io::copy(&mut self.by_ref().take(count), &mut io::sink())?;
        if self.offset == offset { Ok(()) } else { Err(ErrorKind::UnexpectedEof.into()) }
    }
}

impl Read for FileReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(frames) = &mut self.frames else { return self.file.read(buffer) };
        if self.unread.is_empty() {
            let prefix = self.file.at_most(4)?;
            if prefix.is_empty() {
                return Ok(0);
            }
            self.unread = frames.decrypt(&self.file.at_most(Frames::length(&prefix)?)?)?.into();
        }
        let count = buffer.len().min(self.unread.len());
        self.unread.copy_to_slice(&mut buffer[..count]);
        self.offset += count as u64;
        Ok(count)
    }
}
