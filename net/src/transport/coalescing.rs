//! What many calls write to one connection at about the same time goes to the system in one piece.
//!
//! The runtime lets the task of a connection run right after each call that has something for it. Left at that, every request and
//! every answer is a system call, a packet and a wake-up of the other side.
//!
//! Invariants
//! * nothing is kept here: a write is put off, and its bytes stay with the writer, who adds to them meanwhile;
//! * a write waits for no clock, only for tasks that are ready to run;
//! * the first write after a pause does not wait at all, nor does one to which nothing can be added.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use futures::task::AtomicWaker;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::yield_now;
use tokio::time::Instant;

/// A connection is busy for so long after a write.
const BUSY: Duration = Duration::from_micros(200);
/// A write of so many bytes is worth its system call.
const FLUSH_BYTES: usize = 8 << 10;

/// A connection whose writes let other tasks go first while it is busy.
pub struct Coalescing<IO> {
    io: IO,
    /// When something was written last.
    written: Option<Instant>,
    /// There while a write is put off.
    turn: Option<Arc<Turn>>,
}

/// Comes when the runtime has run what else was ready. The writer is polled for other reasons, too.
#[derive(Default)]
struct Turn {
    has_come: AtomicBool,
    writer: AtomicWaker,
}

impl Wake for Turn {
    fn wake(self: Arc<Self>) {
        self.has_come.store(true, Ordering::Release);
        self.writer.wake();
    }
}

impl<IO> Coalescing<IO> {
    pub(super) fn new(io: IO) -> Self {
        Coalescing { io, written: None, turn: None }
    }

    pub(super) fn get_ref(&self) -> &IO {
        &self.io
    }

    fn poll_turn(&mut self, cx: &Context<'_>) -> Poll<()> {
        if self.turn.is_none() && self.written.is_some_and(|written| written.elapsed() < BUSY) {
            let turn = Arc::new(Turn::default());
            let waker = Waker::from(Arc::clone(&turn));
            // Its first poll hands the waker to the runtime.
            self.turn = pin!(yield_now()).poll(&mut Context::from_waker(&waker)).is_pending().then_some(turn);
        }
        let Some(turn) = &self.turn else { return Poll::Ready(()) };
        turn.writer.register(cx.waker());
        if turn.has_come.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
    }

    fn poll_in_turn(
        &mut self,
        cx: &mut Context<'_>,
        may_grow: bool,
        write: impl FnOnce(&mut IO, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if may_grow {
            ready!(self.poll_turn(cx));
        }
        let written = ready!(write(&mut self.io, cx));
        (self.written, self.turn) = (Some(Instant::now()), None);
        Poll::Ready(written)
    }
}

impl<IO: AsyncRead + Unpin> AsyncRead for Coalescing<IO> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_read(cx, buffer)
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for Coalescing<IO> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().poll_in_turn(cx, bytes.len() < FLUSH_BYTES, |io, cx| Pin::new(io).poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // A second piece is a payload that HTTP/2 does not copy. It takes no other frame before that is written.
        let may_grow = matches!(bytes, [only] if only.len() < FLUSH_BYTES);
        self.get_mut().poll_in_turn(cx, may_grow, |io, cx| Pin::new(io).poll_write_vectored(cx, bytes))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures::FutureExt;
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn the_first_write_after_a_pause_does_not_wait() {
        let mut connection = Coalescing::new(Vec::new());
        for bytes in [b"a", b"b"] {
            connection.write_all(bytes).now_or_never().expect("at once").expect("written");
            connection.written = connection.written.map(|written| written - BUSY);
        }
        assert_eq!(connection.io, b"ab");
    }

    #[tokio::test]
    async fn the_next_one_lets_those_go_first_that_are_ready() {
        let mut connection = Coalescing::new(Vec::new());
        connection.write_all(b"a").await.expect("written");
        // No pause, however slow the machine is.
        connection.written = connection.written.map(|written| written + Duration::from_hours(1));
        let other = tokio::spawn(async {});
        for _ in 0..3 {
            assert!(connection.write(b"b").now_or_never().is_none(), "however often it is polled");
        }
        let more = |cx: &mut Context<'_>| Pin::new(&mut connection).poll_write(cx, b"bc");
        assert_eq!(poll_fn(more).await.expect("written"), 2);
        assert!(other.is_finished());
        assert_eq!(connection.io, b"abc");
    }

    #[tokio::test]
    async fn what_cannot_grow_does_not_wait() {
        let (large, small) = ([7; FLUSH_BYTES], io::IoSlice::new(b"a"));
        for pieces in [&[io::IoSlice::new(&large)][..], &[small, small]] {
            let mut connection = Coalescing::new(Vec::new());
            connection.written = Some(Instant::now() + Duration::from_hours(1));
            assert!(connection.write_vectored(&[small]).now_or_never().is_none());
            connection.write_vectored(pieces).now_or_never().expect("at once").expect("written");
        }
    }
}
