//! Tracks which of the journal's calls a replaying role has yet to repeat.

use crate::frames::{FromAgent, Recorded};
use crate::instance::lineage::reaches;

pub(crate) struct Backlog {
    left: Recorded,
    /// The agent may hold a request until it knows that the role is blocked.
    pub(crate) is_matching: bool,
    /// The last answer was a recorded one.
    pub(crate) is_replayed: bool,
}

impl Backlog {
    pub(crate) fn new(recorded: Option<Recorded>) -> Self {
        Backlog { is_matching: recorded.is_some(), is_replayed: false, left: recorded.unwrap_or_default() }
    }

    pub(crate) fn is_outstanding(&self, round: u64) -> bool {
        let Recorded { answers, sends, outputs, keys, .. } = &self.left;
        let mut rounds = keys.iter().filter_map(|key| key.split(['/', '.']).next()?.parse::<u64>().ok());
        answers + sends + outputs > 0 || rounds.any(|its| its >= round)
    }

    pub(crate) fn note_frame(&mut self, frame: &FromAgent) {
        match frame {
            FromAgent::Stop { .. } | FromAgent::Cancel { .. } => self.left.keys.clear(),
            FromAgent::Run(_) => {
                self.is_matching = false;
                self.left.answers = 0;
            }
            _ if frame.is_answer() => {
                self.is_replayed = self.left.answers > 0;
                self.left.answers = self.left.answers.saturating_sub(1);
            }
            _ => {}
        }
    }

    pub(crate) fn note_key(&mut self, key: &str) {
        self.left.keys.remove(key);
    }

    pub(crate) fn note_send(&mut self, to: &str) {
        if self.left.sends > 0 && reaches(to, &self.left.peer) {
            self.left.sends -= 1;
        }
    }

    pub(crate) fn note_output(&mut self) {
        self.left.outputs = self.left.outputs.saturating_sub(1);
    }
}
