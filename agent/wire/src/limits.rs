//! The limits of an agent.

/// Limits of one agent. All of them bound memory; past one, a worker waits, is refused, or fails with a clear reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Worker line (default `max_line`). When reached: warning at 80%; a longer line pauses the session.
    pub line_bytes: usize,
    /// Checkpoint without a blob store. When reached: warning at 80%; a larger one is refused.
    pub checkpoint_bytes: usize,
    /// Checkpoints in flight per role (a quarter of this for blobs). When reached: backpressure; thinned out after
    /// waiting 10 s for a receiver.
    pub pending_checkpoints: usize,
    /// Unreceived messages per channel end. When reached: backpressure on the sender.
    pub channel_bytes: usize,
    /// Messages in flight per channel. When reached: backpressure.
    pub window_bytes: usize,
    /// Retained messages per role, including sent ones under `durable`. When reached: blocks the sender.
    pub kept_bytes: usize,
    /// Unsynced messages per `durable` session. When reached: backpressure, after one more message per channel.
    pub unsynced_bytes: usize,
    /// Buffered worker stdout. When reached: the pipe is not read.
    pub read_ahead_bytes: usize,
    /// Lines that a worker has not read. When reached: backpressure.
    pub unread_lines: usize,
    /// Published value. When reached: the worker is killed.
    pub published_bytes: usize,
    /// Worker log line. When reached: split into several.
    pub log_line_bytes: usize,
    /// Worker log burst per role. When reached: dropped and counted.
    pub log_burst_bytes: u64,
    /// Sustained worker logs per second. When reached: dropped and counted.
    pub log_bytes_per_second: u64,
    /// Worker logs kept per role, half for earlier incarnations. When reached: the oldest is dropped.
    pub kept_log_bytes: u64,
    /// All worker logs on disk. When reached: the oldest is dropped.
    pub kept_logs_bytes: u64,
    /// All worker logs, without a data directory. When reached: the oldest is dropped.
    pub kept_logs_memory_bytes: u64,
    /// Logs kept of exited workers. When reached: the oldest is deleted.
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
