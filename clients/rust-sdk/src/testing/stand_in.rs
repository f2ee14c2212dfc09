//! Starts the `rekindle` binary, which simulates a cluster for a test.

use std::process::Stdio;

use serde::Serialize;
use tokio::io::{AsyncWriteExt, BufReader, BufWriter};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use super::messages::Incoming;
use crate::error::{Error, ErrorKind};
use crate::frames::{self, Frame};
use crate::payload::Payload;
use crate::serving::embedded::binary;

/// Dropping it ends the process.
pub(super) struct StandIn {
    pub(super) reader: BufReader<ChildStdout>,
    pub(super) writer: BufWriter<ChildStdin>,
    _process: Child,
}

impl StandIn {
    pub(super) fn start(kind: &str) -> Result<Self, Error> {
        let mut command = Command::new(binary());
        command.args(["stand-in", kind]).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        // In its own group it outlives a Ctrl-C that only interrupts the debugger.
        let mut process = command.process_group(0).spawn().map_err(|error| {
            let hint = "put it in PATH, or set REKINDLE to its path";
            Error::new(ErrorKind::Unavailable, format!("cannot run {}: {error}\nhint: {hint}", binary().display()))
        })?;
        let (reader, writer) = process.stdout.take().zip(process.stdin.take()).ok_or_else(lost)?;
        Ok(StandIn { reader: BufReader::new(reader), writer: BufWriter::new(writer), _process: process })
    }

    pub(super) async fn send(&mut self, instance: u64, header: impl Serialize, payload: Payload) -> Result<(), Error> {
        frames::write(&mut self.writer, instance, header, payload).await.map(drop).map_err(|_| lost())
    }

    /// Flushes the sent frames, and waits for the binary's next one.
    pub(super) async fn read(&mut self) -> Result<Frame<Incoming>, Error> {
        self.writer.flush().await.map_err(|_| lost())?;
        frames::read_as(&mut self.reader).await.ok().flatten().ok_or_else(lost)
    }
}

pub(super) fn lost() -> Error {
    let hint = "use the binary of the same release as this crate";
    Error::new(ErrorKind::Unavailable, format!("{} has stopped answering the test\nhint: {hint}", binary().display()))
}
