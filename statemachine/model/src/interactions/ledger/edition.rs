//! Translates a role's edition, the versioned set of defaults that its app has chosen, into flags for how nodes and agents treat its
//! cancellations, failed steps and rollbacks. No other file of the engine compares editions.

/// The key of the lasting memo with which a role enters edition 3. Its value tells the SDK from which checkpoint on.
const EDITION_3_MEMO: &str = "edition/3";

/// What nodes and agents do for a role. The default is that of editions 1 and 2, which differ only in their settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent rules")]
pub struct EditionRules {
    /// A stop arrives at the calls that the role awaits, and its cleanup waits for its children and its abandoned steps.
    pub settles_calls: bool,
    /// A step in doubt is listed as soon as a checkpoint has passed it.
    pub lists_passed_doubts: bool,
    /// After a rewind, an equal call retries a failed step under its idempotency key.
    pub keeps_failed_keys: bool,
    /// A deadline that takes the role back past its own round counts as a restart.
    pub counts_lost_rounds: bool,
    /// A claim that was overtaken pauses the session only once.
    pub reports_overtaking_once: bool,
    /// An edit may not change the arguments of a step in doubt that has a compensation.
    pub guards_doubtful_undo: bool,
}

impl EditionRules {
    const CURRENT: Self = Self {
        settles_calls: true,
        lists_passed_doubts: true,
        keeps_failed_keys: true,
        counts_lost_rounds: true,
        reports_overtaking_once: true,
        guards_doubtful_undo: true,
    };

    /// Those of the edition that a worker has registered.
    pub fn of(edition: u32) -> Self {
        if edition >= 3 { Self::CURRENT } else { Self::default() }
    }

    /// Those that a role follows from a memo with this key on, if the memo changes its edition.
    pub fn entered_by(key: &str) -> Option<Self> {
        (key == EDITION_3_MEMO).then_some(Self::CURRENT)
    }

    /// Those of a role, given whether it has the memo with a key.
    pub(super) fn by_memos(has_memo: impl Fn(&str) -> bool) -> Self {
        if has_memo(EDITION_3_MEMO) { Self::CURRENT } else { Self::default() }
    }
}
