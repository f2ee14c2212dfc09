//! Deliberate bugs, injected to verify that the node simulation in `jepsen-tests` detects them.
//!
//! Invariant: no release contains them. They exist only with the `mutants` feature, which only tests enable; without
//! it, every check here is `false` at compile time.

/// An injectable bug. Each changes one line of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// Writes are never synced.
    WritesNotSynced,
    /// Votes are not persisted.
    VoteForgotten,
    /// A leader serves reads without confirming its leadership.
    StaleReads,
    /// The clock of applications is never corrected.
    ClockNeverSet,
    /// A leader sets that clock from its own wall clock alone.
    OwnClockTrusted,
    /// An agent's stream stays open when another one takes its place. The simulation has no such streams, so a test of the node injects this.
    ReplacedStreamStaysOpen,
}

impl Mutant {
    pub const ALL: [Mutant; 5] = [
        Mutant::WritesNotSynced,
        Mutant::VoteForgotten,
        Mutant::StaleReads,
        Mutant::ClockNeverSet,
        Mutant::OwnClockTrusted,
    ];

    /// Whether this bug is injected.
    #[cfg(not(feature = "mutants"))]
    pub(crate) const fn is_injected(self) -> bool {
        false
    }

    /// Whether this bug is injected on this thread.
    #[cfg(feature = "mutants")]
    pub(crate) fn is_injected(self) -> bool {
        CHOSEN.get() == Some(self)
    }

    /// Injects this bug on this thread permanently. Returns `false` if this build has no mutants.
    pub fn inject(self) -> bool {
        #[cfg(feature = "mutants")]
        CHOSEN.set(Some(self));
        cfg!(feature = "mutants")
    }
}

#[cfg(feature = "mutants")]
thread_local! {
    static CHOSEN: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
}
