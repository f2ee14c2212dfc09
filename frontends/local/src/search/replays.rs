//! Decides when a test's first run makes a role replay, as after an eviction, so that a nondeterministic role fails every test.

use rekindle_model::journal::Verdict;
use rekindle_wire::frames::FromWorker;
use rekindle_wire::outcomes::{Cause, Miss};

use super::messages::State;
use super::players::{Player, Wait};

/// A longer replay happens only once its length has doubled, which keeps the cost of a loop without checkpoints linear.
const SHORT_REPLAY_EVENTS: usize = 50;

#[derive(Default)]
pub(super) struct Replays {
    /// The number of the role's events at its last replay.
    events: usize,
    /// The code of a step may outlive its attempt, and only its own instance can settle it.
    may_straggle: bool,
}

impl Replays {
    pub(super) fn note_sent(&mut self, header: &FromWorker) {
        self.may_straggle |= leaves_code_running(header);
    }
}

fn leaves_code_running(header: &FromWorker) -> bool {
    matches!(
        header,
        FromWorker::Complete { outcome: Verdict::Unknown, .. }
            | FromWorker::Complete { failure: Some(Miss { cause: Cause::TimedOut, lookup: Some(_), .. }), .. }
            | FromWorker::Straggling { .. }
            | FromWorker::Late(_)
    )
}

/// Returns whether a player replays instead of sending its outbox, with which it begins to wait or returns.
///
/// The next instance sends those frames, so the cluster gets each of them once.
pub(super) fn begin(player: &mut Player) -> bool {
    let frames = &player.outbox;
    let new_waits: Vec<_> = frames.iter().filter_map(|frame| Some(Wait::of(&frame.header)?.1)).collect();
    let new_events = player.events.len() - player.replays.events;
    let length = player.events.since_checkpoint().len();
    // The replay of a failure would log it again.
    let has_returned = frames.iter().any(|frame| matches!(frame.header, FromWorker::Done { error: None, .. }));
    let waits = player.state == State::Blocked
        && !new_waits.is_empty()
        && !player.waits.values().chain(&new_waits).any(|wait| matches!(wait, Wait::Step { .. }));
    let is_affordable = length <= SHORT_REPLAY_EVENTS || new_events * 2 >= length;
    let is_due = new_events > 0 && (has_returned || (waits && is_affordable));
    let may_straggle = player.replays.may_straggle || frames.iter().any(|frame| leaves_code_running(&frame.header));
    if !is_due || player.is_stopped || may_straggle {
        return false;
    }
    player.replays.events = player.events.len();
    player.events.begin_replay();
    player.requests.begin_replay();
    true
}
