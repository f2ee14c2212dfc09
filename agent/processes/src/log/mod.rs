//! Routes worker logs: their standard error and their `log` lines.

pub mod archive;
pub mod rate_limit;
pub mod secrets;

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::ids::{Incarnation, SessionId, SessionKey};
use rekindle_statemachine::printable::printable;
use tokio::time::Instant;

use self::archive::{Archive, Process};
use self::rate_limit::LogRateLimiter;
use self::secrets::Secrets;
use rekindle_wire::limits::Limits;

/// One line of a worker's log, without its line break.
#[derive(Clone, Copy, Debug)]
pub struct WorkerLog<'a> {
    pub session: &'a SessionId,
    /// The role that it plays.
    pub role: &'a str,
    /// The role's incarnation.
    pub incarnation: Incarnation,
    /// The text, with control characters escaped.
    pub text: &'a str,
}

impl fmt::Display for WorkerLog<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.role, self.text)
    }
}

/// Receives log lines. Called on the agent's tasks, so it must not block, even if its reader stalls.
pub type LogSink = Arc<dyn Fn(&WorkerLog<'_>) + Send + Sync>;

/// A sink that hands the lines to `tracing`, at level `info` with target `worker`.
pub fn tracing_sink() -> LogSink {
    Arc::new(|line| {
        tracing::info!(target: "worker", session = %line.session, incarnation = %line.incarnation, "{line}");
    })
}

/// The process of a role that a log line comes from.
#[derive(Clone, Copy, Debug)]
pub struct LogSource<'a> {
    pub role: RoleId,
    /// The role's name.
    pub name: &'a str,
    pub incarnation: Incarnation,
}

/// Passes the logs of one session's roles to the sink and the archive. Each role has one rate limit for all its
/// processes.
pub struct SessionLogs {
    session: Arc<SessionKey>,
    sink: LogSink,
    archive: Archive,
    longest_line: usize,
    burst: u64,
    per_second: u64,
    roles: Mutex<HashMap<String, LogRateLimiter>>,
    /// The secrets to redact, by role.
    secrets: Mutex<HashMap<String, Secrets>>,
}

impl SessionLogs {
    pub fn new(session: SessionKey, sink: LogSink, archive: Archive, limits: &Limits) -> Self {
        let (burst, per_second) = (limits.log_burst_bytes, limits.log_bytes_per_second);
        let (roles, secrets) = (Mutex::default(), Mutex::default());
        let (session, longest_line) = (Arc::new(session), limits.log_line_bytes);
        SessionLogs { session, sink, archive, longest_line, burst, per_second, roles, secrets }
    }

    /// Registers a role's secret values, which are redacted from its logs.
    pub fn hide(&self, role: &str, values: &[String]) {
        self.secrets.lock().unwrap_or_else(PoisonError::into_inner).insert(role.to_owned(), Secrets::new(values));
    }

    /// Returns a role's line with its secrets masked.
    pub fn redact(&self, role: &str, text: &str) -> String {
        let secrets = self.secrets.lock().unwrap_or_else(PoisonError::into_inner);
        secrets.get(role).map_or_else(|| text.to_owned(), |secrets| secrets.hide(text))
    }

    /// A process was started.
    pub fn begin(&self, log_source: LogSource<'_>) {
        self.archive.begin(self.process(log_source), log_source.name);
    }

    /// Logs one line of a process.
    pub fn write_line(&self, log_source: LogSource<'_>, text: &str) {
        let now = Instant::now();
        self.with(log_source.name, now, |limiter| limiter.take(text, now, |text| self.emit(log_source, text)));
    }

    /// Logs a text of one or more lines.
    pub fn log(&self, log_source: LogSource<'_>, text: &str) {
        let mut lines = LogLines::new(self.longest_line);
        let write_line = |text: &str| self.write_line(log_source, &self.redact(log_source.name, text));
        lines.push(text.as_bytes(), write_line);
        lines.finish(write_line);
    }

