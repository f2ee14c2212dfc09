//! Shows a session as a table at the bottom of a terminal, redrawn in place, with events scrolling above it.
//!
//! The terminal's state is never changed: no alternate screen, no hidden cursor, no mode to restore. However this
//! process ends, the last table remains as plain text.

mod table;

use std::io::{self, IsTerminal, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rekindle_proto::v1;
use rekindle_rpc::Client;
use terminal_size::{Height, Width, terminal_size_of};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::terminal::output::Output;
use crate::terminal::queue::{DropNotice, Queue};
use crate::terminal::stderr_log;
use table::Size;

/// How often the session is polled.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Whether there is a capable terminal, and plain output was not requested.
pub fn is_wanted(plain: bool, output: &Output) -> bool {
    let able = std::env::var_os("TERM").is_some_and(|kind| !kind.is_empty() && kind != "dumb");
    !plain && able && output.is_text() && io::stdout().is_terminal()
}

/// The lines of the latest table; empty if there is nothing to show.
type Lines = Arc<Mutex<Vec<String>>>;

pub struct Live {
    lines: Lines,
    /// The queue of text to print above the table.
    above: Queue,
    keeper: Option<JoinHandle<()>>,
}

impl Live {
    /// Starts the thread that writes to the terminal.
    pub fn start(dropped: DropNotice) -> io::Result<Self> {
        let lines = Lines::default();
        let screen = Screen { target: io::stdout(), lines: Arc::clone(&lines), text: Vec::new(), drawn: Vec::new() };
        let above = Queue::start("terminal", screen, dropped)?;
        if io::stderr().is_terminal() {
            stderr_log::redirect_to(Some(above.clone()));
        }
        Ok(Live { lines, above, keeper: None })
    }

    /// The queue for permanent lines above the table.
    pub fn above(&self) -> &Queue {
        &self.above
    }

    /// Shows this session from now on.
    pub fn show(&mut self, client: Client, session: &str, output: &Output) {
        let shown = TableUpdater {
            session: session.to_owned(),
            lines: Arc::clone(&self.lines),
            above: self.above.clone(),
            colour: output.colour(),
        };
        self.keeper = Some(tokio::spawn(shown.keep(client)));
    }

    /// Stops drawing and releases the terminal. The last table remains if `stay` is set.
    pub async fn end(&mut self, stay: bool) {
        if let Some(keeper) = self.keeper.take() {
            keeper.abort();
            // Wait for the task, which may be about to draw.
            drop(keeper.await);
        }
        if !stay {
            lock(&self.lines).clear();
            self.above.force_push(Vec::new());
        }
        // Do not wait long for a stopped terminal.
        drop(timeout(REFRESH_INTERVAL, self.above.flushed()).await);
        stderr_log::redirect_to(None);
    }
}

struct TableUpdater {
    session: String,
    lines: Lines,
    above: Queue,
    colour: bool,
}

impl TableUpdater {
    /// Polls the session and updates the table, until the task is aborted.
    async fn keep(self, client: Client) {
        let mut ticker = interval(REFRESH_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Without this handler, a resize is noticed at the next tick.
        let mut resized = signal(SignalKind::window_change()).ok();
        let mut last = v1::Session::default();
        loop {
            tokio::select! {
                _ = ticker.tick() => {
                    // On an error, keep showing the last state and retry at the next tick.
                    if let Ok(session) = client.get_session(&self.session, false).await {
                        last = session;
                    }
                }
                Some(()) = async { resized.as_mut()?.recv().await } => {}
            }
            *lock(&self.lines) = table::lines(&last, size(), self.colour);
            self.above.offer(Vec::new());
        }
    }
}

fn size() -> Size {
    let (Width(width), Height(height)) = terminal_size_of(io::stdout()).unwrap_or((Width(80), Height(24)));
    Size { width: width.into(), height: height.into() }
}

fn lock(lines: &Lines) -> MutexGuard<'_, Vec<String>> {
    lines.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The terminal. Text that is written and flushed appears above the table.
struct Screen<W> {
    target: W,
    lines: Lines,
    /// Text that was written but not yet flushed.
    text: Vec<u8>,
    /// The table as currently drawn.
    drawn: Vec<String>,
}

impl<W: Write> Write for Screen<W> {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        self.text.extend_from_slice(text);
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let lines = lock(&self.lines).clone();
        if self.text.is_empty() && lines == self.drawn {
            return Ok(());
        }
        let frame = frame(&self.drawn, &self.text, &lines, size().width);
        self.text.clear();
        self.drawn = lines;
        // Write the frame at once, so that no partial frame is visible.
        self.target.write_all(&frame)?;
        self.target.flush()
    }
}

/// The bytes that erase the old table, then the text, then the new table. Old lines may have wrapped if the terminal
/// has become narrower.
fn frame(old: &[String], text: &[u8], new: &[String], width: usize) -> Vec<u8> {
    let rows: usize = old.iter().map(|line| table::width(line).div_ceil(width.max(1)).max(1)).sum();
    let mut frame = Vec::new();
    if rows > 0 {
        frame.extend(format!("\x1b[{rows}F\x1b[J").into_bytes());
    }
    frame.extend_from_slice(text);
    for line in new {
        frame.extend(line.as_bytes());
        frame.push(b'\n');
    }
    frame
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_redrawn_in_place_below_new_text() {
        let lines = Lines::default();
        let mut screen = Screen { target: Vec::new(), lines: Arc::clone(&lines), text: Vec::new(), drawn: Vec::new() };
        let mut next = |table: &[&str], text: &str| {
            *lock(&lines) = table.iter().map(|line| (*line).to_owned()).collect();
            screen.write_all(text.as_bytes()).expect("written");
            screen.flush().expect("written");
            String::from_utf8(std::mem::take(&mut screen.target)).expect("text")
        };
        assert_eq!(next(&[], "one\n"), "one\n");
        assert_eq!(next(&["a", "b"], ""), "a\nb\n");
        assert_eq!(next(&["a", "b"], ""), "", "nothing is new");
        assert_eq!(next(&["a", "b"], "two\n"), "\x1b[2F\x1b[Jtwo\na\nb\n");
        assert_eq!(next(&[], "end\n"), "\x1b[2F\x1b[Jend\n");
    }

    #[test]
    fn lines_wrapped_by_a_narrower_terminal_are_erased_completely() {
        let old = ["x".repeat(25), "\x1b[31my\x1b[0m".to_owned(), String::new()];
        assert_eq!(frame(&old, b"", &[], 10), b"\x1b[5F\x1b[J");
    }
}
