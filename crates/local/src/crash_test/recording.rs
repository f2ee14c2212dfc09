//! The messages that a role sends and receives in a session, stored in order as one JSON event per line.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A message that was sent or received.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Event {
    /// Whether the role is its sender.
    pub(super) sent: bool,
    /// The other role.
    pub(super) peer: String,
    pub(super) label: String,
    #[serde(default)]
    pub(super) payload: Value,
    /// The worker's original `send` line. It is replayed verbatim, because `payload` rounds large integers and sorts keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) line: Option<String>,
}

/// Reads a file's events; empty if the file does not exist yet. An incomplete last line is still being written, and is ignored.
pub(super) fn read(file: &Path) -> io::Result<Vec<Event>> {
    let file = match File::open(file) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut events = Vec::new();
    for line in BufReader::new(file).split(b'\n') {
        match serde_json::from_slice(&line?) {
            Ok(event) => events.push(event),
            Err(_) => break,
        }
    }
    Ok(events)
}

/// Appends an event.
pub(super) fn append(file: &mut File, event: &Event) -> io::Result<()> {
    let mut line = serde_json::to_vec(event)?;
    line.push(b'\n');
    file.write_all(&line)
}

/// The path of a role's recording from the baseline session.
pub(super) fn said(folder: &Path, role: &str) -> PathBuf {
    folder.join(format!("{role}.said"))
}

/// The path of the file in which a replayed role records its events in `session`.
pub(super) fn heard(folder: &Path, session: &str, role: &str) -> PathBuf {
    folder.join(format!("{role}.{session}"))
}