    /// Reports dropped lines when a process's standard error ends.
    pub fn pause(&self, log_source: LogSource<'_>) {
        self.with(log_source.name, Instant::now(), |limiter| {
            limiter.report_dropped(&mut |text: &str| self.emit(log_source, text));
        });
    }

    /// Marks a process's log as finished.
    pub fn end(&self, log_source: LogSource<'_>) {
        self.archive.end(self.process(log_source));
    }

    fn with(&self, role: &str, now: Instant, what: impl FnOnce(&mut LogRateLimiter)) {
        let mut roles = self.roles.lock().unwrap_or_else(PoisonError::into_inner);
        if !roles.contains_key(role) {
            roles.insert(role.to_owned(), LogRateLimiter::new(self.burst, self.per_second, now));
        }
        if let Some(limiter) = roles.get_mut(role) {
            what(limiter);
        }
    }

    fn emit(&self, log_source: LogSource<'_>, text: &str) {
        let LogSource { name: role, incarnation, .. } = log_source;
        (self.sink)(&WorkerLog { session: &self.session.0, role, incarnation, text });
        self.archive.keep(self.process(log_source), text);
    }

    fn process(&self, log_source: LogSource<'_>) -> Process {
        let LogSource { role, incarnation, .. } = log_source;
        Process { session: Arc::clone(&self.session), role, incarnation }
    }
}

/// Cuts a stream of bytes into log lines of bounded length.
#[derive(Debug)]
pub struct LogLines {
    partial: Vec<u8>,
    longest: usize,
}

impl LogLines {
    pub fn new(longest: usize) -> Self {
        LogLines { partial: Vec::new(), longest: longest.max(1) }
    }

    /// Adds bytes, and calls `line` for every line that they complete.
    pub fn push(&mut self, bytes: &[u8], mut line: impl FnMut(&str)) {
        for piece in bytes.split_inclusive(|&byte| byte == b'\n') {
            let (text, ended) = match piece.strip_suffix(b"\n") {
                Some(text) => (text, true),
                None => (piece, false),
            };
            let mut text = text;
            while self.partial.len() + text.len() > self.longest {
                let (now, later) = text.split_at(self.longest - self.partial.len());
                self.partial.extend_from_slice(now);
                self.flush(&mut line);
                text = later;
            }
            self.partial.extend_from_slice(text);
            if ended {
                self.flush(&mut line);
            }
        }
    }

    /// Emits the remaining partial line at the end of the stream.
    pub fn finish(&mut self, mut line: impl FnMut(&str)) {
        if !self.partial.is_empty() {
            self.flush(&mut line);
        }
    }

    fn flush(&mut self, line: &mut impl FnMut(&str)) {
        line(&printable(String::from_utf8_lossy(&self.partial).trim_end_matches('\r')));
        self.partial.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut(longest: usize, chunks: &[&str]) -> Vec<String> {
        let mut lines = LogLines::new(longest);
        let mut out = Vec::new();
        for chunk in chunks {
            lines.push(chunk.as_bytes(), |line| out.push(line.to_owned()));
        }
        lines.finish(|line| out.push(line.to_owned()));
        out
    }

    #[test]
    fn lines_are_cut_at_breaks_and_at_the_limit() {
        assert_eq!(cut(80, &["one\ntw", "o\r\n", "\n", "rest"]), ["one", "two", "", "rest"]);
        assert_eq!(cut(4, &["abcdefghij\nk\n"]), ["abcd", "efgh", "ij", "k"]);
        assert_eq!(cut(4, &["abcd\n"]), ["abcd"]);
    }

    #[test]
    fn control_characters_in_a_line_are_escaped() {
        assert_eq!(cut(80, &["\u{1b}[2Jé\u{7}\r\n"]), [r"\u{1b}[2Jé\u{7}"]);
    }
}
