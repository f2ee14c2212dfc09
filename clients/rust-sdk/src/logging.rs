//! Filters out the `tracing` events that a replay would repeat, and logs the SDK's own messages.

use std::fmt::Display;
use std::io::{self, Write};

use tracing::subscriber::NoSubscriber;
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::{Context, SubscriberExt};

use crate::frames::{FromAgent, Start};

tokio::task_local! {
    static IS_REPLAYING: bool;
}

/// Whether the calling role repeats code that has run before. False in steps and outside roles.
///
/// Use it for logs and metrics. It must not influence messages or steps.
pub fn is_replaying() -> bool {
    IS_REPLAYING.try_get().unwrap_or(false)
}

/// A layer that drops the events of replaying roles, for all layers of its subscriber. Spans stay, because they may outlast the replay.
///
/// ```
/// use tracing_subscriber::prelude::*;
///
/// tracing_subscriber::fmt().finish().with(rekindle_sdk::SkipReplays).init();
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct SkipReplays;

impl<S: Subscriber> Layer<S> for SkipReplays {
    fn event_enabled(&self, _: &Event<'_>, _: Context<'_, S>) -> bool {
        !is_replaying()
    }
}

/// Follows an instance to the end of its replay.
pub(crate) struct Replay {
    recorded_answers: u64,
    /// An earlier instance has also run the code after the last recorded answer.
    has_waited: bool,
    /// It is a trial or a further voting copy, so another instance logs the same.
    is_copy: bool,
}

impl Replay {
    pub(crate) fn new(start: &Start) -> Self {
        let is_copy = start.trace.trial || start.replica.is_some_and(|replica| replica > 0);
        Replay { recorded_answers: start.trace.replayed, has_waited: start.trace.waited, is_copy }
    }

    pub(crate) fn note_frame(&mut self, frame: &FromAgent) {
        match frame {
            FromAgent::Run(_) => self.recorded_answers = 0,
            FromAgent::Stop { .. } | FromAgent::Cancel { .. } => {}
            _ if frame.is_answer() => {}
            _ => return,
        }
        self.has_waited &= self.recorded_answers > 0;
        self.recorded_answers = self.recorded_answers.saturating_sub(frame.is_answer().into());
    }

    pub(crate) fn scope<T>(&self, role: impl FnOnce() -> T) -> T {
        IS_REPLAYING.sync_scope(self.is_copy || self.has_waited || self.recorded_answers > 0, role)
    }
}

/// Without a subscriber, the warning goes to standard error.
pub(crate) fn warn(text: impl Display) {
    if tracing::dispatcher::get_default(tracing::Dispatch::is::<NoSubscriber>) {
        let _ = writeln!(io::stderr(), "warning: {text}");
    } else {
        tracing::warn!(target: "rekindle", "{text}");
    }
}

/// Logs to standard error, unless the program has its own subscriber.
pub(crate) fn install_default() {
    let targets = std::env::var("RUST_LOG").ok().and_then(|text| text.parse().ok());
    let targets = targets.unwrap_or_else(|| Targets::new().with_default(LevelFilter::INFO));
    let lines = tracing_subscriber::fmt::layer().with_ansi(false).with_writer(io::stderr);
    let _ = tracing::subscriber::set_global_default(
        tracing_subscriber::registry().with(lines).with(targets).with(SkipReplays),
    );
}
