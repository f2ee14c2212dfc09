//! Lets the program that embeds the agent observe the frames of hosted workers, and kill a worker at an exact frame.

use rekindle_wire::frames::{Frame, FromWorker, ToWorker};

/// The cause that the engine gets for a worker that a probe has killed.
pub(crate) const KILL_CAUSE: &str = "was killed by signal 9 (SIGKILL)";

/// Each method returns whether to kill the frame's worker. The frame still counts, and no later one of that worker does.
///
/// The agent's main task calls them, so they must not block.
pub trait Probe: Send + Sync {
    /// A worker has sent the frame.
    fn sent(&self, frame: &Frame<FromWorker>) -> bool;

    /// The agent is about to write the frame to a worker.
    fn delivered(&self, frame: &Frame<ToWorker>) -> bool;
}
