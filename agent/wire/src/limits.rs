//! The limits of an agent.

/// Limits of one agent. All of them bound memory; past one, a worker waits, is refused, or fails with a clear reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Length of a worker's line, without its line break. Longer: violation. Each session says its own.
    pub line_bytes: usize,
    /// Size of a checkpoint that goes into the log. A larger one goes into the blob store; without one: violation.
    pub checkpoint_bytes: usize,
    /// Checkpoints of one role that are not stored yet. More: the worker's lines wait.
    pub pending_checkpoints: usize,
    /// Per channel, at each end: messages that are sent and not yet held by the receiver's supervisor, and messages
    /// that are held and not yet received. More: the sender's lines wait.
    pub channel_bytes: usize,
    /// Per channel: what may be under way to the receiver's supervisor unanswered.
    pub window_bytes: usize,
    /// Per role: everything that is kept for it under the retentions `retained` and `durable`. More: its senders' lines wait, until the
    /// stable line rises.
    pub kept_bytes: usize,
    /// Per session with retention `durable`: messages that are not on disk yet. More: the lines of its senders here wait.
    pub unsynced_bytes: usize,
    /// Per worker: output that is read and waits for its turn. More: the worker's pipe is not read.
    pub read_ahead_bytes: usize,
    /// Lines to one worker that it has not read. More: its lines wait.
    pub unread_lines: usize,
    /// Size of what a worker publishes. Larger: violation.
    pub published_bytes: usize,
    /// Length of a log line; longer ones are cut into several.
    pub log_line_bytes: usize,
    /// Per role: words that go to the log at once. More than this, and than the following: left out, and counted.
    pub log_burst_bytes: u64,
    /// Per role: words that go to the log in a second, in the long run.
    pub log_bytes_per_second: u64,
    /// Per role: words that are kept for who asks later. More: the oldest are left out; the last process that ended keeps its
    /// end.
    pub kept_log_bytes: u64,
    /// The same of all roles together, in the data folder. More: what was written longest ago is left out.
    pub kept_logs_bytes: u64,
    /// Without a data folder, in memory.
    pub kept_logs_memory_bytes: u64,
    /// Logs of exited worker processes that are kept. More: the oldest are deleted.
    pub kept_logs: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            line_bytes: 4 << 20,
            checkpoint_bytes: 64 << 10,
            pending_checkpoints: 16,
            channel_bytes: 4 << 20,
            window_bytes: 1 << 20,
            kept_bytes: 256 << 20,
            unsynced_bytes: 4 << 20,
            read_ahead_bytes: 2 << 20,
            unread_lines: 32,
            published_bytes: 64 << 10,
            log_line_bytes: 8 << 10,
            log_burst_bytes: 1 << 20,
            log_bytes_per_second: 128 << 10,
            kept_log_bytes: 8 << 20,
            kept_logs_bytes: 1 << 30,
            kept_logs_memory_bytes: 64 << 20,
            kept_logs: 1_024,
        }
    }
}
