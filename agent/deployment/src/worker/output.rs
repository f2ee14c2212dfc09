//! Reads a worker's standard output.

use std::fs::File;
use std::io::{self, Read};
use std::time::Duration;

use bytes::BytesMut;
use rekindle_wire::json_lines::{LineSplitter, WorkerLine};
use rekindle_wire::limits::Limits;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::time::timeout;

use super::CHUNK_BYTES;

/// The most that a pipe can hold under Linux's default limits, even if the process enlarged it.
const MAX_DRAIN_BYTES: usize = 1 << 20;
/// After this long without output, an unterminated line is no longer assumed to be still in progress.
const PARTIAL_LINE_TIMEOUT: Duration = Duration::from_millis(100);

/// A worker's standard output.
pub(super) struct Output {
    pipe: pipe::Receiver,
    chunk: BytesMut,
    cutter: LineSplitter,
    /// Lines that were read but not yet passed on.
    pub(super) lines: Vec<(WorkerLine, usize)>,
}

impl Output {
    pub(super) fn new(pipe: pipe::Receiver, limits: &Limits) -> Self {
        Output {
            pipe,
            chunk: BytesMut::with_capacity(CHUNK_BYTES),
            cutter: LineSplitter::new(limits.line_bytes),
            lines: Vec::new(),
        }
    }

    /// Reads more output; returns `false` at the end. Cancel-safe.
    pub(super) async fn read(&mut self) -> io::Result<bool> {
        self.chunk.clear();
        self.chunk.reserve(CHUNK_BYTES);
        let read = self.pipe.read_buf(&mut self.chunk);
        let count = if self.cutter.is_open() {
            let Ok(count) = timeout(PARTIAL_LINE_TIMEOUT, read).await else {
                self.cutter.pause(&mut self.lines);
                return Ok(true);
            };
            count?
        } else {
            read.await?
        };
        match count {
            0 => self.cutter.finish(&mut self.lines),
            _ => self.cutter.push(&self.chunk, &mut self.lines),
        }
        Ok(count > 0)
    }

    pub(super) fn buffered_bytes(&self) -> u32 {
        let bytes: usize = self.lines.iter().map(|(_, length)| length).sum();
        u32::try_from(bytes).unwrap_or(u32::MAX)
    }

    /// Returns the lines of an exited worker that have not been passed on.
    pub(super) fn remaining_lines(self) -> Vec<(WorkerLine, usize)> {
        let Output { pipe, mut cutter, mut lines, .. } = self;
        drain(pipe, |bytes| cutter.push(bytes, &mut lines));
        cutter.finish(&mut lines);
        lines
    }
}

/// Takes what is in a pipe now, and does not wait for more: a process outside the group may hold it open.
pub(super) fn drain(pipe: pipe::Receiver, mut take: impl FnMut(&[u8])) {
    let Ok(pipe) = pipe.into_nonblocking_fd() else { return };
    let mut pipe = File::from(pipe).take(MAX_DRAIN_BYTES as u64);
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        match pipe.read(&mut chunk) {
            Ok(0) => return,
            Ok(count) => take(&chunk[..count]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => return,
        }
    }
}
