//! Reads the outputs of a run while they are released, so that none is deleted before it is printed.

use std::collections::{BTreeSet, VecDeque};

use anyhow::Result;
use rekindle_console::outputs::{POLL_INTERVAL, Reader, RoleOutput};
use rekindle_console::terminal::output::shown;
use rekindle_console::terminal::queue::Queue;
use rekindle_rpc::Client;

use super::NO_TIME;

/// Bytes that are printed before the follower waits for the reader of standard output.
const BATCH_BYTES: usize = 256 << 10;
/// Bytes that are collected for a JSON summary. The cluster keeps the newest outputs until the end.
const COLLECTED_BYTES: usize = 256 << 20;

/// Prints outputs as text, or collects them for the summary.
pub(super) struct Follower<'a> {
    reader: Reader,
    /// Where text goes; `None` if the outputs are collected.
    lines: Option<&'a Queue>,
    /// Outputs that have been read but not yet printed.
    pending: VecDeque<RoleOutput>,
    /// Whether the session had outputs before this run. If so, an earlier run has printed those that are already deleted.
    is_resumed: Option<bool>,
    roles_seen: BTreeSet<String>,
    missed: u64,
}

impl<'a> Follower<'a> {
    pub(super) fn new(session: &str, lines: Option<&'a Queue>) -> Self {
        let reader = Reader::new(session, None);
        Follower { reader, lines, pending: VecDeque::new(), is_resumed: None, roles_seen: BTreeSet::new(), missed: 0 }
    }

    /// Never returns, and is cancel-safe. Ignores errors, because the session's watch reports an unreachable cluster.
    pub(super) async fn follow(&mut self, client: &Client) {
        let mut collected_bytes = 0;
        while collected_bytes < COLLECTED_BYTES {
            let more = self.reader.more(client).await.unwrap_or_default();
            if self.lines.is_none() {
                collected_bytes +=
                    more.iter().map(|output| output.data.get().len() + size_of::<RoleOutput>()).sum::<usize>();
            }
            let is_idle = more.is_empty();
            self.take(more);
            while let Some(lines) = self.lines.filter(|_| !self.pending.is_empty()) {
                self.print(BATCH_BYTES);
                lines.flushed().await;
            }
            if is_idle {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        std::future::pending::<()>().await;
    }

    /// Reads the remaining outputs. Returns those that were not printed, and the number of missed ones.
    pub(super) async fn finish(mut self, client: &Client) -> Result<(Vec<RoleOutput>, u64)> {
        let rest = self.reader.rest(client).await?;
        self.take(rest);
        self.print(usize::MAX);
        Ok((self.pending.into(), self.missed))
    }

    fn take(&mut self, outputs: Vec<RoleOutput>) {
        let is_resumed = *self.is_resumed.get_or_insert(!outputs.is_empty());
        for output in outputs {
            let is_first = self.roles_seen.insert(output.role.clone());
            if !(is_resumed && is_first) {
                self.missed += output.missed;
            }
            self.pending.push_back(output);
        }
    }

    /// Queues about this many bytes of pending outputs, which the queue does not drop.
    fn print(&mut self, most_bytes: usize) {
        let Some(lines) = self.lines else { return };
        let mut bytes = 0;
        while bytes < most_bytes
            && let Some(output) = self.pending.pop_front()
        {
            let gap = output.gap().map(|gap| format!("{NO_TIME}… {gap}\n")).unwrap_or_default();
            let text = format!("{gap}{NO_TIME}{} emits {}\n", shown(&output.role), shown(output.data.get()));
            bytes += text.len();
            lines.force_push(text.into_bytes());
        }
    }
}
