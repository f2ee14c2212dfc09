//! A worker's standard input.

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::ids::Incarnation;
use rekindle_wire::json_lines::{self, END_OF_INPUT};
use tokio::io::AsyncWriteExt;
use tokio::net::unix::pipe;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{CHUNK_BYTES, EXIT_AFTER_CLOSE_TIMEOUT};
use crate::inbox::Input;

/// Writes to a worker's standard input.
pub(super) struct Writer {
    pub(super) role: RoleId,
    pub(super) incarnation: Incarnation,
    pub(super) inputs: mpsc::Sender<Input>,
    pub(super) stdin: pipe::Sender,
    /// Number of written lines after which the session is notified: somewhat fewer than may be unread.
    pub(super) report_after: usize,
}

impl Writer {
    /// Runs until the worker exits or its handle is dropped. A worker may close its input as long as it requests
    /// nothing.
    pub(super) async fn run(mut self, start: Vec<u8>, mut unread: mpsc::Receiver<Vec<u8>>, dead: CancellationToken) {
        let (mut next, mut unreported) = (Some(start), 0);
        while let Some(mut text) = next.filter(|text| *text != END_OF_INPUT) {
            unreported += 1;
            let mut ends = false;
            let mut asked = json_lines::is_answer(&text);
            while text.len() < CHUNK_BYTES
                && let Ok(line) = unread.try_recv()
            {
                ends = line == END_OF_INPUT;
                if ends {
                    break;
                }
                unreported += 1;
                asked |= json_lines::is_answer(&line);
                text.extend(line);
            }
            tokio::select! {
                () = dead.cancelled() => return,
                written = self.stdin.write_all(&text) => {
                    if let Err(error) = written {
                        tracing::debug!(%error, "a worker is not reading its input");
                        if asked {
                            return self.report_closed(&dead).await;
                        }
                    }
                }
            }
            if ends {
                return;
            }
            if unreported >= self.report_after {
                let lines = std::mem::take(&mut unreported);
                let written = Input::Written { role: self.role, incarnation: self.incarnation, lines };
                if self.inputs.send(written).await.is_err() {
                    return;
                }
            }
            next = tokio::select! {
                () = dead.cancelled() => None,
                line = unread.recv() => line,
            };
        }
    }

    /// Called when a reply cannot be written. Usually the worker has just exited, but it may still be running.
    async fn report_closed(self, dead: &CancellationToken) {
        if timeout(EXIT_AFTER_CLOSE_TIMEOUT, dead.cancelled()).await.is_err() {
            // Fails only if the session is gone.
            let _ = self.inputs.send(Input::StdinClosed { role: self.role, incarnation: self.incarnation }).await;
        }
    }
}
