//! Standard error: the log, errors, the words of workers. Talking never waits for who reads it.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, SystemTime};

use rekindle_agent::WorkerLog;
use serde_json::{Value, json};
use tracing::Level;

use crate::terminal::format::LogFormat;
use crate::terminal::queue::Queue;

/// At the end, how long nothing may move before what waits is given up.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static FORMAT: OnceLock<LogFormat> = OnceLock::new();
static QUEUE: OnceLock<Queue> = OnceLock::new();
/// Set while another queue writes to the terminal that standard error is attached to.
static REDIRECT: Mutex<Option<Queue>> = Mutex::new(None);
/// Stays below the other lines, unless it is empty.
static STATUS: Mutex<String> = Mutex::new(String::new());
const CLEAR_LINE: &[u8] = b"\r\x1b[2K";

/// Starts the thread that writes.
pub fn start(format: LogFormat) -> io::Result<()> {
    FORMAT.get_or_init(|| format);
    // Not the handle of the standard library: whoever writes through it holds a lock that a panic would wait for.
    let stderr = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    let queue = Queue::start("talk", stderr, |count| {
        line(Level::WARN, &format!("{count} lines were dropped: standard error was not read"))
    })?;
    QUEUE.get_or_init(|| queue);
    Ok(())
}

/// One line.
pub fn say(text: &str) {
    enqueue(format!("{}\n", line(Level::INFO, text)).into_bytes());
}

/// Prints the error that ends a command.
pub(crate) fn print_error(text: &str) {
    enqueue(format!("{}\n", line(Level::ERROR, text)).into_bytes());
}

/// One line of a worker.
pub fn quote(said: &WorkerLog<'_>) {
    if !is_json() {
        return say(&said.to_string());
    }
    let mut object = object(Level::INFO, "worker", said.text);
    (object["session"], object["role"]) = (json!(said.session.0), json!(said.role));
    object["incarnation"] = json!(said.incarnation.0);
    enqueue(format!("{object}\n").into_bytes());
}

fn is_json() -> bool {
    FORMAT.get() == Some(&LogFormat::Json)
}

fn line(level: Level, text: &str) -> String {
    if is_json() { object(level, "rekindle", text).to_string() } else { text.to_owned() }
}

/// With the keys that the lines of the log have.
fn object(level: Level, target: &str, message: &str) -> Value {
    let timestamp = humantime::format_rfc3339_micros(SystemTime::now().max(SystemTime::UNIX_EPOCH)).to_string();
    json!({ "timestamp": timestamp, "level": level.as_str(), "target": target, "message": message })
}

/// Redirects further log lines to `queue`; `None` ends the redirection.
pub(crate) fn redirect_to(queue: Option<Queue>) {
    *REDIRECT.lock().unwrap_or_else(PoisonError::into_inner) = queue;
}

/// How many lines nobody read in time.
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
    if let Some(queue) = &*REDIRECT.lock().unwrap_or_else(PoisonError::into_inner) {
        return queue.offer(text);
    }
    match QUEUE.get() {
        Some(queue) => queue.offer(text),
        // Before the start, which is before any task; a closed standard error is no reason to die.
        None => drop(io::stderr().write_all(&text)),
    }
}

/// Writes what waits, unless nobody reads.
pub fn finish() {
    if let Some(queue) = &*REDIRECT.lock().unwrap_or_else(PoisonError::into_inner) {
        queue.flush(FLUSH_TIMEOUT);
    }
    if let Some(queue) = QUEUE.get() {
        queue.flush(FLUSH_TIMEOUT);
    }
}

/// Takes the lines of the log, each in one piece.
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
