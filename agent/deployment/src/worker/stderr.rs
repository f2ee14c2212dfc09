//! Forwards a worker's standard error to the log.

use std::collections::VecDeque;
use std::sync::Arc;

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::ids::Incarnation;
use rekindle_statemachine::limits::MESSAGE_BYTES;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::CHUNK_BYTES;
use super::output::drain;
use rekindle_processes::log::{LogLines, LogSource, SessionLogs};
use rekindle_wire::limits::Limits;

/// Reads a worker's standard error line by line.
pub(super) struct Stderr {
    role: RoleId,
    name: String,
    incarnation: Incarnation,
    logs: Arc<SessionLogs>,
    lines: LogLines,
    last: StderrTail,
    tail_sender: oneshot::Sender<String>,
}

impl Stderr {
    pub(super) fn new(
        log_source: LogSource<'_>,
        logs: Arc<SessionLogs>,
        limits: &Limits,
        tail_sender: oneshot::Sender<String>,
    ) -> Self {
        let LogSource { role, name, incarnation } = log_source;
        let (lines, last) = (LogLines::new(limits.log_line_bytes), StderrTail::default());
        Stderr { role, name: name.to_owned(), incarnation, logs, lines, last, tail_sender }
    }

    /// Reads until the worker closes the pipe or exits, and then drains what is left.
    pub(super) async fn run(mut self, mut pipe: pipe::Receiver, dead: CancellationToken) {
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            tokio::select! {
                () = dead.cancelled() => break,
                count = pipe.read(&mut chunk) => match count {
                    Ok(0) | Err(_) => break,
                    Ok(count) => {
                        self.take(&chunk[..count]);
                        // Yield, so that a worker that writes constantly does not starve other tasks.
                        tokio::task::yield_now().await;
                    }
                },
            }
        }
        drain(pipe, |bytes| self.take(bytes));
        let Stderr { role, name, incarnation, logs, mut lines, mut last, tail_sender } = self;
        let log_source = LogSource { role, name: &name, incarnation };
        lines.finish(|text| logs.write_line(log_source, &last.remember(&logs, &name, text)));
        logs.pause(log_source);
        // The receiver may have been dropped.
        let _ = tail_sender.send(last.lines.into_iter().collect::<Vec<_>>().join("\n"));
    }

    fn take(&mut self, bytes: &[u8]) {
        let Stderr { role, name, incarnation, logs, lines, last, tail_sender: _ } = self;
        let log_source = LogSource { role: *role, name, incarnation: *incarnation };
        lines.push(bytes, |text| logs.write_line(log_source, &last.remember(logs, name, text)));
    }
}

/// The last lines of standard error, up to the size that a failure report can carry.
#[derive(Default)]
struct StderrTail {
    lines: VecDeque<String>,
    /// The total size of the lines, including their line breaks.
    bytes: usize,
}

impl StderrTail {
    /// Redacts a line, adds it to the tail, and returns it.
    fn remember(&mut self, logs: &SessionLogs, role: &str, text: &str) -> String {
        let text = logs.redact(role, text);
        self.bytes += text.len() + 1;
        self.lines.push_back(text.clone());
        while self.lines.len() > 1 && self.bytes > MESSAGE_BYTES {
            self.bytes -= self.lines.pop_front().map_or(0, |line| line.len() + 1);
        }
        text
    }
}
