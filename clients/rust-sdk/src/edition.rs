//! Defines the rules in which journals from releases up to 0.8.0 (editions 1 and 2) differ from current ones, so that they still replay. No
//! other file of the SDK compares editions.

use std::collections::BTreeMap;
use std::sync::LazyLock;

/// What a role does. The agent and the journal depend on these, so a released set never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent rules")]
pub(crate) struct Rules {
    /// A stop lasts outside a cleanup, and the next effect waits for the calls whose futures were dropped.
    pub(crate) settles_calls: bool,
    /// A role that returns the error of a child fails its session, and does not restart.
    pub(crate) fails_with_child: bool,
    /// Waits and timers have signatures, so edited code has to return to them.
    pub(crate) signs_waits: bool,
    /// The first answer of `patched` for a name holds for the rest of the role.
    pub(crate) keeps_patch_answers: bool,
}

impl Rules {
    pub(crate) const CURRENT: Self = Self::all(true);
    /// Of a journal without the memo `edition/3`.
    pub(crate) const EARLIER: Self = Self::all(false);

    const fn all(holds: bool) -> Self {
        Self { settles_calls: holds, fails_with_child: holds, signs_waits: holds, keeps_patch_answers: holds }
    }
}

/// The format of the journals that this process begins. The variable lets the project's tests produce old ones.
static JOURNAL_EDITION: LazyLock<u32> = LazyLock::new(|| match std::env::var("_REKINDLE_JOURNAL_EDITION").as_deref() {
    Ok("1") => 1,
    Ok("2") => 2,
    _ => 3,
});

pub(crate) fn writes_current_format() -> bool {
    *JOURNAL_EDITION == 3
}

/// The calls in a journal of edition 1 do not.
pub(crate) fn pauses_on_change_by_default() -> bool {
    *JOURNAL_EDITION != 1
}

/// What a worker tells its agent. The empty name stands for all workflows.
pub(crate) fn registered() -> BTreeMap<String, u32> {
    BTreeMap::from([(String::new(), *JOURNAL_EDITION)])
}
