//! A worker's standard error, on its way to the log.

use std::collections::VecDeque;
use std::sync::Arc;

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::ids::Incarnation;
use rekindle_statemachine::limits::MESSAGE_BYTES;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::CHUNK;
use super::output::drain;
use crate::log::{LogLines, Speaker, Words};
use rekindle_session::Limits;

/// Reads it line by line.
pub(super) struct Stderr {
    role: RoleId,
    name: String,
    incarnation: Incarnation,
    words: Arc<Words>,
    lines: LogLines,
    last: Last,
    told: oneshot::Sender<String>,
}

impl Stderr {
    pub(super) fn new(speaker: Speaker<'_>, words: Arc<Words>, limits: &Limits, told: oneshot::Sender<String>) -> Self {
        let Speaker { role, name, incarnation } = speaker;
        let (lines, last) = (LogLines::new(limits.log_line_bytes), Last::default());
        Stderr { role, name: name.to_owned(), incarnation, words, lines, last, told }
    }

    /// Reads until the worker closes it or is dead, and then what is left in the pipe.
    pub(super) async fn run(mut self, mut pipe: pipe::Receiver, dead: CancellationToken) {
        let mut chunk = vec![0; CHUNK];
        loop {
            tokio::select! {
                () = dead.cancelled() => break,
                count = pipe.read(&mut chunk) => match count {
                    Ok(0) | Err(_) => break,
                    Ok(count) => {
                        self.take(&chunk[..count]);
                        // One that writes all the time is not to keep others from their turn.
                        tokio::task::yield_now().await;
                    }
                },
            }
        }
        drain(pipe, |bytes| self.take(bytes));
        let Stderr { role, name, incarnation, words, mut lines, mut last, told } = self;
        let speaker = Speaker { role, name: &name, incarnation };
        lines.finish(|text| words.say(speaker, &last.remember(&words, &name, text)));
        words.pause(speaker);
        // Nobody may wait for them any more.
        let _ = told.send(last.lines.into_iter().collect::<Vec<_>>().join("\n"));
    }

    fn take(&mut self, bytes: &[u8]) {
        let Stderr { role, name, incarnation, words, lines, last, told: _ } = self;
        let speaker = Speaker { role: *role, name, incarnation: *incarnation };
        lines.push(bytes, |text| words.say(speaker, &last.remember(words, name, text)));
    }
}

/// Its last lines, as long as a failure can carry them.
#[derive(Default)]
struct Last {
    lines: VecDeque<String>,
    /// Of all of them, with their line ends.
    bytes: usize,
}

impl Last {
    /// Keeps a line; gives it without the secrets of its role.
    fn remember(&mut self, words: &Words, role: &str, text: &str) -> String {
        let text = words.without_secrets(role, text);
        self.bytes += text.len() + 1;
        self.lines.push_back(text.clone());
        while self.lines.len() > 1 && self.bytes > MESSAGE_BYTES {
            self.bytes -= self.lines.pop_front().map_or(0, |line| line.len() + 1);
        }
        text
    }
}
