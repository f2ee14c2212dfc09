//! Records the messages that an external role has received, so that an answer is delivered again only to the same question.
//!
//! A rollback does not remove an entry: when the role receives a message at that position again, the two are compared.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::limits;

/// The received messages since the stable line, ordered by position.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Questions {
    asked: VecDeque<Question>,
    /// Entries before this position were evicted to stay within the limit.
    evicted_before: u64,
    /// How many unanswered questions were replaced by different ones. Each skips a number, so that a late answer is refused.
    pub(crate) skipped: u64,
}

/// One received message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Question {
    /// Number of the role's events before the receive.
    pub(crate) position: u64,
    /// Number of sends among them, which is the index of the signal that follows the question.
    pub(crate) sent: u64,
    pub(crate) digest: [u8; 32],
    /// Number of signals that the role had been given when the question arrived. Those were queued in advance and answer nothing.
    pub(crate) queued: u64,
}

impl Questions {
    /// Records a question. If it replaces a different one that may have been answered, returns the number of signals that stay valid.
    pub(crate) fn record(&mut self, mut question: Question) -> Option<u64> {
        let at = self.asked.partition_point(|known| known.position < question.position);
        if self
            .asked
            .get(at)
            .is_some_and(|known| (known.position, known.digest) == (question.position, question.digest))
        {
            return None;
        }
        // The role has been given no signal for the last question, so a person may still be deciding on it.
        let is_open = self.asked.range(at..).next_back().is_some_and(|last| last.sent == question.queued);
        let answered = self.asked.drain(at..).find(|known| known.queued <= known.sent).map(|known| known.sent);
        // An evicted question cannot be compared, so it counts as changed.
        let valid = if question.position < self.evicted_before { Some(question.sent) } else { answered };
        let valid = valid.map(|valid| valid.max(question.sent));
        if is_open {
            // Past the number of the open question, even if earlier answers are withdrawn.
            self.skipped += 1 + question.queued.saturating_sub(valid.unwrap_or(u64::MAX));
        }
        question.queued = question.queued.min(valid.unwrap_or(u64::MAX));
        self.evicted_before = self.evicted_before.min(question.position);
        self.asked.push_back(question);
        if self.asked.len() > limits::QUESTIONS
            && let Some(oldest) = self.asked.pop_front()
        {
            self.evicted_before = oldest.position.saturating_add(1);
        }
        valid
    }

    /// The questions from this position on; `None` if some of them were evicted.
    pub(crate) fn since(&self, position: u64) -> Option<impl DoubleEndedIterator<Item = &Question>> {
        (self.evicted_before <= position).then(|| self.asked.iter().filter(move |known| known.position >= position))
    }

    /// Deletes the questions that no rollback can repeat.
    pub(crate) fn forget_before(&mut self, stable: u64) {
        while self.asked.pop_front_if(|known| known.position < stable).is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn question(position: u64, sent: u64, text: u8, queued: u64) -> Question {
        Question { position, sent, digest: [text; 32], queued }
    }

    #[test]
    fn an_answer_stays_valid_only_for_the_same_question() {
        let mut questions = Questions::default();
        assert_eq!(questions.record(question(0, 0, 1, 0)), None);
        assert_eq!(questions.record(question(2, 1, 2, 1)), None);
        assert_eq!(questions.record(question(0, 0, 1, 2)), None, "the same question");
        assert_eq!(questions.record(question(2, 1, 3, 2)), Some(1), "the first answer stays");
        assert_eq!(questions.record(question(2, 1, 2, 2)), Some(1), "the answer to the replacement is bound too");
    }

    #[test]
    fn a_change_in_any_message_of_a_question_withdraws_the_answer() {
        let mut questions = Questions::default();
        questions.record(question(0, 0, 1, 0));
        questions.record(question(1, 0, 2, 0));
        assert_eq!(questions.record(question(0, 0, 9, 1)), Some(0));
    }

    #[test]
    fn a_replaced_open_question_skips_a_number() {
        let mut questions = Questions::default();
        for text in [1, 1, 2] {
            questions.record(question(0, 0, text, 0));
        }
        assert_eq!(questions.skipped, 1);
        questions.record(question(2, 1, 3, 1));
        assert_eq!(questions.record(question(0, 0, 4, 1)), Some(0));
        assert_eq!(questions.skipped, 3, "the open question had number 2");
    }

    #[test]
    fn a_signal_queued_before_the_question_is_not_an_answer() {
        let mut questions = Questions::default();
        questions.record(question(0, 0, 1, 3));
        assert_eq!(questions.record(question(0, 0, 2, 3)), None);
    }

    #[test]
    fn an_evicted_question_counts_as_changed() {
        let mut questions = Questions::default();
        for position in 0..=limits::QUESTIONS as u64 {
            assert_eq!(questions.record(question(position, 0, 1, 0)), None);
        }
        assert_eq!(questions.record(question(0, 0, 1, 1)), Some(0));
        assert_eq!(questions.record(question(1, 0, 1, 0)), None);
    }
}
