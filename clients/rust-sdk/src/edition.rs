//! Turns an edition into named rules. No other file of the SDK compares editions.

/// What a role does. The agent and the journal depend on these, so a released set never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent rules")]
pub(crate) struct Rules {
    /// A stop lasts outside a cleanup, and the next effect waits for the calls whose futures were dropped.
    pub(crate) settles_calls: bool,
    /// A role whose session stops before its first run does not start.
    pub(crate) skips_stopped_start: bool,
    /// A role that returns the error of a child fails its session, and does not restart.
    pub(crate) fails_with_child: bool,
    /// Waits and timers have signatures, so edited code has to return to them.
    pub(crate) signs_waits: bool,
    /// The first answer of `patched` for a name holds for the rest of the role.
    pub(crate) keeps_patch_answers: bool,
}

impl Rules {
    pub(crate) const CURRENT: Self = Self::all(true);
    /// Of editions 1 and 2, which differ only in their defaults.
    pub(crate) const EARLIER: Self = Self::all(false);

    /// The newest edition that has these rules.
    pub(crate) fn edition(self) -> u32 {
        if self == Self::CURRENT { 3 } else { 2 }
    }

    const fn all(holds: bool) -> Self {
        Self {
            settles_calls: holds,
            skips_stopped_start: holds,
            fails_with_child: holds,
            signs_waits: holds,
            keeps_patch_answers: holds,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Edition {
    pub(crate) rules: Rules,
    /// By default, a session pauses for orphans and changed calls, and commits are pipelined.
    pub(crate) has_strict_defaults: bool,
}

impl Edition {
    /// The error is a message for the app's author.
    pub(crate) fn new(edition: u32) -> Result<Self, String> {
        match edition {
            1 => Ok(Self { rules: Rules::EARLIER, has_strict_defaults: false }),
            2 => Ok(Self { rules: Rules::EARLIER, has_strict_defaults: true }),
            3 => Ok(Self { rules: Rules::CURRENT, has_strict_defaults: true }),
            _ => Err(format!("the edition must be 1, 2 or 3, but is {edition}")),
        }
    }
}
