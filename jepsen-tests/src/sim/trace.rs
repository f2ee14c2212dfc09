//! The trace of a run, for debugging.

use std::collections::VecDeque;
use std::time::Duration;

/// Only the last lines are kept, because they are the most informative.
const MAX_LINES: usize = 400;

/// The last lines of a run's trace. It costs nothing while disabled.
#[derive(Debug, Default)]
pub(super) struct Trace {
    lines: Option<VecDeque<String>>,
}

impl Trace {
    /// Creates an enabled trace.
    pub(super) fn on() -> Self {
        Trace { lines: Some(VecDeque::new()) }
    }

    pub(super) fn tell(&mut self, now: Duration, who: &str, what: impl FnOnce() -> String) {
        let Some(lines) = &mut self.lines else { return };
        if lines.len() == MAX_LINES {
            lines.pop_front();
        }
        let (seconds, micros) = (now.as_secs(), now.subsec_micros());
        lines.push_back(format!("{seconds:>5}.{micros:06} {who:<6} {}", what()));
    }

    /// The most recent lines.
    pub(super) fn into_lines(self) -> Vec<String> {
        self.lines.unwrap_or_default().into()
    }
}
