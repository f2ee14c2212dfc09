//! Non-blocking output to standard error, for the log, errors and worker logs.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, SystemTime};

use rekindle_model::ids::{Incarnation, SessionId};
use serde_json::{Value, json};
use tracing::Level;

use crate::terminal::format::LogFormat;
use crate::terminal::queue::Queue;

/// At exit, queued text is abandoned after this long without progress.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static FORMAT: OnceLock<LogFormat> = OnceLock::new();
static QUEUE: OnceLock<Queue> = OnceLock::new();
/// The status line, redrawn below all other output. Empty if there is none.
static STATUS: Mutex<String> = Mutex::new(String::new());
const CLEAR_LINE: &[u8] = b"\r\x1b[2K";

/// Starts the thread that writes.
pub fn start(format: LogFormat) -> io::Result<()> {
    FORMAT.get_or_init(|| format);
    // Avoid the standard library's handle: a blocked write would hold its lock, and a panic message would wait for
    // that.
    let stderr = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    let queue = Queue::start("talk", stderr, |count| {
        line(Level::WARN, &format!("{count} lines were dropped: standard error was not read"))
    })?;
    QUEUE.get_or_init(|| queue);
    Ok(())
}

/// Writes one line.
pub fn say(text: &str) {
    enqueue(format!("{}\n", line(Level::INFO, text)).into_bytes());
}

/// Prints the error that ends a command.
pub(crate) fn print_error(text: &str) {
    enqueue(format!("{}\n", line(Level::ERROR, text)).into_bytes());
}

/// Writes one line of a worker's log.
pub fn quote(session: &SessionId, role: &str, incarnation: Incarnation, text: &str) {
    if !is_json() {
        return say(&format!("{role}: {text}"));
    }
    let mut object = object(Level::INFO, "worker", text);
    (object["session"], object["role"]) = (json!(session.0), json!(role));
    object["incarnation"] = json!(incarnation.0);
    enqueue(format!("{object}\n").into_bytes());
}

fn is_json() -> bool {
    FORMAT.get() == Some(&LogFormat::Json)
}

fn line(level: Level, text: &str) -> String {
    if is_json() { object(level, "rekindle", text).to_string() } else { text.to_owned() }
}

/// A JSON object with the same keys as the log's own lines.
fn object(level: Level, target: &str, message: &str) -> Value {
    let timestamp = humantime::format_rfc3339_micros(SystemTime::now().max(SystemTime::UNIX_EPOCH)).to_string();
    json!({ "timestamp": timestamp, "level": level.as_str(), "target": target, "message": message })
}

/// The number of lines dropped because standard error was not read.
pub fn dropped() -> u64 {
    QUEUE.get().map_or(0, Queue::dropped_total)
}

/// Whether standard error can redraw a line.
pub fn has_status_line() -> bool {
    io::stderr().is_terminal() && !is_json() && std::env::var_os("TERM").is_none_or(|name| name != "dumb")
}

/// Replaces the line that stays below all others. The empty text removes it.
pub fn set_status_line(text: &str) {
    let mut status = STATUS.lock().unwrap_or_else(PoisonError::into_inner);
    if *status != text {
        text.clone_into(&mut status);
        offer([CLEAR_LINE, text.as_bytes()].concat());
    }
}

fn enqueue(text: Vec<u8>) {
    let status = STATUS.lock().unwrap_or_else(PoisonError::into_inner);
    offer(if status.is_empty() { text } else { [CLEAR_LINE, &text, status.as_bytes()].concat() });
}

fn offer(text: Vec<u8>) {
    match QUEUE.get() {
        Some(queue) => queue.offer(text),
        // The queue is not started yet, so no task is running. A closed standard error is not fatal.
        None => drop(io::stderr().write_all(&text)),
    }
}

/// Flushes the queued text, unless the reader has stalled.
pub fn finish() {
    if let Some(queue) = QUEUE.get() {
        queue.flush(FLUSH_TIMEOUT);
    }
}

/// Receives the log's lines, each in one write.
pub struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        enqueue(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
