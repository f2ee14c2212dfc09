//! Checkers that judge a run from external observations.
//!
//! A checker takes evidence and returns a [`CheckResult`]; it knows nothing of processes, networks or files.
//!
//! Besides the checkers of these modules, a run fails for a lost or duplicated change in the log, for 8 s without a
//! commit while a majority is connected, for an unexplained exit of a process, for a node that votes without its disk,
//! and for a fault without effect.

pub mod apps;
pub mod attached;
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

/// What a checker counts as examined, for the verdict.
pub fn unit(checker: &str) -> &'static str {
    match checker {
        "linearizable" | "requests" => "operations on app sessions",
        "log" | "order" => "starts and cancellations of app sessions",
        "overlap" | "workers" => "runs of the roles of app sessions",
        "sessions" => "events of the roles of app sessions",
        _ => "observations",
    }
}

/// The result of a checker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckResult {
    /// No violation was found.
    Holds {
        /// The number of observations that were checked.
        examined: usize,
    },
    /// At least one violation was found.
    Violated(
        /// Each violation as a sentence.
        Vec<String>,
    ),
    /// There are findings, but all are delays explained by a stall of the machine's disk.
    Stalled(
        /// Each finding as a sentence.
        Vec<String>,
    ),
    /// The evidence is inconclusive.
    Undecided(
        /// The reason.
        String,
    ),
}

impl CheckResult {
    /// Combines two results; the more severe one wins.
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

    /// Returns `Violated` if there is any finding, and `Holds` otherwise.
    pub fn from_findings(findings: Vec<String>, examined: usize) -> Self {
        Self::from_both(findings, Vec::new(), examined)
    }

    /// Like [`Self::from_findings`], but returns `Stalled` if the only findings are those `explained` by a disk stall.
    pub fn from_both(findings: Vec<String>, explained: Vec<String>, examined: usize) -> Self {
        match (findings.is_empty(), explained.is_empty()) {
            (true, true) => CheckResult::Holds { examined },
            (true, false) => CheckResult::Stalled(explained),
            (false, _) => CheckResult::Violated(findings.into_iter().chain(explained).collect()),
        }
    }
}

/// A sequential specification of an object that clients act on.
pub trait Model {
    /// The object's state.
    type State: Clone + Eq + std::hash::Hash + std::fmt::Debug;
    /// A request.
    type Call: std::fmt::Debug;
    /// A response.
    type Answer: std::fmt::Debug;

    /// The initial state.
    fn initial(&self) -> Self::State;

    /// The state after a call that got this answer; `None` if the answer is impossible in that state.
    ///
    /// `answer` is `None` if the outcome is unknown. The result is then the state after the call, assuming that it took
    /// effect at this point.
    fn step(&self, state: &Self::State, call: &Self::Call, answer: Option<&Self::Answer>) -> Option<Self::State>;
}
