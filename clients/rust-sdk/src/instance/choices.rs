//! Decides whether a nondeterministic role sends a checkpoint that is not due before its next side effect, so that a rollback keeps the
//! choices that led to the effect.

/// A nondeterministic role saves a larger state only when the agent asks, or for an effect.
pub(crate) const SMALL_CHECKPOINT_BYTES: usize = 64 << 10;
/// For so many rounds after its start and after each effect, it expects an effect, and encodes a state of up to this size.
const ALERT_ROUNDS: u64 = 16;
const ALERT_CHECKPOINT_BYTES: usize = 4 << 20;

#[derive(Default)]
pub(crate) struct Choices {
    /// Whether the role is nondeterministic, and its session has a ledger.
    pub(crate) are_guarded: bool,
    /// Why the agent lacks the last checkpoint.
    pub(crate) omission: Option<&'static str>,
    /// The number of calls that the role had made at its last checkpoint.
    pub(crate) calls: u64,
    has_acted: bool,
    has_warned: bool,
    rounds_since_effect: u64,
}

/// What becomes of a checkpoint that is not due.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Precaution {
    None,
    /// It is encoded, and sent if the next call may lead to an effect.
    Hold,
    Send,
}

impl Choices {
    /// Notes a checkpoint. `last_bytes` is the size of the last one that was encoded.
    pub(crate) fn pass(&mut self, calls: u64, last_bytes: usize) -> Precaution {
        self.calls = calls;
        self.rounds_since_effect += 1;
        let is_alert = self.rounds_since_effect <= ALERT_ROUNDS && last_bytes <= ALERT_CHECKPOINT_BYTES;
        if !self.are_guarded || (!is_alert && last_bytes > SMALL_CHECKPOINT_BYTES) {
            Precaution::None
        } else if is_alert && self.has_acted {
            Precaution::Send
        } else {
            Precaution::Hold
        }
    }

    /// Notes an effect. Returns a warning for the first one whose checkpoint is missing.
    pub(crate) fn act(&mut self) -> Option<String> {
        self.has_acted = true;
        self.rounds_since_effect = 0;
        let omission = self.omission.filter(|_| self.are_guarded && !self.has_warned)?;
        self.has_warned = true;
        Some(format!(
            "the checkpoint before an effect is not stored, because {omission}; after a failure, the role resumes at an earlier \
             one and may choose differently"
        ))
    }
}
