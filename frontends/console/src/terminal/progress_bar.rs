//! A progress bar on standard error, if that is a terminal.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use super::stderr_log;

const WIDTH: usize = 30;
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

/// It is erased when it is dropped.
pub struct ProgressBar<'a> {
    label: &'a str,
    done: usize,
    total: usize,
    /// `None` if nothing is drawn.
    drawn: Option<Instant>,
}

impl<'a> ProgressBar<'a> {
    pub fn new(label: &'a str, total: usize) -> Self {
        let mut bar = ProgressBar { label, done: 0, total, drawn: None };
        if total > 0 && std::io::stderr().is_terminal() {
            bar.draw();
        }
        bar
    }

    pub fn advance(&mut self) {
        self.done = self.total.min(self.done + 1);
        if self.drawn.is_some_and(|at| at.elapsed() >= REDRAW_INTERVAL) {
            self.draw();
        }
    }

    fn draw(&mut self) {
        let ProgressBar { label, done, total, .. } = *self;
        let filled = "#".repeat(WIDTH * done / total);
        stderr_log::set_status_line(&format!("[{filled:-<WIDTH$}] {done}/{total} {label}"));
        self.drawn = Some(Instant::now());
    }
}

impl Drop for ProgressBar<'_> {
    fn drop(&mut self) {
        if self.drawn.is_some() {
            stderr_log::set_status_line("");
            // Standard output may be the same terminal.
            stderr_log::finish();
        }
    }
}
