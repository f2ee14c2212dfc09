//! Faults that are put into a node on purpose, to see that the simulation of nodes in `jepsen-tests` finds them.
//!
//! Invariant: no release has them. They are there with the feature `mutants`, which only tests ask for; without it every
//! question here is answered with `false` when the product is compiled.

/// One fault. Each is one line, where the name says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A leader that was killed leads on in its old term.
    LeaderRestored,
    /// Nothing that is written is synced.
    WritesNotSynced,
    /// What a node has promised to a candidate is not written down.
    VoteForgotten,
    /// Who believes to lead answers reads without asking whether it still does.
    StaleReads,
}

impl Mutant {
    /// All of them.
    pub const ALL: [Mutant; 4] =
        [Mutant::LeaderRestored, Mutant::WritesNotSynced, Mutant::VoteForgotten, Mutant::StaleReads];

    /// Whether this fault is in.
    #[cfg(not(feature = "mutants"))]
    pub(crate) const fn is_injected(self) -> bool {
        false
    }

    /// Whether this thread has this fault in.
    #[cfg(feature = "mutants")]
    pub(crate) fn is_injected(self) -> bool {
        CHOSEN.get() == Some(self)
    }

    /// Puts this fault in on this thread, for good. `false` if this build can have none.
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
