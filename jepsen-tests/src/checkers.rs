//! Judges of what was seen from outside.
//!
//! A checker takes evidence and gives a [`CheckResult`]; it knows nothing of processes, networks or files.

pub mod linearizable;
pub mod liveness;
pub mod names;
pub mod order;
pub mod overlap;
pub mod replicas;
pub mod sessions;
pub mod settling;
pub mod stalls;
pub mod upgrades;

/// The result of a checker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckResult {
    /// Nothing is wrong, and this much was looked at.
    Holds {
        /// How many observations the judgement rests on.
        examined: usize,
    },
    /// Something is wrong.
    Violated(
        /// Each violation as a sentence.
        Vec<String>,
    ),
    /// Something is wrong, and all of it is the waiting of a machine whose disk took no writes.
    Stalled(
        /// Each as a sentence.
        Vec<String>,
    ),
    /// The evidence does not decide it.
    Undecided(
        /// Why.
        String,
    ),
}

impl CheckResult {
    /// Of two parts of the evidence together: the graver one counts.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        use CheckResult::{Holds, Stalled, Undecided, Violated};
        match (self, other) {
            (Holds { examined }, Holds { examined: more }) => Holds { examined: examined + more },
            (Stalled(one), Stalled(other)) => Stalled([one, other].concat()),
            (Violated(one) | Stalled(one), Violated(other) | Stalled(other)) => Violated([one, other].concat()),
            (graver, Holds { .. })
            | (Holds { .. } | Undecided(_), graver)
            | (graver @ (Violated(_) | Stalled(_)), Undecided(_)) => graver,
        }
    }

    /// Violated if there is any finding.
    pub fn from_findings(findings: Vec<String>, examined: usize) -> Self {
        Self::from_both(findings, Vec::new(), examined)
    }

    /// Violated if there is any finding that the machine's disk does not explain.
    pub fn from_both(findings: Vec<String>, explained: Vec<String>, examined: usize) -> Self {
        match (findings.is_empty(), explained.is_empty()) {
            (true, true) => CheckResult::Holds { examined },
            (true, false) => CheckResult::Stalled(explained),
            (false, _) => CheckResult::Violated(findings.into_iter().chain(explained).collect()),
        }
    }
}

/// An object that clients act on, as a sequence of calls would change it.
pub trait Model {
    /// The object.
    type State: Clone + Eq + std::hash::Hash + std::fmt::Debug;
    /// What can be asked.
    type Call: std::fmt::Debug;
    /// What can be answered.
    type Answer: std::fmt::Debug;

    /// Before any call.
    fn initial(&self) -> Self::State;

    /// The state after a call that got this answer; `None` if the answer is impossible in that state.
    ///
    /// Without an answer the outcome is unknown: the state as it is if the call took effect here.
    fn step(&self, state: &Self::State, call: &Self::Call, answer: Option<&Self::Answer>) -> Option<Self::State>;
}
