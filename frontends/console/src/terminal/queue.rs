//! A non-blocking queue of text for a file descriptor that may stall.
//!
//! A write blocks on a pipe whose reader hangs, a stopped terminal or a stalled disk. A dedicated thread therefore does
//! the writing, and callers only enqueue.
//!
//! Invariants
//! * enqueueing never waits for the reader;
//! * the queue is bounded; beyond that, texts are dropped and counted, and the count is written in their place once
//!   output resumes;
//! * texts are written whole and in order.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// The most bytes that may be queued.
const CAPACITY_BYTES: usize = 1 << 20;
/// Texts are batched up to this size, which a pipe writes atomically.
const BATCH_BYTES: usize = 4 << 10;
/// After the last text, the thread checks once more after this delay before it sleeps, because waking it costs more
/// than a line.
const LINGER: Duration = Duration::from_millis(1);

/// Formats the notice that replaces this many dropped texts.
pub(crate) type DropNotice = fn(u64) -> String;

/// A handle to the queue. Its thread lives as long as the process.
#[derive(Clone)]
pub(crate) struct Queue {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Signalled when text is queued.
    more: Condvar,
    /// Signalled when a write completes or fails.
    moved: Condvar,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Vec<u8>>,
    bytes: usize,
    /// Texts dropped since the queue filled up.
    dropped: u64,
    /// Texts dropped in total.
    dropped_total: u64,
    /// The writer thread has dequeued a batch and is still writing it.
    busy: bool,
    /// The writer thread is asleep and must be notified of new text.
    sleeps: bool,
    /// The number of completed writes, by which waiters detect progress.
    written: u64,
}

impl State {
    fn idle(&self) -> bool {
        self.waiting.is_empty() && !self.busy && self.dropped == 0
    }
}

impl Queue {
    /// Starts the thread that writes to `target`.
    pub(crate) fn start(name: &str, target: impl Write + Send + 'static, dropped: DropNotice) -> io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let queue = Queue { shared: Arc::clone(&shared) };
        thread::Builder::new().name(name.to_owned()).spawn(move || shared.write_all(target, dropped))?;
        Ok(queue)
    }

    /// Queues a text, which includes its line break. Drops it if the queue is full.
    pub(crate) fn offer(&self, text: Vec<u8>) {
        let mut state = self.shared.state();
        // After one drop, drop all texts until the notice about the gap has been written.
        if state.dropped > 0 || state.bytes + text.len() > CAPACITY_BYTES {
            state.dropped += 1;
            state.dropped_total += 1;
        } else {
            state.bytes += text.len();
            state.waiting.push_back(text);
        }
        if std::mem::take(&mut state.sleeps) {
            self.shared.more.notify_one();
        }
    }

    /// Waits until the queue is drained. Gives up if no write completes for `timeout`.
    pub(crate) fn flush(&self, timeout: Duration) {
        let mut state = self.shared.state();
        let mut seen = state.written;
        let mut deadline = Instant::now() + timeout;
        while !state.idle() {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return;
            }
            state = self.shared.moved.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
            if state.written != seen {
                seen = state.written;
                deadline = Instant::now() + timeout;
            }
        }
    }

    /// How many texts were dropped so far.
    pub(crate) fn dropped_total(&self) -> u64 {
        self.shared.state().dropped_total
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write_all(&self, mut target: impl Write, dropped: DropNotice) {
        loop {
            let text = self.next(dropped);
            // Later writes are still tried, since a full disk may recover.
            drop(target.write_all(&text).and_then(|()| target.flush()));
            let mut state = self.state();
            state.busy = false;
            state.written += 1;
            drop(state);
            self.moved.notify_all();
        }
    }

    /// Waits for the next batch. Once the queue is empty and texts were dropped, returns the notice about them.
    fn next(&self, dropped: DropNotice) -> Vec<u8> {
        let mut state = self.state();
        if state.idle() {
            state = self.more.wait_timeout(state, LINGER).unwrap_or_else(PoisonError::into_inner).0;
        }
        loop {
            if let Some(mut text) = state.waiting.pop_front() {
                while let Some(next) = state.waiting.pop_front_if(|next| text.len() + next.len() <= BATCH_BYTES) {
                    text.extend(next);
                }
                state.bytes -= text.len();
                state.busy = true;
                return text;
            }
            if state.dropped > 0 {
                state.busy = true;
                return format!("{}\n", dropped(std::mem::take(&mut state.dropped))).into_bytes();
            }
            state.sleeps = true;
            state = self.more.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// A reader that accepts one write each time the test allows it.
    struct Gate {
        open: mpsc::Receiver<()>,
        taken: mpsc::Sender<String>,
    }

    impl Write for Gate {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            // The gate stays open once the test drops its sender.
            let _ = self.open.recv();
            let text = String::from_utf8(bytes.to_vec()).expect("text");
            self.taken.send(text).map_err(|_| io::ErrorKind::BrokenPipe)?;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn gated() -> (Queue, mpsc::Sender<()>, mpsc::Receiver<String>) {
        let (key, open) = mpsc::channel();
        let (taken, texts) = mpsc::channel();
        let queue = Queue::start("test", Gate { open, taken }, |count| format!("{count} dropped")).expect("a thread");
        (queue, key, texts)
    }

    #[test]
    fn enqueueing_never_blocks_and_drops_are_reported_in_place() {
        let (queue, key, texts) = gated();
        let line = vec![b'x'; CAPACITY_BYTES / 4];
        // Nothing is read, so the test would hang if any of these blocked.
        for _ in 0..100 {
            queue.offer(line.clone());
        }
        queue.flush(Duration::ZERO);
        drop(key);
        queue.flush(Duration::from_secs(60));
        queue.offer(b"after\n".to_vec());
        queue.flush(Duration::from_secs(60));
        let seen: Vec<String> = texts.try_iter().collect();
        let kept = seen.iter().filter(|text| text.len() == line.len()).count();
        // The thread may have taken one text before the queue filled up.
        assert!(kept == 4 || kept == 5, "{kept}");
        assert_eq!(seen[kept..], [format!("{} dropped\n", 100 - kept), "after\n".to_owned()]);
    }

    #[test]
    fn a_closed_reader_blocks_nothing() {
        let (queue, key, texts) = gated();
        drop((key, texts));
        for _ in 0..10 {
            queue.offer(b"x\n".to_vec());
        }
        queue.flush(Duration::from_secs(60));
        assert!(queue.shared.state().idle());
    }
}
